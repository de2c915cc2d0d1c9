//! Follower reads, through batched ReadIndex requests to the leader.
//!
//! ```text
//!  reader --+                                leader: raise max_ts, wait for in-memory locks,
//!  reader --+--> one ReadIndex in flight -->         confirm leadership
//!  reader --+    for each range                        |
//!                 apply the log up to it <--- index ---+
//!                  '--> engine snapshot --> mvcc
//! ```
//!
//! Reads that arrive while a ReadIndex is in flight share the next one. So a follower sends at most one request for
//! each range and round trip, however many reads it serves.
//!
//! The ReadIndex request carries no epoch. If the range was split or merged, the leader returns an index at or after
//! that entry. The follower's snapshot then has the new epoch, and the read's epoch is checked against it.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_multiraft::{RaftError, ReadHandle};
use cribwork_mvcc::KeySpan;
use cribwork_proto::kvrpcpb::{Context, KeyRange as WireRange, ReadIndexRequest};
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{KeyRange, RangeId, ReplicaDescriptor, Runtime, RuntimeExt, Timestamp, key};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::oneshot;

use crate::concurrency::max_ts::Reading;
use crate::parts::RangeOps;
use crate::request::context::Target;
use crate::request::failure::{self, Failure};
use crate::scheduler::Core;
use crate::scheduler::closed_ts::Settled;
use crate::scheduler::paged_scan::after;

/// How long a follower tries to serve a read. Less than the timeout of clients.
const READ_LIMIT: Duration = Duration::from_secs(1);
/// The timeout of one ReadIndex request. A leader that needs longer has lost its quorum or its leadership.
const ANSWER_LIMIT: Duration = Duration::from_millis(500);
/// Pause after a failed ReadIndex request.
const RETRY: Duration = Duration::from_millis(20);
/// Maximum intervals in one ReadIndex request. More are replaced by one interval that covers them all.
const SPANS_MAX: usize = 256;

impl Core {
    /// A linearizable snapshot for a read of `read_set` at `ts` (empty and zero for unversioned data). The leader
    /// serves it directly; a follower serves it after ReadIndex, if the request allows follower reads.
    pub(crate) async fn view(
        &self,
        target: &Target,
        reading: Reading<'_>,
        ts: Timestamp,
    ) -> Result<ReadHandle, Failure> {
        if let Some(handle) = self.recall(target, ts).await {
            return Ok(handle);
        }
        let deadline = self.runtime.now() + READ_LIMIT;
        loop {
            let leader = match target.replica.read().await {
                Err(RaftError::NotLeader { leader: Some(leader), .. }) if target.may_follow => {
                    leader
                }
                Err(RaftError::NotLeader { .. }) if target.may_be_stale => {
                    return Err(self.not_settled(target));
                }
                outcome => return Ok(outcome?),
            };
            let range = target.replica.range_id();
            let outcome = match self.questions.ask(range, leader, reading, ts).await {
                Ok(index) => {
                    let left = deadline.saturating_sub(self.runtime.now());
                    target.replica.read_behind(index, left).await.map_err(Failure::from)
                }
                Err(failure) => Err(failure),
            };
            match outcome {
                Ok(handle) => {
                    self.metrics.follower_reads.inc();
                    return Ok(handle);
                }
                // The client retries a stale read at the leader.
                Err(_) if target.may_be_stale => return Err(self.not_settled(target)),
                Err(failure) if self.runtime.now() >= deadline => return Err(failure),
                // A leadership transfer, split or merge is in progress.
                Err(_) => self.runtime.sleep(RETRY).await,
            }
        }
    }

    /// Serves a follower's ReadIndex request. Returns the index that the follower must apply before it reads.
    pub(crate) async fn read_index(&self, request: ReadIndexRequest) -> Result<u64, Failure> {
        let target = self.target(request.context.as_ref())?;
        target.replica.hurry_followers();
        let ts = match has(Bug::FollowersUnheeded) {
            true => Timestamp::ZERO,
            false => Timestamp(request.start_ts),
        };
        let span = |keys: WireRange| KeySpan::of(&KeyRange::new(keys.start_key, keys.end_key));
        let spans: Vec<KeySpan> = request.ranges.into_iter().map(span).collect();
        self.make_way(target.replica.range_id(), Reading::Spans(&spans), ts).await?;
        target.replica.read().await?;
        // Every write that was acknowledged before the leadership check began is applied here.
        Ok(target.replica.applied_index())
    }
}

/// The reads of one range that share a ReadIndex request.
pub(crate) struct Question {
    pub(crate) leader: ReplicaDescriptor,
    /// The highest read timestamp.
    pub(crate) ts: Timestamp,
    /// Plain keys.
    pub(crate) spans: Vec<KeyRange>,
    pub(crate) readers: Vec<oneshot::Sender<Result<u64, Failure>>>,
}

/// Sends the ReadIndex requests of this store's followers, and keeps their closed timestamps.
pub(crate) struct Questions {
    pub(crate) ranges: Arc<dyn RangeOps>,
    pub(crate) runtime: Arc<dyn Runtime>,
    asked: Counter,
    /// The ranges with a request in flight, and the next batch of each.
    under_way: Mutex<HashMap<RangeId, Option<Question>>>,
    /// The closed timestamps of the ranges that have received stale reads.
    pub(crate) settled: Mutex<HashMap<RangeId, Settled>>,
}

impl Questions {
    pub(crate) fn new(
        ranges: Arc<dyn RangeOps>,
        runtime: Arc<dyn Runtime>,
        asked: Counter,
    ) -> Arc<Self> {
        let (under_way, settled) = Default::default();
        Arc::new(Self { ranges, runtime, asked, under_way, settled })
    }

    /// Returns the index that a replica of `range` must apply to serve a read that begins now.
    async fn ask(
        self: &Arc<Self>,
        range: RangeId,
        leader: ReplicaDescriptor,
        reading: Reading<'_>,
        ts: Timestamp,
    ) -> Result<u64, Failure> {
        let (reader, answer) = oneshot::channel();
        let mut question = Question { leader, ts, spans: spans(reading), readers: vec![reader] };
        let first = match self.under_way.lock().entry(range) {
            Entry::Vacant(none) => {
                none.insert(None);
                Some(question)
            }
            Entry::Occupied(mut next) => {
                if let Some(earlier) = next.get_mut().take() {
                    question.join(earlier);
                }
                next.insert(Some(question));
                None
            }
        };
        if let Some(first) = first {
            self.runtime.spawn(Box::pin(self.clone().work(range, first)));
        }
        let stopped = || failure::read_index_not_ready(range, "the node is stopping".to_owned());
        answer.await.unwrap_or_else(|_| Err(stopped()))
    }

    /// Sends one batch after the other until no read is left.
    async fn work(self: Arc<Self>, range: RangeId, first: Question) {
        let mut next = Some(first);
        while let Some(mut question) = next {
            let readers = std::mem::take(&mut question.readers);
            let answer = self.put(range, question).await;
            for reader in readers {
                // An error means that the reader has left.
                let _ = reader.send(answer.clone());
            }
            let mut under_way = self.under_way.lock();
            next = under_way.get_mut(&range).and_then(Option::take);
            if next.is_none() {
                under_way.remove(&range);
            }
        }
    }

    /// Sends one ReadIndex request.
    pub(crate) async fn put(&self, range: RangeId, question: Question) -> Result<u64, Failure> {
        self.asked.inc();
        let Question { leader, ts, spans, .. } = question;
        let context =
            Context { region_id: range.get(), peer: Some(leader.into()), ..Context::default() };
        let wire = |keys: KeyRange| WireRange { start_key: keys.start, end_key: keys.end };
        let request = ReadIndexRequest {
            context: Some(context),
            start_ts: ts.get(),
            ranges: bounded(spans).into_iter().map(wire).collect(),
        };
        let asking = self.ranges.read_index(leader.store, request);
        let why = match self.runtime.timeout(ANSWER_LIMIT, asking).await {
            Ok(Ok(answer)) => match answer.region_error {
                None => return Ok(answer.read_index),
                Some(error) => error.message,
            },
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("store {} did not respond in time", leader.store),
        };
        Err(failure::read_index_not_ready(range, why))
    }
}

impl Question {
    /// Adds the reads of `earlier` to this batch.
    fn join(&mut self, earlier: Question) {
        // A read at `Timestamp::MAX` neither raises `max_ts` nor waits for locks, so the other timestamp applies.
        self.ts = match (self.ts, earlier.ts) {
            (Timestamp::MAX, ts) | (ts, Timestamp::MAX) => ts,
            (one, other) => one.max(other),
        };
        self.spans.extend(earlier.spans);
        self.readers.extend(earlier.readers);
    }
}

/// `spans`, or the smallest interval that covers them if there are too many.
fn bounded(spans: Vec<KeyRange>) -> Vec<KeyRange> {
    if spans.len() <= SPANS_MAX {
        return spans;
    }
    let start = spans.iter().map(|span| span.start.clone()).min().unwrap_or_default();
    let end = match spans.iter().any(|span| span.end.is_empty()) {
        true => Bytes::new(),
        false => spans.into_iter().map(|span| span.end).max().unwrap_or_default(),
    };
    vec![KeyRange { start, end }]
}

/// The read set as intervals of plain keys.
fn spans(reading: Reading<'_>) -> Vec<KeyRange> {
    let plain = |bound: &Bytes| key::decode(bound).map(Bytes::from).unwrap_or_default();
    let interval = |span: &KeySpan| {
        let KeyRange { start, end } = span.encoded();
        KeyRange { start: plain(start), end: plain(end) }
    };
    match reading {
        Reading::Keys(keys) => {
            keys.iter().map(|key| KeyRange { start: key.clone(), end: after(key) }).collect()
        }
        Reading::Spans(spans) => spans.iter().map(interval).collect(),
    }
}
