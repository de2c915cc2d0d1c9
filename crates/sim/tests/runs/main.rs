//! Tests that run the simulator's binary.

#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests unwrap, and wait for the processes that they start"
)]

// The Makefile selects these tests by the module's name, to run them at a low priority.
mod whole_cluster;
