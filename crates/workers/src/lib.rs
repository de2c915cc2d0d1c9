//! The background jobs of a store, and the range operations that they share with the services.
//!
//! - `heartbeat`: the store heartbeat to the placement leader. `report_queue` collects the ranges that it reports.
//! - `first_level`: the wait for the feature level of a new cluster.
//! - `stale_replicas`: replica GC; chooses the replicas whose membership a heartbeat checks.
//! - `range_sizes`, `split_check`: size estimates, and splits by size.
//! - `range_loads`, `load_split`: request rates, and splits by load. `busiest_ranges`: hot ranges and keys.
//! - `log_bounds`: keeps both kinds of splits away from the end of a log.
//! - `disk_usage`: stops new data while the disk is almost full.
//! - `consistency_check`: compares the checksums of a range's replicas.
//! - `gc`: garbage collection.
//! - `turns`: spreads the periodic work of these two over its period.
//! - `expiry`: deletes expired transactional keys.
//! - `local_ranges`: splits, merge steps, leadership transfers and conf changes on local ranges.
//! - `async_commit_recovery`, `destroy_range`: requests of the key-value service that span ranges.
//! - `scan`: visits all replicas without holding up requests. `mutants`: logic that only mutants run.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]
#![doc(hidden)]

pub mod async_commit_recovery;
pub mod busiest_ranges;
pub mod consistency_check;
mod destroy_range;
pub mod disk_usage;
pub mod expiry;
mod first_level;
pub mod gc;
pub mod heartbeat;
pub mod load_split;
pub mod local_ranges;
mod log_bounds;
mod mutants;
mod range_loads;
pub mod range_sizes;
pub mod report_queue;
mod scan;
pub mod split_check;
mod stale_replicas;
mod turns;

pub use scan::scan;
