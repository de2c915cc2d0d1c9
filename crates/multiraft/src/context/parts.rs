//! What the embedding server provides: the engine, the runtime and the transport.

use std::sync::Arc;

use cribwork_engine::{Engine, LogWriter};
use cribwork_transport::{Class, Message, SendError, Transport};
use cribwork_types::{Runtime, StoreId};

use crate::metrics::MultiRaftMetrics;
use crate::observer::Observer;

/// Takes messages to other nodes: the transport, or a test's wire.
pub trait Sender: Send + Sync + 'static {
    /// Queues `message` for `to`; never blocks.
    ///
    /// # Errors
    /// [`SendError`] if the queue is full or the store is unknown.
    fn send(&self, to: StoreId, class: Class, message: Message) -> Result<(), SendError>;
}

impl Sender for Transport {
    fn send(&self, to: StoreId, class: Class, message: Message) -> Result<(), SendError> {
        Transport::send(self, to, class, message)
    }
}

/// What a node's groups are built on.
pub struct NodeParts {
    /// The store's engine.
    pub engine: Arc<dyn Engine>,
    /// The node's one log writer, over the same engine.
    pub writer: LogWriter,
    /// Clock, randomness and tasks.
    pub runtime: Arc<dyn Runtime>,
    /// Hears of changes.
    pub observer: Arc<dyn Observer>,
    /// Registered by the caller.
    pub metrics: MultiRaftMetrics,
}
