//! The openraft adapter. It is generic over openraft's async runtime, and implements the traits of
//! [`crate::replica::instance`].
//!
//! * [`instance`]: builds and drives one openraft instance. [`instance_memory`]: what it takes.
//! * [`types`], [`codec`]: openraft's type parameters, and its messages as bytes.
//! * [`log_store`], [`state_machine`], [`network`]: openraft's storage and network traits.
//! * [`runtime`]: openraft's async runtime.
//! * [`outbound`], [`inbound`]: the sending and receiving ends of pipelined appends.
//! * [`catch_up`]: paces the appends to a member that is behind.
//! * [`vote_lease`]: replaces openraft's lease with our own.
//! * [`match_probe`]: speeds up a new leader's search for a follower's match index.
//! * [`resumption`]: spares a waking leader that search.

mod catch_up;
mod codec;
mod inbound;
mod instance;
mod instance_memory;
mod log_store;
mod match_probe;
mod network;
mod outbound;
mod resumption;
mod runtime;
mod state_machine;
mod types;
mod vote_lease;

use std::sync::Arc;

use crate::apply::Applier;
use crate::snapshot::SnapshotManager;

pub(crate) use codec::{brings_entries, stream_append, without_log};
pub(crate) use instance::OpenraftFactory;
pub(crate) use runtime::RaftRuntime;

/// The store's services that the openraft adapters call.
#[derive(Clone)]
pub(crate) struct Services {
    pub(crate) applier: Arc<Applier>,
    pub(crate) snapshots: Arc<SnapshotManager>,
}
