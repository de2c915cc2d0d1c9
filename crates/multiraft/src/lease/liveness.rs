//! Store liveness: one small heartbeat per pair of stores and period, which replaces the heartbeats of thousands of
//! idle groups. It also carries the sender's [`Condition`]. A store that has withdrawn is *heard*, but not live.

use std::sync::OnceLock;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_types::codec::Reader;
use cribwork_types::{CodecError, StoreId, mutant};
use dashmap::DashMap;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use crate::lease::support::{Support, SupportHeartbeat};
use crate::stall::condition::Condition;

/// Version 1 has no support fields.
const VERSION: u8 = 2;

/// How long clients may take to reconnect to a restarted store. client-go waits up to 3.6 s between two dials, and up
/// to 2 s between two attempts to open its stream.
const RECONNECT_PERIOD: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, Debug)]
struct Peer {
    received_at: Duration,
    /// See [`Liveness::last_message`].
    last_message: Option<Duration>,
    incarnation: u64,
    /// When the first heartbeat of this incarnation arrived, if an earlier incarnation was known.
    restarted_at: Option<Duration>,
    /// Its encoded [`Condition`].
    condition: u64,
    /// Its encoded CPU share.
    cpu_share: u64,
}

impl Peer {
    fn decoded(&self) -> Option<Condition> {
        Some(Condition::decode(self.condition)?.with_cpu_share(self.cpu_share))
    }
}

/// This store's view of which peers are live.
pub(crate) struct Liveness {
    store: StoreId,
    incarnation: u64,
    /// When this process opened the store, unless the store was new.
    restarted_at: OnceLock<Duration>,
    timeout: Duration,
    peers: DashMap<StoreId, Peer>,
    /// The incarnation of each store that last announced its stop.
    stopping: DashMap<StoreId, u64>,
    changed: Notify,
    clock: std::sync::Arc<dyn cribwork_types::Runtime>,
}

impl Liveness {
    pub(crate) fn new(
        store: StoreId,
        incarnation: u64,
        timeout: Duration,
        clock: std::sync::Arc<dyn cribwork_types::Runtime>,
    ) -> Self {
        Self {
            store,
            incarnation,
            restarted_at: OnceLock::new(),
            timeout,
            peers: DashMap::new(),
            stopping: DashMap::new(),
            changed: Notify::new(),
            clock,
        }
    }

    /// Encodes this store's heartbeat: `version u8, incarnation u64`, followed by the support fields.
    pub(crate) fn heartbeat(&self, heartbeat: SupportHeartbeat) -> Bytes {
        let mut out = BytesMut::with_capacity(42);
        out.put_u8(VERSION);
        out.put_u64(self.incarnation);
        heartbeat.encode_into(&mut out);
        out.freeze()
    }

    /// Handles a peer's heartbeat, which earns support for one lease plus `extension`, unless its encoded `condition`
    /// says that the peer has withdrawn. Returns true if the peer has become live, or has restarted.
    pub(crate) fn receive(
        &self,
        support: &Support,
        from: StoreId,
        (payload, condition): (Bytes, u64),
        extension: Duration,
    ) -> Result<bool, CodecError> {
        let mut reader = Reader::new("liveness", payload);
        reader.version(VERSION)?;
        let incarnation = reader.u64()?;
        let heartbeat = SupportHeartbeat::decode(&mut reader)?;
        reader.finish()?;
        match Condition::is_withdrawn_in(condition) && !mutant!("stuck-store-supported") {
            true => support.receive_grant(from, incarnation, heartbeat),
            false => support.receive(from, incarnation, heartbeat, extension),
        }
        let (was, was_heard) = (self.incarnation(from), self.is_heard(from));
        let received_at = self.clock.now();
        let restarted_at =
            self.peers.get(&from).and_then(|known| match known.incarnation == incarnation {
                true => known.restarted_at,
                false => Some(received_at),
            });
        let cpu_share = self.peers.get(&from).map_or(0, |known| known.cpu_share);
        let peer = Peer {
            received_at,
            last_message: None,
            incarnation,
            restarted_at,
            condition,
            cpu_share,
        };
        self.peers.insert(from, peer);
        let is_back = was != Some(incarnation) && !Condition::is_withdrawn_in(condition);
        if is_back || !was_heard {
            self.notify();
        }
        Ok(is_back)
    }

    /// Records the encoded CPU share in a heartbeat of a known peer.
    pub(crate) fn note_cpu_share(&self, from: StoreId, cpu_share: u64) {
        if let Some(mut peer) = self.peers.get_mut(&from) {
            peer.cpu_share = cpu_share;
        }
    }

    /// Completes when a store returns. Call it before checking the condition.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    pub(crate) fn notify(&self) {
        self.changed.notify_waiters();
    }

    /// Marks a peer as dead until its next heartbeat, because its connection was reset and its process has probably
    /// died. `led` is the time of its last message as a range leader.
    pub(crate) fn reset(&self, peer: StoreId, led: Duration) {
        if let Some(mut entry) = self.peers.get_mut(&peer) {
            entry.last_message = entry.last_message.or(Some(entry.received_at.max(led)));
        }
    }

    /// The time of the last message from a peer whose connection has since been reset, by the runtime clock. The reset
    /// comes later, because the kernel first frees the process's memory.
    pub(crate) fn last_message(&self, peer: StoreId) -> Option<Duration> {
        self.peers.get(&peer)?.last_message
    }

    /// True if the connection of `store` was reset, and no heartbeat has arrived since.
    pub(crate) fn has_crashed(&self, store: StoreId) -> bool {
        self.last_message(store).is_some()
    }

    /// Drops the record of a peer that has left the cluster.
    pub(crate) fn forget(&self, peer: StoreId) {
        self.peers.remove(&peer);
        self.stopping.remove(&peer);
    }

    /// Records that an earlier process has served this store.
    pub(crate) fn note_own_restart(&self) {
        self.restarted_at.get_or_init(|| self.clock.now());
    }

    /// Records that the current incarnation of `store` is about to stop.
    pub(crate) fn note_stopping(&self, store: StoreId) {
        if let Some(incarnation) = self.incarnation(store) {
            self.stopping.insert(store, incarnation);
        }
    }

    /// True if `store` is live, but about to stop.
    pub(crate) fn is_stopping(&self, store: StoreId) -> bool {
        self.stopping.get(&store).is_some_and(|it| Some(*it) == self.incarnation(store))
    }

    /// True if `store` is stopping, or has stopped or restarted within the last [`RECONNECT_PERIOD`].
    pub(crate) fn is_restarting(&self, store: StoreId) -> bool {
        let since = match store == self.store {
            true => self.restarted_at.get().copied(),
            false => self.peers.get(&store).and_then(|it| it.last_message.max(it.restarted_at)),
        };
        since.is_some_and(|since| self.clock.now() < since + RECONNECT_PERIOD)
            || self.is_stopping(store)
    }

    /// Discounts a `gap` between two ticks in which this process was stopped or starved. Missing heartbeats in that
    /// time say nothing about the peers.
    pub(crate) fn discount_pause(&self, gap: Duration, period: Duration) {
        if gap < period * 2 {
            return;
        }
        let now = self.clock.now();
        for mut peer in self.peers.iter_mut() {
            peer.received_at = (peer.received_at + gap - period).min(now);
        }
    }

    /// True if a heartbeat from `store` arrived recently, and it has not withdrawn. This store is always live.
    pub(crate) fn is_live(&self, store: StoreId) -> bool {
        self.incarnation(store).is_some()
    }

    /// The incarnation of `store`, if it is live.
    pub(crate) fn incarnation(&self, store: StoreId) -> Option<u64> {
        if store == self.store {
            return Some(self.incarnation);
        }
        let peer = self.heard(store)?;
        (!Condition::is_withdrawn_in(peer.condition)).then_some(peer.incarnation)
    }

    /// True if a heartbeat from the peer `store` arrived recently.
    pub(crate) fn is_heard(&self, store: StoreId) -> bool {
        self.heard(store).is_some()
    }

    /// True if the peer `store` is heard, and has withdrawn.
    pub(crate) fn is_withdrawn(&self, store: StoreId) -> bool {
        let has_withdrawn =
            self.peers.get(&store).is_some_and(|it| Condition::is_withdrawn_in(it.condition));
        has_withdrawn && self.is_heard(store)
    }

    /// The condition of the peer `store`, if it is heard and its build sends one.
    pub(crate) fn condition(&self, store: StoreId) -> Option<Condition> {
        self.heard(store)?.decoded()
    }

    /// True unless the last heartbeat of the peer `store` had a condition.
    pub(crate) fn is_older_build(&self, store: StoreId) -> bool {
        self.peers.get(&store).is_none_or(|peer| peer.condition == 0)
    }

    /// For each peer that is heard, in no order: its condition, if its build sends one.
    pub(crate) fn conditions(&self) -> Vec<Option<Condition>> {
        let heard = self.peers.iter().filter(|peer| self.is_recent(peer));
        heard.map(|peer| peer.decoded()).collect()
    }

    fn heard(&self, store: StoreId) -> Option<Peer> {
        let peer = *self.peers.get(&store)?;
        self.is_recent(&peer).then_some(peer)
    }

    fn is_recent(&self, peer: &Peer) -> bool {
        let is_reset = peer.last_message.is_some();
        self.clock.now().saturating_sub(peer.received_at) < self.timeout && !is_reset
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lease::support::tests::store;

    #[test]
    fn a_peer_whose_connection_was_reset_is_dead_until_its_next_heartbeat() {
        let ((support, clock), peer) = (store(1), StoreId(2));
        let timeout = Duration::from_secs(30);
        let liveness = Liveness::new(StoreId(1), 1, timeout, clock.clone());
        let heartbeat = liveness.heartbeat(support.heartbeat(peer));
        let receive = || liveness.receive(&support, peer, (heartbeat.clone(), 0), Duration::ZERO);
        receive().unwrap();
        assert!(liveness.is_live(peer));

        liveness.reset(peer, Duration::ZERO);
        assert!(!liveness.is_live(peer), "the node has run for less than the timeout");
        liveness.discount_pause(timeout, Duration::from_millis(100));
        assert!(!liveness.is_live(peer), "a pause of this node revives no peer");
        assert!(receive().unwrap() && liveness.is_live(peer));
    }
}
