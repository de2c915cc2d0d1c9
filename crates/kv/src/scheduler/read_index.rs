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
use cribwork_multiraft::{MultiRaft, RaftError, ReadHandle};
use cribwork_mvcc::KeySpan;
use cribwork_proto::kvrpcpb::{Context, KeyRange as WireRange, ReadIndexRequest};
use cribwork_proto::response::CheckErrors;
use cribwork_types::mutant;
use cribwork_types::{
    ClusterId, KeyRange, RangeId, ReplicaDescriptor, Runtime, RuntimeExt, Timestamp, key,
};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::oneshot;

use crate::concurrency::max_ts::ReadSet;
use crate::parts::RangeOps;
use crate::request::context::Target;
use crate::request::failure::{self, Failure};
use crate::scheduler::Scheduler;
use crate::scheduler::closed_ts::ClosedTs;
use crate::scheduler::paged_scan::after;

/// How long a follower tries to serve a read. Less than the timeout of clients.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of one ReadIndex request. A leader that needs longer has lost its quorum or its leadership.
const READ_INDEX_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause after a failed ReadIndex request.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Maximum intervals in one ReadIndex request. More are replaced by one interval that covers them all.
const SPANS_MAX: usize = 256;

impl Scheduler {
    /// A linearizable snapshot for a read of `read_set` at `ts` (empty and zero for unversioned data). The leader
    /// serves it directly; a follower serves it after ReadIndex, if the request allows follower reads.
    pub(crate) async fn linearizable_snapshot(
        &self,
        target: &Target,
        read_set: ReadSet<'_>,
        ts: Timestamp,
    ) -> Result<ReadHandle, Failure> {
        if let Some(handle) = self.stale_snapshot(target, ts).await {
            return Ok(handle);
        }
        let deadline = self.runtime.now() + self.multi.timeout_for(READ_TIMEOUT, 2);
        loop {
            let leader = match target.replica.read().await {
                Err(RaftError::NotLeader { leader: Some(leader), .. })
                    if target.follower_read && !target.replica.is_withdrawn() =>
                {
                    leader
                }
                Err(RaftError::NotLeader { .. }) if target.stale_read => {
                    return Err(self.stale_read_error(target));
                }
                outcome => return Ok(outcome?),
            };
            let range = target.replica.range_id();
            let outcome = match self.read_indexes.read_index(range, leader, read_set, ts).await {
                Ok(index) => {
                    let left = deadline.saturating_sub(self.runtime.now());
                    target.replica.follower_read(index, left).await.map_err(Failure::from)
                }
                Err(failure) => Err(failure),
            };
            match outcome {
                Ok(handle) => {
                    self.metrics.follower_reads.inc();
                    return Ok(handle);
                }
                // The client retries a stale read at the leader.
                Err(_) if target.stale_read => return Err(self.stale_read_error(target)),
                Err(failure) if self.runtime.now() >= deadline => return Err(failure),
                // A leadership transfer, split or merge is in progress.
                Err(_) => self.runtime.sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Serves a follower's ReadIndex request. Returns the index that the follower must apply before it reads.
    pub(crate) async fn read_index(&self, request: ReadIndexRequest) -> Result<u64, Failure> {
        let target = self.target(request.context.as_ref())?;
        target.replica.flush_followers();
        let ts = match mutant!("followers-unheeded") {
            true => Timestamp::ZERO,
            false => Timestamp(request.start_ts),
        };
        let span = |keys: WireRange| KeySpan::of(&KeyRange::new(keys.start_key, keys.end_key));
        let spans: Vec<KeySpan> = request.ranges.into_iter().map(span).collect();
        self.prepare_read(target.replica.range_id(), ReadSet::Spans(&spans), ts).await?;
        target.replica.read().await?;
        // Every write that was acknowledged before the leadership check began is applied here.
        Ok(target.replica.applied_index())
    }
}

/// The reads of one range that share a ReadIndex request.
pub(crate) struct ReadIndexBatch {
    pub(crate) leader: ReplicaDescriptor,
    /// The highest read timestamp.
    pub(crate) ts: Timestamp,
    /// Plain keys.
    pub(crate) spans: Vec<KeyRange>,
    pub(crate) readers: Vec<oneshot::Sender<Result<u64, Failure>>>,
}

/// Sends the ReadIndex requests of this store's followers, and keeps their closed timestamps.
pub(crate) struct ReadIndexBatcher {
    pub(crate) ranges: Arc<dyn RangeOps>,
    pub(crate) runtime: Arc<dyn Runtime>,
    multi: MultiRaft,
    cluster: ClusterId,
    requests_sent: Counter,
    /// The ranges with a request in flight, and the next batch of each.
    in_flight: Mutex<HashMap<RangeId, Option<ReadIndexBatch>>>,
    /// The closed timestamps of the ranges that have received stale reads.
    pub(crate) closed: Mutex<HashMap<RangeId, ClosedTs>>,
}

impl ReadIndexBatcher {
    pub(crate) fn new(
        ranges: Arc<dyn RangeOps>,
        runtime: Arc<dyn Runtime>,
        multi: MultiRaft,
        cluster: ClusterId,
        requests_sent: Counter,
    ) -> Arc<Self> {
        let (in_flight, closed) = Default::default();
        Arc::new(Self { ranges, runtime, multi, cluster, requests_sent, in_flight, closed })
    }

    /// Returns the index that a replica of `range` must apply to serve a read that begins now.
    async fn read_index(
        self: &Arc<Self>,
        range: RangeId,
        leader: ReplicaDescriptor,
        read_set: ReadSet<'_>,
        ts: Timestamp,
    ) -> Result<u64, Failure> {
        let (reader, result) = oneshot::channel();
        let mut batch =
            ReadIndexBatch { leader, ts, spans: spans(read_set), readers: vec![reader] };
        let first = match self.in_flight.lock().entry(range) {
            Entry::Vacant(none) => {
                none.insert(None);
                Some(batch)
            }
            Entry::Occupied(mut next) => {
                if let Some(earlier) = next.get_mut().take() {
                    batch.join(earlier);
                }
                next.insert(Some(batch));
                None
            }
        };
        if let Some(first) = first {
            self.runtime.spawn(Box::pin(self.clone().run(range, first)));
        }
        let stopped = || failure::read_index_not_ready(range, "the node is stopping".to_owned());
        result.await.unwrap_or_else(|_| Err(stopped()))
    }

    /// Sends one batch after the other until no read is left.
    async fn run(self: Arc<Self>, range: RangeId, first: ReadIndexBatch) {
        let mut next = Some(first);
        while let Some(mut batch) = next {
            let readers = std::mem::take(&mut batch.readers);
            let response = self.send(range, batch).await;
            for reader in readers {
                // An error means that the reader has left.
                let _ = reader.send(response.clone());
            }
            let mut in_flight = self.in_flight.lock();
            next = in_flight.get_mut(&range).and_then(Option::take);
            if next.is_none() {
                in_flight.remove(&range);
            }
        }
    }

    /// Sends one ReadIndex request.
    pub(crate) async fn send(&self, range: RangeId, batch: ReadIndexBatch) -> Result<u64, Failure> {
        self.requests_sent.inc();
        let ReadIndexBatch { leader, ts, spans, .. } = batch;
        let context = Context {
            region_id: range.get(),
            peer: Some(leader.into()),
            cluster_id: self.cluster.get(),
            ..Context::default()
        };
        let wire = |keys: KeyRange| WireRange { start_key: keys.start, end_key: keys.end };
        let request = ReadIndexRequest {
            context: Some(context),
            start_ts: ts.get(),
            ranges: bounded(spans).into_iter().map(wire).collect(),
        };
        #[expect(clippy::disallowed_methods, reason = "the response is checked below")]
        let call = self.ranges.read_index(leader.store, request);
        let limit = self.multi.timeout_for(READ_INDEX_TIMEOUT, 1);
        let why = match self.runtime.timeout(limit, call).await {
            Ok(Ok(response)) => match response.check_errors() {
                Ok(response) => return Ok(response.read_index),
                Err(error) => error.to_string(),
            },
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("store {} did not respond in time", leader.store),
        };
        Err(failure::read_index_not_ready(range, why))
    }
}

impl ReadIndexBatch {
    /// Adds the reads of `earlier` to this batch.
    fn join(&mut self, earlier: ReadIndexBatch) {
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
fn spans(read_set: ReadSet<'_>) -> Vec<KeyRange> {
    let interval = |span: &KeySpan| {
        let KeyRange { start, end } = span.encoded();
        KeyRange { start: key::user_bound(start), end: key::user_bound(end) }
    };
    match read_set {
        ReadSet::Keys(keys) => {
            keys.iter().map(|key| KeyRange { start: key.clone(), end: after(key) }).collect()
        }
        ReadSet::Spans(spans) => spans.iter().map(interval).collect(),
    }
}
