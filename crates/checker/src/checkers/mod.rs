//! The checkers. Each is a pure function from a history to a verdict.
//!
//! - `linearizable`: raw operations.
//! - `append`, `bank`, `long_fork`, `replay`: transaction isolation and atomicity.
//! - `acknowledged`: durability.
//! - `timestamps`, `watermark`, `fingerprints`: the timestamp oracle, monotonic counters and replica checksums.
//! - `graph`, `realtime`: shared algorithms for dependency cycles and real-time order.

mod acknowledged;
mod append;
mod bank;
mod fingerprints;
mod graph;
mod linearizable;
mod long_fork;
pub(crate) mod realtime;
mod replay;
mod timestamps;
mod watermark;

pub use acknowledged::acknowledged;
pub use append::append;
pub use bank::bank;
pub use fingerprints::fingerprints;
pub use linearizable::linearizable;
pub use long_fork::long_fork;
pub use replay::replay;
pub use timestamps::timestamps;
pub use watermark::watermark;
