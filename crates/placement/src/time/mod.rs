//! Timestamps, and the clocks that they follow.
//!
//! | File | Role |
//! |---|---|
//! | `checked_clock` | A wall clock checked against the monotonic clock |
//! | `cluster_clock` | That clock checked against the peers' clocks |
//! | `tso` | The timestamp oracle's arithmetic |

mod checked_clock;
mod cluster_clock;
mod tso;

pub use checked_clock::CheckedClock;
pub use cluster_clock::{ClusterClock, ClusterTime};
pub use tso::{Batch, PHYSICAL_LIMIT_MS, Tso, TsoError, WINDOW_MS};
