//! Three nodes in one process: in-memory engines that can crash, an in-memory wire that can be cut.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, missing_docs, unreachable_pub)]

mod cold;
mod cold_elections;
mod compare;
mod dying;
mod follow;
mod harness;
mod installs;
mod lazy;
mod leadership;
mod majority_loss;
mod members;
mod merges;
mod recovery;
mod room;
mod safe_points;
mod splits;
mod verify;
mod writes;
