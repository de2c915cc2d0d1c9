//! Whole nodes in one process: real stores, real ports, one tokio runtime a node.

mod clocks;
mod cluster;
mod disk;
mod garbage;
mod harness;
mod single;
