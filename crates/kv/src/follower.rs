//! Reads at replicas that do not lead.
//!
//! ```text
//!  reader --+                               leader: keep commits above the newest snapshot,
//!  reader --+--> one question at a time -->         wait for those below it, prove leadership
//!  reader --+    for each range                       |
//!                 apply the log up to there <-- index-+
//!                  '--> engine snapshot --> mvcc
//! ```
//!
//! Readers that come while a question is under way ask the next one together. So a follower asks about each range no
//! more often than its leader answers, however much is read.
//!
//! The question names no epoch. A leader whose range was split or merged names an entry behind that, so the
//! follower's view shows it, and the request's epoch is compared with that.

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

use crate::context::Target;
use crate::core::Core;
use crate::failure::{self, Failure};
use crate::max_ts::Reading;
use crate::parts::RangeOps;
use crate::settled::Settled;
use crate::walk::after;

/// How long a follower tries to serve a read: less than clients wait for an answer.
const READ_LIMIT: Duration = Duration::from_secs(1);
/// How long one question may take. A leader that needs longer has no majority, or is none.
const ANSWER_LIMIT: Duration = Duration::from_millis(500);
/// Pause before the next question after one that failed.
const RETRY: Duration = Duration::from_millis(20);
/// Intervals that one question names; of more, one is named that holds them all.
const SPANS_MAX: usize = 256;

impl Core {
    /// A linearizable view of what `reading` names, for a read at `ts` (nothing, and zero, for what has no
    /// versions): by the replica's own lead or, if the request allows that, behind its leader.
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
                // Its client goes to the leader.
                Err(_) if target.may_be_stale => return Err(self.not_settled(target)),
                Err(failure) if self.runtime.now() >= deadline => return Err(failure),
                // Leadership moves, or the range is taking another shape.
                Err(_) => self.runtime.sleep(RETRY).await,
            }
        }
    }

    /// Answers a follower: up to which entry it has to have applied the range that this replica leads.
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
        // All that had been answered for when the proof began is applied here.
        Ok(target.replica.applied_index())
    }
}

/// What readers of one range want to know.
pub(crate) struct Question {
    pub(crate) leader: ReplicaDescriptor,
    /// The newest snapshot that is read.
    pub(crate) ts: Timestamp,
    /// Plain keys.
    pub(crate) spans: Vec<KeyRange>,
    pub(crate) readers: Vec<oneshot::Sender<Result<u64, Failure>>>,
}

/// The questions of this store's followers to their leaders.
pub(crate) struct Questions {
    pub(crate) ranges: Arc<dyn RangeOps>,
    pub(crate) runtime: Arc<dyn Runtime>,
    asked: Counter,
    /// Ranges with a question under way, and what is asked next.
    under_way: Mutex<HashMap<RangeId, Option<Question>>>,
    /// Of ranges that stale reads were for: what nobody has to ask for any more.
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

    /// Up to which entry a replica of `range` has to have applied its log to serve a read that begins now.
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

    /// Puts one question after the other until nobody has any.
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

    /// Puts one question.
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
            Err(_) => format!("store {} does not answer", leader.store),
        };
        Err(failure::read_index_not_ready(range, why))
    }
}

impl Question {
    /// Asks for what `earlier` wants to know, too.
    fn join(&mut self, earlier: Question) {
        // The newest of all moves no commit, and none hides from it: what the others need counts.
        self.ts = match (self.ts, earlier.ts) {
            (Timestamp::MAX, ts) | (ts, Timestamp::MAX) => ts,
            (one, other) => one.max(other),
        };
        self.spans.extend(earlier.spans);
        self.readers.extend(earlier.readers);
    }
}

/// `spans`, or the smallest interval that holds all of them if they are too many.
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

/// What is read, as intervals of plain keys.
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
