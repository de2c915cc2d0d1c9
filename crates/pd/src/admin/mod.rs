//! The `cribwork.admin.Admin` service, which the CLI and scripts call on any node.
//!
//! | File | Role |
//! |---|---|
//! | `status` | The cluster's status and the list of nodes |
//! | `service` | The gRPC service, which forwards calls to the placement leader |

mod service;
mod status;

pub use service::{AdminService, ExternalSetting, InitHook};
pub use status::{PlacementView, UNREACHABLE, placement_view};
