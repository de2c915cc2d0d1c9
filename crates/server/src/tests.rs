//! Tests of whole nodes in one process, with real stores, real ports and one tokio runtime per node.

mod async_commit;
mod client;
mod clocks;
mod cluster;
mod disk;
mod garbage;
mod harness;
mod inspect;
mod range_sizes;
mod single;
