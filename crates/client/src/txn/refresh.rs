//! Read refresh: checks that a transaction's reads would return the same result at its commit timestamp.
//!
//! If every leader confirms this at one timestamp, all reads and writes of the transaction take effect at that
//! timestamp. CockroachDB uses read refresh to move a transaction to a later timestamp; here it makes transactions
//! serializable.

use bytes::Bytes;
use cribwork_proto::cribwork::txn::{ReadSpan, RefreshRequest};
use cribwork_proto::kvrpcpb::{
    self, BatchGetRequest, BatchGetResponse, Context, KeyError, ReadCheck,
};
use cribwork_proto::read_check::{Checked, ONE_ROUND_SPANS_MAX, RemoteCheck};
use cribwork_types::{KeyRange, Timestamp, key, mutant};

use super::prewrite::DEADLOCK_WAIT;
use super::resolve::{Waiter, key_failure};
use crate::ClientError;
use crate::routing::call::Call;
use crate::routing::core::Core;
use crate::routing::request::Effect;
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

pub(super) fn wire_span(span: &ReadSpan) -> kvrpcpb::KeyRange {
    kvrpcpb::KeyRange { start_key: span.start.clone(), end_key: span.end.clone() }
}

/// What a prewrite with all keys carries, so that its leader can commit it in one round. `None` if there are no reads, or
/// too many.
pub(super) fn for_one_round(reads: &[ReadSpan]) -> Option<Box<kvrpcpb::Reads>> {
    let read_ts = reads.iter().map(|read| read.from).min()?;
    let spans = || reads.iter().map(wire_span).collect();
    (reads.len() <= ONE_ROUND_SPANS_MAX)
        .then(|| Box::new(kvrpcpb::Reads { read_ts, spans: spans() }))
}

/// The request that checks the `reads` of one range at `to`.
pub(super) fn check_request(
    start_ts: Timestamp,
    reads: &[ReadSpan],
    to: Timestamp,
    at_once: bool,
) -> BatchGetRequest {
    let read_ts = reads.iter().map(|read| read.from).min().unwrap_or_default();
    let mut check = ReadCheck { start_ts: start_ts.get(), read_ts, at_once, ..Default::default() };
    for read in reads {
        match read.end.strip_suffix(&[0]) == Some(&read.start) {
            true => check.keys.push(read.start.clone()),
            false => check.spans.push(wire_span(read)),
        }
    }
    BatchGetRequest { check: Some(Box::new(check)), version: to.get(), ..Default::default() }
}

/// The conflict or the locks that a check has found. `None` if the store does not know the request.
fn check_errors(response: BatchGetResponse) -> Option<Vec<KeyError>> {
    let has_run =
        response.is_checked || response.error.is_some() || mutant!("unknown-check-passes");
    let locks = response.pairs.into_iter().filter_map(|pair| pair.error);
    has_run.then(|| response.error.into_iter().chain(locks).map(|error| *error).collect())
}

impl Core {
    /// Checks the reads of a transaction whose writes a leader is about to propose. The caller limits the time.
    pub(crate) async fn check_at_once(&self, check: RemoteCheck) -> Checked {
        let RemoteCheck { start_ts, read_ts, commit_ts, .. } = check;
        let read = |KeyRange { start, end }| ReadSpan { start, end, from: read_ts.get() };
        let reads = check.spans.into_iter().map(read).collect();
        let mut call = self.call("check", Effect::Read);
        let request = |group: &[ReadSpan]| check_request(start_ts, group, commit_ts, true);
        let Ok(responses) = self.send_grouped(&mut call, reads, request).await else {
            return Checked::Declined;
        };
        let mut checked = Checked::Unchanged;
        for (_, response) in responses {
            match check_errors(response).map(|errors| errors.into_iter().next()) {
                Some(None) => {}
                Some(Some(KeyError { conflict: Some(conflict), .. })) => {
                    return Checked::Changed(Box::new(conflict));
                }
                Some(Some(_)) | None => checked = Checked::Declined,
            }
        }
        checked
    }

    /// Checks `reads` once, past the locks of the `passed` transactions. Returns them by range, each with its errors.
    async fn check_once(
        &self,
        call: &mut Call,
        start_ts: Timestamp,
        reads: Vec<ReadSpan>,
        to: Timestamp,
        passed: &[u64],
    ) -> Result<Vec<(Vec<ReadSpan>, Vec<KeyError>)>, ClientError> {
        let context = || Some(Context { resolved_locks: passed.to_vec(), ..Default::default() });
        let batched = |group: &[ReadSpan]| BatchGetRequest {
            context: context(),
            ..check_request(start_ts, group, to, false)
        };
        let mut checked = Vec::new();
        let mut at_older_stores = Vec::new();
        for (group, response) in self.send_grouped(call, reads, batched).await? {
            match check_errors(response) {
                Some(errors) => checked.push((group, errors)),
                None => at_older_stores.extend(group),
            }
        }
        let unary = |group: &[ReadSpan]| RefreshRequest {
            context: context(),
            start_ts: start_ts.get(),
            to: to.get(),
            spans: group.to_vec(),
        };
        let responses = Box::pin(self.send_grouped(call, at_older_stores, unary)).await?;
        checked.extend(responses.into_iter().map(|(group, response)| (group, response.errors)));
        Ok(checked)
    }

    /// Fails with [`ClientError::Conflict`] if any of `reads`, made by transaction `start_ts`, would return something
    /// else at `to`. Success is final: no transaction can commit in these spans at or below `to` afterwards.
    pub(super) async fn refresh(
        &self,
        call: &mut Call,
        start_ts: Timestamp,
        reads: &[ReadSpan],
        to: Timestamp,
    ) -> Result<(), ClientError> {
        let mut spans = reads.to_vec();
        let mut met_locks_at = None;
        // The keys whose lock holders have been pushed above `to`, and the start timestamps of those. A store ignores
        // every lock with a listed timestamp, also another user's, so no other key is sent with the list.
        let mut passed = Vec::new();
        let mut pushed_txns = Vec::new();
        loop {
            let mut locks = Vec::new();
            for (spans, listed) in [(&mut spans, &[][..]), (&mut passed, &pushed_txns)] {
                let unchecked = std::mem::take(spans);
                for (group, errors) in
                    self.check_once(call, start_ts, unchecked, to, listed).await?
                {
                    if !errors.is_empty() {
                        spans.extend(group);
                    }
                    for error in errors {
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
pub(super) fn read_only(error: ClientError) -> ClientError {
    match error {
        ClientError::Conflict(mut conflict) => {
            conflict.read_only = true;
            ClientError::Conflict(conflict)
        }
        error => error,
    }
}
