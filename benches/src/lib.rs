//! Criterion benchmarks of the crates, in `benches/`. The comparisons with other systems are a package of their own, `peers/`.
//!
//! This library holds what they share with `make ab` (`bin/ab`):
//!
//! * [`pure`] and [`system`]: how long and how often to measure.
//! * [`Host`]: a thread with a tokio runtime, as a node has one; [`spread`] puts load on hosts.
//! * [`Store`]: RocksDB and the log writer in a temporary directory.
//! * [`Loopback`]: transports that reach each other over TCP; [`Cluster`]: three nodes on top of it.
//! * [`bank`]: transfers through a cluster's client; [`order`]: orders through its nodes' `Read` and `Commit`.
//!
//! Benchmarks panic on whatever goes wrong: no caller can handle an error, and a number that
//! was measured around an error means nothing.

#![forbid(unsafe_code)]
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "benchmarks measure real time, and stop at the first error"
)]

pub mod bank;
mod cluster;
mod coordinator;
mod host;
mod load;
mod loopback;
pub mod order;
mod placement;
mod settings;
mod store;

pub use cluster::{Cluster, Leader};
pub use host::Host;
pub use load::spread;
pub use loopback::Loopback;
pub use settings::{pure, system};
pub use store::Store;
