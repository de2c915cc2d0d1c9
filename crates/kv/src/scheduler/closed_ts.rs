//! Closed timestamps, at or below which a follower serves stale reads without contacting the leader.
//!
//! A ReadIndex result never expires: every commit at or below its timestamp has its records or its locks in the log up
//! to its index. So a follower sends one ReadIndex for a new timestamp and all keys, and can then serve every older
//! snapshot by itself, even after the leader has failed. It repeats this a few times a second while stale reads arrive.
//! A range without stale reads costs nothing.
//!
//! This is not TiKV's resolved timestamp, below which no transaction is open. Open transactions do not hold a closed
//! timestamp back: a reader finds their locks, as it would at the leader.

use std::sync::Arc;
use std::time::Duration;

use cribwork_multiraft::{ReadHandle, Replica};
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{KeyRange, RangeId, ReplicaDescriptor, Timestamp};

use crate::request::context::Target;
use crate::request::failure::{self, Failure};
use crate::scheduler::Core;
use crate::scheduler::read_index::{Question, Questions};

/// The age at which a stale read triggers a refresh of the closed timestamp.
const NEWS_AFTER: Duration = Duration::from_millis(250);
/// How long after its last stale read a range counts towards `GetStoreSafeTS`.
const IN_USE_FOR: Duration = Duration::from_secs(5);

/// A closed timestamp: all commits at or below `ts` have their records or their locks in the log up to `index`.
#[derive(Clone, Copy, Default)]
pub(crate) struct Settled {
    ts: Timestamp,
    index: u64,
    /// When the last refresh began.
    asked: Duration,
    asking: bool,
    /// When the last stale read arrived.
    read: Duration,
}

impl Core {
    /// A snapshot for a stale read at `ts`, if `ts` is closed and this replica has applied the matching index.
    pub(crate) async fn recall(&self, target: &Target, ts: Timestamp) -> Option<ReadHandle> {
        // Unversioned data has no closed timestamp.
        let has_versions = ts != Timestamp::ZERO;
        if !target.may_be_stale || !has_versions || target.replica.leads() {
            return None;
        }
        let settled = self.questions.settled(&target.replica);
        if ts > settled.ts {
            return None;
        }
        let handle = target.replica.read_behind(settled.index, Duration::ZERO).await.ok()?;
        self.metrics.follower_reads.inc();
        Some(handle)
    }

    /// The error for a stale read that this replica cannot serve.
    pub(crate) fn not_settled(&self, target: &Target) -> Failure {
        let (range, replica) = (target.replica.range_id(), target.replica.replica_id());
        failure::data_is_not_ready(range, replica, self.questions.settled_ts(range))
    }

    /// The highest timestamp at which this store can serve stale reads within `bounds` by itself.
    ///
    /// Followed ranges without recent stale reads do not count: their first read needs a ReadIndex however old its
    /// timestamp is. If no range counts, the result is a new timestamp, or zero if none can be allocated.
    pub(crate) async fn safe_ts(&self, bounds: &KeyRange) -> Timestamp {
        let follows = |range: RangeId| {
            let replica = self.multi.replica(range).filter(|it| !it.leads());
            replica.is_some_and(|it| it.descriptor().span.overlaps(bounds))
        };
        let in_use = self.questions.in_use().into_iter();
        match in_use.filter(|(range, _)| follows(*range)).map(|(_, ts)| ts).min() {
            Some(settled) => settled,
            None => self.ranges.tso(1).await.unwrap_or_default(),
        }
    }
}

impl Questions {
    fn settled_ts(&self, range: RangeId) -> Timestamp {
        self.settled.lock().get(&range).map_or(Timestamp::ZERO, |settled| settled.ts)
    }

    /// The closed timestamp of each range with a recent stale read.
    fn in_use(&self) -> Vec<(RangeId, Timestamp)> {
        let (now, all) = (self.runtime.now(), self.settled.lock());
        let in_use = all.iter().filter(|(_, settled)| {
            settled.ts != Timestamp::ZERO && now.saturating_sub(settled.read) < IN_USE_FOR
        });
        in_use.map(|(range, settled)| (*range, settled.ts)).collect()
    }

    /// The closed timestamp of a replica's range. Starts a refresh in the background if it is old.
    fn settled(self: &Arc<Self>, replica: &Replica) -> Settled {
        let (range, now) = (replica.range_id(), self.runtime.now());
        let mut all = self.settled.lock();
        let settled = all.entry(range).or_default();
        settled.read = now;
        let is_old = now.saturating_sub(settled.asked) >= NEWS_AFTER;
        if is_old
            && !settled.asking
            && let Some(leader) = replica.leader().leader
        {
            (settled.asking, settled.asked) = (true, now);
            self.runtime.spawn(Box::pin(self.clone().settle(range, leader)));
        }
        *settled
    }

    async fn settle(self: Arc<Self>, range: RangeId, leader: ReplicaDescriptor) {
        let news = self.newest(range, leader).await;
        let mut all = self.settled.lock();
        let settled = all.entry(range).or_default();
        settled.asking = false;
        if let Some((ts, index)) = news
            && ts > settled.ts
        {
            (settled.ts, settled.index) = (ts, index);
        }
    }

    async fn newest(&self, range: RangeId, leader: ReplicaDescriptor) -> Option<(Timestamp, u64)> {
        // Allocated before the ReadIndex, so that every commit after the leader's response is above it.
        let ts = self.ranges.tso(1).await.ok()?;
        if has(Bug::SettledTooSoon) {
            return Some((ts, 0));
        }
        let question = Question { leader, ts, spans: vec![KeyRange::all()], readers: Vec::new() };
        Some((ts, self.put(range, question).await.ok()?))
    }
}
