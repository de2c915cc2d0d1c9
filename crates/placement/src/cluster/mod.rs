//! The schedulers' inputs and outputs.
//!
//! | File | Role |
//! |---|---|
//! | `policy` | Limits and thresholds |
//! | `operator` | A change to be made to a range |
//! | `view` | A snapshot of the stores, ranges and operators |
//! | `range_table` | The ranges with indexes and running totals |
//! | `copysets` | Which stores share ranges, and which should |
//! | `indexed_view` | The view in the form that the schedulers read, which can be kept up to date |
//! | `slow_disks` | Marks the stores with slow disks in a view |
//! | `decision` | A scheduler's decision, with its reasons |

pub(crate) mod copysets;
mod decision;
mod indexed_view;
mod operator;
pub(crate) mod policy;
pub(crate) mod range_table;
mod slow_disks;
mod view;

pub use decision::{Candidate, Decision};
pub use indexed_view::IndexedView;
pub(crate) use indexed_view::{LeaderInputs, NOT_PREFERRED};
pub use operator::Operator;
pub use policy::ExtraPolicy;
pub use slow_disks::SlowDisks;
pub use view::{ClusterView, RangeView, StoreState, StoreView};
pub(crate) use view::{DISK_FULL, DISK_SLOW};
