//! `cribwork.admin.Admin`: what people and scripts ask, on any node.

mod service;
mod status;

pub use service::{AdminService, InitHook};
pub use status::{PlacementView, UNREACHABLE, placement_view};
