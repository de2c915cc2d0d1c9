//! The public handle, which creates links on demand.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use cribwork_proto::cribwork::peer::peer_server::PeerServer;
use cribwork_types::{Runtime, StoreId};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::inbound::Inbound;
use crate::link::{Link, Links};
use crate::shared::Shared;
use crate::{
    AddressResolver, Admission, Class, Connector, FRAME_BYTES_MAX, LaneLimit, Message,
    MessageHandler, PeerIdentity, PeerService, SendError, SendProgress, TransportMetrics,
    TransportOptions, dialer,
};

/// A link's part of the shared queue limit is at least this, or half of that limit. Raft keeps this much in flight to one
/// peer, and sends all of it again after a refusal.
const LANE_SHARE_MIN: usize = 8 << 20;

/// Sends messages to other stores and receives theirs. Clones share all state.
///
/// Each destination costs one task and one connection, from its first message until [`Self::shutdown`] or until its
/// store is no longer known or has left the cluster.
#[derive(Clone)]
pub struct Transport {
    shared: Arc<Shared>,
    links: Arc<Links>,
}

impl Transport {
    /// A transport without connections yet. Mount [`Self::service`] to receive.
    pub fn start(
        identity: PeerIdentity,
        resolver: Arc<dyn AddressResolver>,
        handler: Arc<dyn MessageHandler>,
        connector: Arc<dyn Connector>,
        runtime: Arc<dyn Runtime>,
        options: TransportOptions,
        metrics: TransportMetrics,
    ) -> Self {
        let shared = Shared {
            identity,
            incarnation: runtime.random_u64(),
            resolver,
            handler,
            admission: OnceLock::new(),
            connector,
            runtime,
            options,
            metrics,
            inbound: Inbound::default(),
            queued_bytes: AtomicUsize::new(0),
            queued_bytes_max: AtomicUsize::new(usize::MAX),
            shutdown: watch::Sender::new(false),
            attempts: AtomicU64::new(1),
            refusal_logged: Mutex::default(),
        };
        Self { shared: Arc::new(shared), links: Arc::default() }
    }

    /// Adds a check to every handshake. Call this before the first message is sent and before the service is mounted.
    /// Only the first call has an effect.
    #[must_use]
    pub fn with_admission(self, admission: Arc<dyn Admission>) -> Self {
        self.shared.admission.get_or_init(|| admission);
        self
    }

    /// Limits the bytes that are queued for all peers together. Once they reach `bytes`, a link accepts log entries
    /// only up to an equal share of it, so that a slow peer does not take the room of the others.
    #[doc(hidden)]
    #[must_use]
    pub fn with_queue_limit(self, bytes: usize) -> Self {
        self.shared.queued_bytes_max.store(bytes, Ordering::Relaxed);
        self
    }

    /// The bytes that are queued for all peers together.
    #[doc(hidden)]
    pub fn queued_bytes(&self) -> usize {
        self.shared.queued_bytes.load(Ordering::Relaxed)
    }

    /// Queues a message for `to` without blocking. `Ok` guarantees only ordering within a range and class: a broken
    /// stream drops what was queued or in flight.
    ///
    /// # Errors
    /// [`SendError`]; the message was not queued.
    pub fn send(&self, to: StoreId, class: Class, message: Message) -> Result<(), SendError> {
        let (bytes, max) = (message.payload.len(), TransportOptions::payload_bytes_max(class));
        let result = if bytes > max {
            Err(SendError::TooLarge { class: class.name(), bytes, max })
        } else {
            self.link(to)
                .and_then(|link| link.send(class, message, self.limit(class), &self.shared))
        };
        result.inspect_err(|error| self.shared.metrics.send_failed(error))
    }

    /// How far the queues to `peer` have advanced; `None` if there is no link.
    #[doc(hidden)]
    pub fn progress(&self, peer: StoreId) -> Option<SendProgress> {
        self.links.by_store.read().get(&peer).map(|link| link.progress())
    }

    /// True if `peer` or this store has left the cluster, so that the two no longer exchange messages.
    #[doc(hidden)]
    pub fn is_former_peer(&self, peer: StoreId) -> bool {
        self.shared.is_former_peer(peer)
    }

    /// Opens the link to `peer` before its first message, or cuts its backoff short.
    ///
    /// # Errors
    /// [`SendError::UnknownStore`], [`SendError::Shutdown`].
    pub fn connect(&self, peer: StoreId) -> Result<(), SendError> {
        self.link(peer).map(|link| link.retry_now())
    }

    /// The gRPC service that accepts peers' streams, with its size limit set.
    pub fn service(&self) -> PeerServer<PeerService> {
        PeerServer::new(PeerService::new(Arc::clone(&self.shared), Arc::clone(&self.links)))
            .max_decoding_message_size(FRAME_BYTES_MAX)
    }

    /// Ends all streams, both ways, and all tasks; what is queued is dropped. Later sends fail.
    pub fn shutdown(&self) {
        // Under the lock, so that no link starts after it.
        let links = self.links.by_store.write();
        self.shared.shutdown.send_replace(true);
        drop(links);
        self.shared.inbound.close();
    }

    /// Control messages are small, and the senders of bulk wait for the link. So only data has a shared limit.
    fn limit(&self, class: Class) -> LaneLimit {
        let mut limit = self.shared.options.lanes[class as usize];
        let all_max = self.shared.queued_bytes_max.load(Ordering::Relaxed);
        if class == Class::Data && self.queued_bytes() >= all_max {
            let links = self.links.by_store.read().len().max(1);
            let least = LANE_SHARE_MIN.min(all_max / 2);
            limit.bytes_max = limit.bytes_max.min((all_max / links).max(least));
        }
        limit
    }

    fn link(&self, to: StoreId) -> Result<Arc<Link>, SendError> {
        if let Some(link) = self.links.by_store.read().get(&to) {
            return Ok(Arc::clone(link));
        }
        if to == self.shared.identity.store || self.shared.address(to).is_none() {
            return Err(SendError::UnknownStore { store: to });
        }
        let mut links = self.links.by_store.write();
        if *self.shared.shutdown.borrow() {
            return Err(SendError::Shutdown);
        }
        if let Some(link) = links.get(&to) {
            return Ok(Arc::clone(link));
        }
        let link = Link::new(to, self.shared.metrics.of_link(to));
        links.insert(to, Arc::clone(&link));
        drop(links);
        let task =
            dialer::run(Arc::clone(&self.shared), Arc::clone(&self.links), Arc::clone(&link));
        self.shared.runtime.spawn(Box::pin(task));
        Ok(link)
    }
}
