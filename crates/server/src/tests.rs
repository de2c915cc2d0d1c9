//! Tests of whole nodes in one process, with one tokio runtime per node. Most have real stores and real ports.

mod abort;
mod async_commit;
mod client;
mod clocks;
mod cluster;
mod coordinator;
mod destroyed;
mod disk;
mod expiry;
mod feed_delays;
mod garbage;
mod harness;
mod inspect;
mod keyspaces;
mod lineage;
mod links;
mod loopback;
mod panics;
mod range_sizes;
mod raw_bounds;
mod restarts;
mod sdk;
mod single;
mod splits;
mod strangers;
mod sweeps;
