//! Read refresh: checks that a transaction's reads would return the same result at its commit timestamp.
//!
//! If every leader confirms this at one timestamp, all reads and writes of the transaction take effect at that
//! timestamp. CockroachDB uses read refresh to move a transaction to a later timestamp; here it makes transactions
//! serializable.

use bytes::Bytes;
use cribwork_proto::cribwork::txn::{ReadSpan, RefreshRequest};
use cribwork_proto::kvrpcpb::Context;
use cribwork_types::{Timestamp, key};

use super::prewrite::DEADLOCK_WAIT;
use super::resolve::{Waiter, key_failure};
use crate::ClientError;
use crate::routing::call::Call;
use crate::routing::core::Core;
use crate::routing::send::{Item, txn_route_key};

impl Item for ReadSpan {
    fn route_key(&self) -> Bytes {
        txn_route_key(&self.start)
    }

    fn size_bytes(&self) -> usize {
        self.start.len() + self.end.len()
    }

    fn cut(&mut self, bound: &Bytes) -> Option<Self> {
        let bound = key::user_bound(bound);
        if bound.is_empty() || (!self.end.is_empty() && self.end <= bound) {
            return None;
        }
        let rest = Self { start: bound.clone(), end: self.end.clone(), from: self.from };
        self.end = bound;
        Some(rest)
    }
}

impl Core {
    /// Fails with [`ClientError::Conflict`] if any of `reads`, made by transaction `start_ts`, would return something
    /// else at `to`. Success is final: no transaction can commit in these spans at or below `to` afterwards.
    pub(super) async fn refresh(
        &self,
        call: &mut Call,
        start_ts: Timestamp,
        reads: &[ReadSpan],
        to: Timestamp,
    ) -> Result<(), ClientError> {
        let (mut spans, mut met_locks_at) = (reads.to_vec(), None);
        // The keys whose lock holders have been pushed above `to`, and the start timestamps of those. A store ignores
        // every lock with a listed timestamp, also another user's, so no other key is sent with the list.
        let (mut passed, mut pushed_txns) = (Vec::new(), Vec::new());
        loop {
            let mut locks = Vec::new();
            for (spans, listed) in [(&mut spans, &[][..]), (&mut passed, &pushed_txns)] {
                let context = Context { resolved_locks: listed.to_vec(), ..Default::default() };
                let responses = self
                    .send_grouped(call, std::mem::take(spans), |group| RefreshRequest {
                        context: Some(context.clone()),
                        start_ts: start_ts.get(),
                        to: to.get(),
                        spans: group.to_vec(),
                    })
                    .await?;
                for (group, response) in responses {
                    if !response.errors.is_empty() {
                        spans.extend(group);
                    }
                    for error in response.errors {
                        locks.push(key_failure(error).map_err(read_only)?);
                    }
                }
            }
            if locks.is_empty() {
                return Ok(());
            }
            let met = *met_locks_at.get_or_insert(self.runtime.now());
            let waiter = Waiter::Refresher { start_ts, to, gives_way_at: met + DEADLOCK_WAIT };
            spans.append(&mut passed);
            pushed_txns.clear();
            for lock in self.wait_for_locks(call, locks, waiter).await? {
                passed.extend(take_key(&mut spans, &lock.key));
                if !pushed_txns.contains(&lock.lock_version) {
                    pushed_txns.push(lock.lock_version);
                }
            }
        }
    }
}

/// Cuts `key` out of `spans`, and returns a span of that key for each span that contained it.
fn take_key(spans: &mut Vec<ReadSpan>, key: &Bytes) -> Vec<ReadSpan> {
    let next = Bytes::from([&key[..], &[0]].concat());
    let contains = |it: &mut ReadSpan| it.start <= key && (it.end.is_empty() || key < &it.end);
    let mut taken: Vec<_> = spans.extract_if(.., contains).collect();
    for span in &mut taken {
        if span.start < key {
            spans.push(ReadSpan { end: key.clone(), ..span.clone() });
        }
        if span.end != next {
            spans.push(ReadSpan { start: next.clone(), ..span.clone() });
        }
        (span.start, span.end) = (key.clone(), next.clone());
    }
    taken
}

/// Marks a conflict as one on a key that was read but not written.
fn read_only(error: ClientError) -> ClientError {
    match error {
        ClientError::Conflict(mut conflict) => {
            conflict.read_only = true;
            ClientError::Conflict(conflict)
        }
        error => error,
    }
}
