//! The production [`Runtime`](cribwork_types::Runtime): tokio tasks, OS threads for workers, the system's clocks
//! and random numbers. Also name lookups and outbound TCP connections.

#![forbid(unsafe_code)]
#![allow(
    clippy::disallowed_methods,
    reason = "this is the only crate that may use clocks, threads, tasks and randomness directly"
)]

mod resolver;
mod tcp;
mod tokio_runtime;

pub use tokio_runtime::{TokioRuntime, tokio_runtime};
#[doc(hidden)]
pub use {
    resolver::Resolver,
    tcp::{connect_tcp, connect_with_handshake, http2_connector, tcp_connector},
};
