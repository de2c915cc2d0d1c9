//! The state shared by a transport's links, their tasks and its service.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use cribwork_types::{Runtime, StoreId, mutant};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::handshake::Refusal;
use crate::inbound::Inbound;
use crate::{
    AddressResolver, Admission, Connector, MessageHandler, PeerIdentity, TransportMetrics,
    TransportOptions,
};

/// A transport's configuration, callbacks and inbound streams.
pub(crate) struct Shared {
    pub(crate) identity: PeerIdentity,
    /// Random for each start. Distinguishes this process's streams from those of an earlier one.
    pub(crate) incarnation: u64,
    pub(crate) resolver: Arc<dyn AddressResolver>,
    pub(crate) handler: Arc<dyn MessageHandler>,
    pub(crate) admission: OnceLock<Arc<dyn Admission>>,
    pub(crate) connector: Arc<dyn Connector>,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) options: TransportOptions,
    pub(crate) metrics: TransportMetrics,
    pub(crate) inbound: Inbound,
    /// The bytes in the lanes of all links, and their limit.
    pub(crate) queued_bytes: AtomicUsize,
    pub(crate) queued_bytes_max: AtomicUsize,
    /// True from [`crate::Transport::shutdown`] on.
    pub(crate) shutdown: watch::Sender<bool>,
    pub(crate) attempts: AtomicU64,
    /// The last logged rejection, so that a peer that keeps retrying is logged once.
    pub(crate) refusal_logged: Mutex<Option<Refusal>>,
}

impl Shared {
    /// True if `peer` or this store has left the cluster.
    pub(crate) fn is_former_peer(&self, peer: StoreId) -> bool {
        (self.resolver.is_removed(peer) || self.resolver.is_removed(self.identity.store))
            && !mutant!("removed-store-dialled")
    }

    /// The address at which to dial `peer`; `None` if it is unknown, or no longer a peer.
    pub(crate) fn address(&self, peer: StoreId) -> Option<String> {
        self.resolver.address(peer).filter(|_| !self.is_former_peer(peer))
    }

    pub(crate) fn next_attempt(&self) -> u64 {
        self.attempts.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn record_refusal(&self, refusal: Refusal, address: Option<SocketAddr>) {
        self.metrics.handshake_refused(refusal.reason());
        if self.refusal_logged.lock().replace(refusal) != Some(refusal) {
            tracing::warn!(?address, %refusal, "refused a peer's stream");
        }
    }
}
