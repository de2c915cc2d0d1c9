//! The background jobs of a store, and the range operations that they share with the services.
//!
//! - `heartbeat`: the store heartbeat to the placement leader. `report_queue` collects the ranges that it reports.
//! - `first_level`: the wait for the feature level of a new cluster.
//! - `stale_replicas`: replica GC; chooses the replicas whose membership a heartbeat checks.
//! - `range_sizes`, `split_check`: size estimates, and splits by size.
//! - `range_loads`, `load_split`: request rates, and splits by load. `busiest_ranges`: hot ranges and keys.
//! - `disk_usage`: stops new data while the disk is almost full.
//! - `consistency_check`: compares the checksums of a range's replicas.
//! - `gc`: garbage collection.
//! - `turns`: spreads the periodic work of these two over its period.
//! - `local_ranges`: splits, merge steps, leadership transfers and conf changes on local ranges.
//! - `async_commit_recovery`, `destroy_range`: requests of the key-value service that span ranges.

pub(crate) mod async_commit_recovery;
pub(crate) mod busiest_ranges;
pub(crate) mod consistency_check;
mod destroy_range;
pub(crate) mod disk_usage;
mod first_level;
pub(crate) mod gc;
pub(crate) mod heartbeat;
pub(crate) mod load_split;
pub(crate) mod local_ranges;
mod range_loads;
pub(crate) mod range_sizes;
pub(crate) mod report_queue;
pub(crate) mod split_check;
mod stale_replicas;
mod turns;
