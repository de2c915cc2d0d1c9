//! The `cribwork.admin.Admin` service, which the CLI and scripts call on any node.
//!
//! | File | Role |
//! |---|---|
//! | `status` | The cluster's status and the list of nodes |
//! | `selector` | The ranges that match a query. Pure |
//! | `ranges` | One page of the list of ranges |
//! | `service` | The gRPC service, which forwards calls to the placement leader |

mod ranges;
mod selector;
mod service;
mod status;
#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use selector::{RangeFacts, RangeSelector};
pub use service::{AdminService, ExternalSetting, InitHook};
pub use status::{PlacementView, UNREACHABLE, placement_view};
