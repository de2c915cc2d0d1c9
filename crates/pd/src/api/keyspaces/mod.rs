//! The keyspaces of API V2 (decision 0092).
//!
//! * `steps`: what is done to each range of a keyspace.
//! * `free`: frees the keys of a deleted keyspace, and keeps their history.
//! * `lifecycle`: how the placement leader creates and deletes a keyspace.
//! * `service`: `cribwork.keyspaces.Keyspaces`, on any node.
//! * `pd_service`: `keyspacepb.Keyspace`, for TiKV's clients.

mod free;
mod lifecycle;
mod pd_service;
mod service;
mod steps;

pub use service::KeyspaceService;
