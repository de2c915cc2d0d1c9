//! The simulated environment that nodes and clients run in.
//!
//! - `clock`: each host's clocks and task runtime.
//! - `disk`: a disk that can fail, fill up and corrupt blocks.
//! - `store`: the contents of a disk, and what a crash leaves of them.
//! - `links`: delays, bandwidth and cuts, in the network scenarios.
//! - `shaped`: connections that obey them.
//! - `network`: host names, and gRPC over simulated TCP.

pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod links;
pub(crate) mod network;
mod shaped;
pub(crate) mod store;
