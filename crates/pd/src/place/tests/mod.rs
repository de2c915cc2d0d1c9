//! The placement host of one node, over restarts.

mod features;
pub(crate) mod harness;
mod heartbeats;
mod labels;
mod merges;
mod orders;
mod tables;
mod waits;
