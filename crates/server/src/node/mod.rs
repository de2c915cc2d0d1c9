//! Starting and stopping a node.
//!
//! - `lifecycle`: [`Node::start`] and [`RunningNode`].
//! - `master_keys`: reads the keys of an encrypted store.
//! - `open_store`: opens the data directory. `rebuild_check` decides whether a damaged store may be replaced.
//! - `bootstrap`: initialises a new cluster.
//! - `join`: joins an existing cluster, or finds it again after a restart.
//! - `start_store`: starts the Raft groups, the services and the workers, once the node is a member.
//! - `supervisor`: stops the node when one of its tasks panics.
//! - `recovery`: offline loss-of-quorum recovery.

mod bootstrap;
pub(crate) mod join;
mod lifecycle;
mod master_keys;
mod open_store;
mod rebuild_check;
mod recovery;
mod start_store;
mod supervisor;

pub use lifecycle::{Node, NodeOptions, RunningNode};
pub use recovery::ClusterRecovery;
