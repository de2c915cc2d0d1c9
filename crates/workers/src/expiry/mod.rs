//! Deletes transactional keys whose values have expired (docs/contributing/design/expiry.md).
//!
//! ```text
//!  applied records ---+
//!                     +--> queue of the nearest deadlines --> check the local rows --> commit deletions
//!  scans of ranges ---+
//! ```
//!
//! - `queue`: the nearest deadlines, and when each range needs a scan. Pure.
//! - `rows`: reads deadlines from a snapshot.
//! - `worker`: the loops that fill and empty the queue.
//! - `metrics`: the counters.

mod metrics;
mod queue;
mod rows;
mod worker;

pub use metrics::ExpiryMetrics;
pub use worker::{ExpiryParts, ExpiryWorker};
