//! What the embedding server provides: the engine, the runtime and the transport.

use std::sync::Arc;

use cribwork_engine::{Engine, LogWriter};
use cribwork_transport::{Class, Message, SendError, SendProgress, Transport};
use cribwork_types::{Runtime, StoreId};

use crate::metrics::MultiRaftMetrics;
use crate::observer::Observer;

/// Sends messages to other nodes: the transport, or an in-memory network in tests.
pub trait Sender: Send + Sync + 'static {
    /// Queues `message` for `to`; never blocks.
    ///
    /// # Errors
    /// [`SendError`] if the queue is full or the store is unknown.
    fn send(&self, to: StoreId, class: Class, message: Message) -> Result<(), SendError>;

    /// How far the queues to `to` have advanced; `None` if messages do not queue.
    #[doc(hidden)]
    fn progress(&self, _to: StoreId) -> Option<SendProgress> {
        None
    }

    /// True if `store` or this store has been removed from the cluster.
    #[doc(hidden)]
    fn is_former_peer(&self, _store: StoreId) -> bool {
        false
    }
}

impl Sender for Transport {
    fn send(&self, to: StoreId, class: Class, message: Message) -> Result<(), SendError> {
        Transport::send(self, to, class, message)
    }

    fn progress(&self, to: StoreId) -> Option<SendProgress> {
        Transport::progress(self, to)
    }

    fn is_former_peer(&self, store: StoreId) -> bool {
        Transport::is_former_peer(self, store)
    }
}

/// The dependencies of a node's Raft groups.
pub struct NodeParts {
    /// The store's engine.
    pub engine: Arc<dyn Engine>,
    /// The node's one log writer, over the same engine.
    pub writer: LogWriter,
    /// Clock, randomness and tasks.
    pub runtime: Arc<dyn Runtime>,
    /// Receives leader and range changes.
    pub observer: Arc<dyn Observer>,
    /// Registered by the caller.
    pub metrics: MultiRaftMetrics,
}
