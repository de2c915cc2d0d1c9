//! The schedulers' inputs and outputs.
//!
//! | File | Role |
//! |---|---|
//! | `policy` | Limits and thresholds |
//! | `operator` | A change to be made to a range |
//! | `view` | A snapshot of the stores, ranges and operators |
//! | `slow_disks` | Marks the stores with slow disks in a view |
//! | `decision` | A scheduler's decision, with its reasons |

mod decision;
mod operator;
pub(crate) mod policy;
mod slow_disks;
mod view;

pub use decision::{Candidate, Decision};
pub use operator::Operator;
pub use slow_disks::SlowDisks;
pub use view::{ClusterView, RangeView, StoreState, StoreView};
pub(crate) use view::{DISK_FULL, DISK_SLOW};
