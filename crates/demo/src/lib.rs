//! The nodes of `cribwork demo`, which run in one process, and the faults that its console can inject.
//!
//! - `faults`, `network`, `disk`: the faults, and the wrappers that cause them.
//! - `node`: a node on its own thread.
//! - `injector`, `routes`: the console's fault buttons.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]
#![doc(hidden)]

mod disk;
mod faults;
mod injector;
mod network;
mod node;
mod routes;

pub use disk::FaultyDisk;
pub use faults::Faults;
pub use injector::Injector;
pub use network::FaultyNetwork;
pub use node::{NodeControl, NodeError, NodeSpec, NodeThread, Started};
pub use routes::routes;
