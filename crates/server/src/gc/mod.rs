//! What a store does by itself about data that nobody can read any more. Its ranges' leaders delete it, by
//! entries of the log, so that replicas stay equal; each store for itself gives the room back.
//!
//! ```text
//!  placement --wanted--> locks:  resolve what is old, report when there is none   (leader)
//!            --safe point-> sweep: old versions, expired raw values               (leader)
//!                                        |
//!                           compaction: what was deleted leaves the disk          (every store)
//! ```
//!
//! All of it is background work: it runs a fraction of the time, in small steps, and starts again from the
//! beginning after anything that goes wrong. How far placement lets it go is in `place::garbage`.

mod collector;
mod compaction;
mod locks;
mod metrics;
mod space;
mod sweep;

pub(crate) use collector::{Collector, CollectorParts};
pub(crate) use compaction::Compaction;
pub(crate) use metrics::GcMetrics;
