//! Pending RPCs: requests that wait for a response from another node.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_transport::{Class, Message, SendProgress};
use cribwork_types::{RuntimeExt, StoreId, mutant};
use dashmap::DashMap;
use tokio::sync::oneshot;

use crate::context::StoreContext;
use crate::context::round_trips::ROUND_TRIP_MAX;

/// How long after an RPC has been sent the ticker fails it. The shared timeout saves a timer per RPC.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// For how long a slow response lengthens the timeouts of further RPCs to its peer.
const SLOW_FOR: Duration = Duration::from_secs(5);

struct Call {
    to: StoreId,
    /// The start time for [`CALL_TIMEOUT`]; `None` for an RPC whose caller has its own deadline.
    since: Option<Duration>,
    /// The queues to the peer when the ticker first saw the RPC.
    queues: Option<SendProgress>,
    /// When it was sent, if its response time counts for [`PendingRpcs::slowest`].
    timed_from: Option<Duration>,
    answer: oneshot::Sender<Bytes>,
}

/// The pending RPCs, by number. Numbers are never reused, so a late response matches nothing. That holds across
/// restarts, because each incarnation starts at a random number: a peer may respond after the caller has restarted.
pub(crate) struct PendingRpcs {
    next: AtomicU64,
    open: DashMap<u64, Call>,
    /// For each peer, its longest recent response time, and when that response arrived.
    response_times: DashMap<StoreId, (Duration, Duration)>,
}

impl PendingRpcs {
    /// `first`, a random number, is the number of the first RPC.
    pub(crate) fn new(first: u64) -> Self {
        Self { next: AtomicU64::new(first), open: DashMap::new(), response_times: DashMap::new() }
    }

    fn insert(
        &self,
        to: StoreId,
        since: Option<Duration>,
        timed_from: Option<Duration>,
    ) -> (u64, oneshot::Receiver<Bytes>) {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let (answer, receiver) = oneshot::channel();
        self.open.insert(number, Call { to, since, queues: None, timed_from, answer });
        (number, receiver)
    }

    /// Registers an RPC to `to`. The receiver fails if the RPC times out or its connection breaks.
    pub(crate) fn open(&self, to: StoreId, now: Duration) -> (u64, oneshot::Receiver<Bytes>) {
        self.insert(to, Some(now), None)
    }

    /// Registers an RPC whose caller enforces its own timeout.
    pub(crate) fn open_slow(&self, to: StoreId) -> (u64, oneshot::Receiver<Bytes>) {
        self.insert(to, None, None)
    }

    /// Passes a response to its caller, if that RPC is pending and was sent to `from`.
    pub(crate) fn answer(
        &self,
        from: StoreId,
        number: u64,
        payload: Bytes,
        now: impl FnOnce() -> Duration,
    ) {
        let Some((_, call)) = self.open.remove_if(&number, |_, call| call.to == from) else {
            return;
        };
        if let Some(sent) = call.timed_from {
            let now = now();
            let took = now.saturating_sub(sent);
            if took >= self.slowest(from, now) {
                self.response_times.insert(from, (took, now));
            }
        }
        let _ = call.answer.send(payload);
    }

    /// The longest time that `peer` has lately taken for a [`StoreContext::call`].
    fn slowest(&self, peer: StoreId, now: Duration) -> Duration {
        let recent = self.response_times.get(&peer).filter(|it| now < it.1 + SLOW_FOR);
        recent.map_or(Duration::ZERO, |it| it.0)
    }

    /// Cancels an RPC.
    pub(crate) fn drop_call(&self, number: u64) {
        self.open.remove(&number);
    }

    /// Fails every RPC to `peer`, whose connection has broken.
    pub(crate) fn fail_all(&self, peer: StoreId) {
        self.open.retain(|_, call| call.to != peer);
    }

    /// Fails every RPC to a peer that has left the cluster, and drops its response time.
    pub(crate) fn forget(&self, peer: StoreId) {
        self.fail_all(peer);
        self.response_times.remove(&peer);
    }

    /// Fails the RPCs that have been pending for `limit`. Time in the queue of one of the `links` does not count: a
    /// repeated request would only wait behind the first.
    fn expire(&self, now: Duration, limit: Duration, links: &BTreeMap<StoreId, SendProgress>) {
        self.open.retain(|_, call| {
            let Some(since) = &mut call.since else { return true };
            if let Some(progress) = links.get(&call.to)
                && !progress.has_sent(call.queues.get_or_insert(*progress))
                && !mutant!("timeout-while-queued")
            {
                *since = now;
            }
            now.saturating_sub(*since) < limit
        });
    }
}

impl StoreContext {
    /// How far the queues to `peer` have advanced; `None` if messages do not queue.
    pub(crate) fn send_progress(&self, peer: StoreId) -> Option<SendProgress> {
        self.sender.get()?.progress(peer)
    }

    /// Fails the RPCs that have timed out.
    pub(crate) fn expire_rpcs(&self) {
        let progress = |peer| Some((peer, self.send_progress(peer)?));
        let links = self.peers().into_iter().filter_map(progress).collect();
        self.rpcs.expire(self.runtime.now(), self.timeout_for(CALL_TIMEOUT, 1), &links);
    }

    /// Sends `request`, and waits for `limit` plus the network's delay. The error says why no response arrived.
    ///
    /// It waits longer for a peer that has lately responded slowly. Otherwise no heartbeat or vote would succeed while
    /// the workers of either node have a long queue.
    pub(crate) async fn call(
        &self,
        to: StoreId,
        class: Class,
        request: Message,
        limit: Duration,
    ) -> Result<Bytes, &'static str> {
        let now = self.runtime.now();
        let (call, answer) = self.rpcs.insert(to, Some(now), Some(now));
        if !self.send(to, class, Message { call, ..request }) {
            self.rpcs.drop_call(call);
            return Err("the peer's queue is full or the peer is unknown");
        }
        let observed = match mutant!("late-response-ignored") || mutant!("round-trip-ignored") {
            true => Duration::ZERO,
            false => (2 * self.rpcs.slowest(to, now)).min(limit + 2 * ROUND_TRIP_MAX),
        };
        match self.runtime.timeout(self.timeout_for(limit, 1).max(observed), answer).await {
            Ok(answer) => answer.map_err(|_| "the connection to the peer broke"),
            // The RPC stays until the ticker fails it, so that a late response is still timed.
            Err(_) => Err("timed out waiting for a response"),
        }
    }

    /// Responds to a request from `store`. The response's kind is the request's kind plus one.
    pub(crate) fn answer(&self, store: StoreId, request: &Message, payload: Bytes) {
        let Message { range, from, to, kind, call, .. } = *request;
        let answer = Message { range, from: to, to: from, kind: kind + 1, call, payload };
        self.send(store, Class::Control, answer);
    }

    /// Sends an empty response, so that the sender can retry without waiting for its timeout.
    pub(crate) fn refuse(&self, from: StoreId, request: &Message) {
        self.answer(from, request, Bytes::new());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_answered_failed_and_expired() {
        let rpcs = PendingRpcs::new(u64::MAX);
        let (one, mut first) = rpcs.open(StoreId(1), Duration::ZERO);
        let (_, mut second) = rpcs.open(StoreId(2), Duration::ZERO);
        let (_, mut third) = rpcs.open(StoreId(3), Duration::from_secs(9));
        rpcs.answer(StoreId(2), one, Bytes::from_static(b"forged"), Duration::default);
        assert!(first.try_recv().is_err(), "only the peer that was asked may answer");
        rpcs.answer(StoreId(1), one, Bytes::from_static(b"yes"), Duration::default);
        assert_eq!(&first.try_recv().unwrap()[..], b"yes");
        rpcs.fail_all(StoreId(2));
        assert_eq!(second.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        rpcs.expire(Duration::from_secs(10), CALL_TIMEOUT, &BTreeMap::new());
        assert_eq!(third.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        rpcs.expire(Duration::from_secs(12), CALL_TIMEOUT, &BTreeMap::new());
        assert_eq!(third.try_recv(), Err(oneshot::error::TryRecvError::Closed));
    }

    #[test]
    fn the_slowest_response_counts_for_a_while_and_only_for_its_peer() {
        let (rpcs, peer, ms) = (PendingRpcs::new(0), StoreId(1), Duration::from_millis);
        for (sent, arrived) in [(0, 400), (500, 510)] {
            let (number, _) = rpcs.insert(peer, Some(ms(sent)), Some(ms(sent)));
            rpcs.answer(peer, number, Bytes::new(), || ms(arrived));
        }
        assert_eq!([peer, StoreId(2)].map(|it| rpcs.slowest(it, ms(600))), [ms(400), ms(0)]);
        assert_eq!(rpcs.slowest(peer, ms(400) + SLOW_FOR), ms(0));
    }
}
