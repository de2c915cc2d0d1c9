//! The production [`Runtime`](cribwork_types::Runtime): tokio tasks, OS threads for workers, the system's clocks
//! and random numbers.

#![forbid(unsafe_code)]
#![allow(
    clippy::disallowed_methods,
    reason = "this is the only crate that may use clocks, threads, tasks and randomness directly"
)]

mod tokio_runtime;

pub use tokio_runtime::{TokioRuntime, tokio_runtime};
