//! openraft behind one object-safe trait.
//!
//! Everything in this module is generic over openraft's async runtime; the rest of the crate sees
//! [`Instance`] and [`InstanceFactory`] only, so neither generics nor openraft's types leak.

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
