//! Tests that run the simulator's binary.

#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests unwrap, and wait for the processes that they start"
)]

mod whole_cluster;
