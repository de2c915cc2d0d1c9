//! Requests that wait for an answer from another node.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_transport::{Class, Message};
use cribwork_types::{RuntimeExt, StoreId};
use dashmap::DashMap;
use tokio::sync::oneshot;

use crate::context::StoreContext;

/// How long a call may stay unanswered before the driver's sweep gives it up. One deadline for all,
/// so that a call costs no timer.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

struct Call {
    to: StoreId,
    /// Given up when this is older than [`CALL_TIMEOUT`]; `None` for calls with a deadline of their
    /// own.
    since: Option<Duration>,
    answer: oneshot::Sender<Bytes>,
}

/// Open calls by number. No number is used twice, so a late answer finds nobody: not by this life of the
/// process, and not by the next, because each begins at a random one. A peer may have been busy with a question
/// for so long that whoever asked was restarted meanwhile.
pub(crate) struct PendingRpcs {
    next: AtomicU64,
    open: DashMap<u64, Call>,
}

impl PendingRpcs {
    /// No call is open. `first`, a random number, is the one of the first.
    pub(crate) fn new(first: u64) -> Self {
        Self { next: AtomicU64::new(first), open: DashMap::new() }
    }

    fn insert(&self, to: StoreId, since: Option<Duration>) -> (u64, oneshot::Receiver<Bytes>) {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let (answer, receiver) = oneshot::channel();
        self.open.insert(number, Call { to, since, answer });
        (number, receiver)
    }

    /// Opens a call to `to`; the receiver fails when the call is given up.
    pub(crate) fn open(&self, to: StoreId, now: Duration) -> (u64, oneshot::Receiver<Bytes>) {
        self.insert(to, Some(now))
    }

    /// Opens a call whose caller keeps the time.
    pub(crate) fn open_slow(&self, to: StoreId) -> (u64, oneshot::Receiver<Bytes>) {
        self.insert(to, None)
    }

    /// Hands an answer to its caller, if that still waits for this peer.
    pub(crate) fn answer(&self, from: StoreId, number: u64, payload: Bytes) {
        let call = self.open.remove_if(&number, |_, call| call.to == from);
        if let Some((_, call)) = call {
            let _ = call.answer.send(payload);
        }
    }

    /// The caller no longer waits.
    pub(crate) fn drop_call(&self, number: u64) {
        self.open.remove(&number);
    }

    /// Fails every call to `peer`: its connection broke.
    pub(crate) fn fail_all(&self, peer: StoreId) {
        self.open.retain(|_, call| call.to != peer);
    }

    /// Fails calls that are too old.
    pub(crate) fn expire(&self, now: Duration) {
        self.open.retain(|_, call| {
            call.since.is_none_or(|since| now.saturating_sub(since) < CALL_TIMEOUT)
        });
    }
}

impl StoreContext {
    /// Sends `request` under a new number and waits for its answer, at most for `limit`. The error says why none came.
    pub(crate) async fn call(
        &self,
        to: StoreId,
        class: Class,
        request: Message,
        limit: Duration,
    ) -> Result<Bytes, &'static str> {
        let (call, answer) = self.rpcs.open(to, self.runtime.now());
        if !self.send(to, class, Message { call, ..request }) {
            self.rpcs.drop_call(call);
            return Err("the peer's queue is full or the peer is unknown");
        }
        match self.runtime.timeout(limit, answer).await {
            Ok(answer) => answer.map_err(|_| "the connection to the peer broke"),
            Err(_) => {
                self.rpcs.drop_call(call);
                Err("no answer in time")
            }
        }
    }

    /// Answers a request of `store`. The kind of an answer is the one after that of its request.
    pub(crate) fn answer(&self, store: StoreId, request: &Message, payload: Bytes) {
        let Message { range, from, to, kind, call, .. } = *request;
        let answer = Message { range, from: to, to: from, kind: kind + 1, call, payload };
        self.send(store, Class::Control, answer);
    }

    /// Answers a request with nothing: its sender learns at once that it has to try again later,
    /// instead of waiting for its time-out.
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
        rpcs.answer(StoreId(2), one, Bytes::from_static(b"forged"));
        assert!(first.try_recv().is_err(), "only the peer that was asked may answer");
        rpcs.answer(StoreId(1), one, Bytes::from_static(b"yes"));
        assert_eq!(&first.try_recv().unwrap()[..], b"yes");
        rpcs.fail_all(StoreId(2));
        assert_eq!(second.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        rpcs.expire(Duration::from_secs(10));
        assert_eq!(third.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        rpcs.expire(Duration::from_secs(12));
        assert_eq!(third.try_recv(), Err(oneshot::error::TryRecvError::Closed));
    }
}
