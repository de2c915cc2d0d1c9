//! Garbage collection of old MVCC versions and expired raw values. Leaders delete through the Raft log, so that
//! replicas stay identical. Each store then reclaims its own disk space.
//!
//! ```text
//!  placement driver --target------> locks: resolve old locks, report when none is left   (leader)
//!                   --safe point--> sweep: delete old versions and expired raw values    (leader)
//!                                     |
//!                                   compaction: reclaim the space of deleted rows        (every store)
//! ```
//!
//! - `collector`: the loops that visit each range that this store leads.
//! - `locks`: the resolve-locks phase.
//! - `sweep`: the paced scans that delete; `schedule` says when they are due.
//! - `compaction`: manual compactions; `space` chooses the spans to check for them.
//! - `metrics`: the counters.
//!
//! All of it is background work: it runs in small steps, for a fraction of the time, and starts over after any failure.
//! The GC safe point is computed by `cribwork-pd`.

mod collector;
mod compaction;
mod locks;
mod metrics;
mod schedule;
mod space;
mod sweep;

pub use collector::{Collector, CollectorParts};
pub use compaction::Compaction;
pub use metrics::GcMetrics;
