//! Which nodes are alive, by one small message per pair of nodes and period: what replaces the
//! heartbeats of thousands of idle groups.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_types::codec::Reader;
use cribwork_types::{CodecError, StoreId};
use dashmap::DashMap;

use crate::lease::support::{Support, SupportHeartbeat};

/// Version 1 said nothing of support.
const VERSION: u8 = 2;

#[derive(Clone, Copy, Debug)]
struct Peer {
    received_at: Duration,
    /// See [`Liveness::last_message`].
    last_message: Option<Duration>,
    incarnation: u64,
}

/// What this node has heard of the others.
pub(crate) struct Liveness {
    store: StoreId,
    incarnation: u64,
    timeout: Duration,
    peers: DashMap<StoreId, Peer>,
    clock: std::sync::Arc<dyn cribwork_types::Runtime>,
}

impl Liveness {
    pub(crate) fn new(
        store: StoreId,
        incarnation: u64,
        timeout: Duration,
        clock: std::sync::Arc<dyn cribwork_types::Runtime>,
    ) -> Self {
        Self { store, incarnation, timeout, peers: DashMap::new(), clock }
    }

    /// The message that this node sends: `version u8, incarnation u64`, a random number drawn at start, and a
    /// word about support.
    pub(crate) fn heartbeat(&self, heartbeat: SupportHeartbeat) -> Bytes {
        let mut out = BytesMut::with_capacity(42);
        out.put_u8(VERSION);
        out.put_u64(self.incarnation);
        heartbeat.encode_into(&mut out);
        out.freeze()
    }

    /// Takes a peer's message. True if the peer was dead, or lives a new life.
    pub(crate) fn receive(
        &self,
        support: &Support,
        from: StoreId,
        payload: Bytes,
    ) -> Result<bool, CodecError> {
        let mut reader = Reader::new("liveness", payload);
        reader.version(VERSION)?;
        let incarnation = reader.u64()?;
        let heartbeat = SupportHeartbeat::decode(&mut reader)?;
        reader.finish()?;
        support.receive(from, incarnation, heartbeat);
        let was = self.incarnation(from);
        self.peers
            .insert(from, Peer { received_at: self.clock.now(), last_message: None, incarnation });
        Ok(was != Some(incarnation))
    }

    /// The peer's connection was reset: most likely its process died. It counts as dead unless it is
    /// heard from again. `led`: when it was last heard as the leader of a range.
    pub(crate) fn reset(&self, peer: StoreId, led: Duration) {
        if let Some(mut entry) = self.peers.get_mut(&peer) {
            entry.last_message = entry.last_message.or(Some(entry.received_at.max(led)));
            entry.received_at = self.clock.now().saturating_sub(self.timeout);
        }
    }

    /// When anything last came from a peer whose connection was reset since; runtime clock. The reset itself comes later:
    /// the kernel first frees the memory of a process.
    pub(crate) fn last_message(&self, peer: StoreId) -> Option<Duration> {
        self.peers.get(&peer)?.last_message
    }

    /// This node itself slept for `gap` between two sweeps (a stopped process, a starved machine): it
    /// heard nobody in that time, which says nothing about the others.
    pub(crate) fn discount_pause(&self, gap: Duration, period: Duration) {
        if gap < period * 2 {
            return;
        }
        let now = self.clock.now();
        for mut peer in self.peers.iter_mut() {
            peer.received_at = (peer.received_at + gap - period).min(now);
        }
    }

    /// True if the store was heard from lately. This node is alive to itself.
    pub(crate) fn is_live(&self, store: StoreId) -> bool {
        self.incarnation(store).is_some()
    }

    /// The life that a live store is in.
    pub(crate) fn incarnation(&self, store: StoreId) -> Option<u64> {
        if store == self.store {
            return Some(self.incarnation);
        }
        let peer = *self.peers.get(&store)?;
        let silent = self.clock.now().saturating_sub(peer.received_at);
        (silent < self.timeout).then_some(peer.incarnation)
    }
}
