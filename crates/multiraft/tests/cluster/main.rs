//! Three nodes in one process: in-memory engines that can crash, an in-memory wire that can be cut.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, missing_docs, unreachable_pub)]

mod compare;
mod conf_change;
mod consistency_check;
mod deferred;
mod disk_usage;
mod dying;
mod follower_read;
mod harness;
mod inspection;
mod installs;
mod leadership;
mod links;
mod log_budget;
mod memory;
mod merges;
mod namespaces;
mod quiesce;
mod quiesced_elections;
mod quorum_loss;
mod recovery;
mod rounds;
mod safe_points;
mod splits;
mod stalls;
mod waking;
mod writes;
