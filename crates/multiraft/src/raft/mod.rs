//! The openraft adapter. It is generic over openraft's async runtime, and implements the traits of
//! [`crate::replica::instance`].
//!
//! * [`instance`]: builds and drives one openraft instance.
//! * [`types`], [`codec`]: openraft's type parameters, and its messages as bytes.
//! * [`log_store`], [`state_machine`], [`network`]: openraft's storage and network traits.
//! * [`outbound`], [`streams`]: the sending and receiving ends of pipelined append streams.
//! * [`match_probe`]: speeds up a new leader's search for a follower's match index.

mod codec;
mod instance;
mod log_store;
mod match_probe;
mod network;
mod outbound;
mod state_machine;
mod streams;
mod types;

use std::sync::Arc;

use crate::apply::Applier;
use crate::snapshot::SnapshotManager;

pub(crate) use codec::{brings_entries, without_log};
pub(crate) use instance::OpenraftFactory;
pub(crate) use streams::stream_append;

/// The store's services that the openraft adapters call.
#[derive(Clone)]
pub(crate) struct Services {
    pub(crate) applier: Arc<Applier>,
    pub(crate) snapshots: Arc<SnapshotManager>,
}
