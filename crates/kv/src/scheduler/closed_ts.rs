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
use cribwork_types::mutant;
use cribwork_types::{KeyRange, RangeId, ReplicaDescriptor, Timestamp};

use crate::request::context::Target;
use crate::request::failure::{self, Failure};
use crate::scheduler::Scheduler;
use crate::scheduler::read_index::{ReadIndexBatch, ReadIndexBatcher};

/// The age at which a stale read triggers a refresh of the closed timestamp.
const REFRESH_AFTER: Duration = Duration::from_millis(250);
/// How long after its last stale read a range counts towards `GetStoreSafeTS`.
const IN_USE_FOR: Duration = Duration::from_secs(5);

/// A closed timestamp: all commits at or below `ts` have their records or their locks in the log up to `index`.
#[derive(Clone, Copy, Default)]
pub(crate) struct ClosedTs {
    ts: Timestamp,
    index: u64,
    /// When the last refresh began.
    refreshed_at: Duration,
    refreshing: bool,
    /// When the last stale read arrived.
    read_at: Duration,
}

impl Scheduler {
    /// A snapshot for a stale read at `ts`, if `ts` is closed and this replica has applied the matching index.
    pub(crate) async fn stale_snapshot(
        &self,
        target: &Target,
        ts: Timestamp,
    ) -> Option<ReadHandle> {
        // Unversioned data has no closed timestamp.
        let has_versions = ts != Timestamp::ZERO;
        if !target.stale_read || !has_versions || target.replica.leads() {
            return None;
        }
        let closed = self.read_indexes.closed(&target.replica);
        if ts > closed.ts {
            return None;
        }
        let handle = target.replica.follower_read(closed.index, Duration::ZERO).await.ok()?;
        self.metrics.follower_reads.inc();
        Some(handle)
    }

    /// The error for a stale read that this replica cannot serve.
    pub(crate) fn stale_read_error(&self, target: &Target) -> Failure {
        let (range, replica) = (target.replica.range_id(), target.replica.replica_id());
        failure::data_is_not_ready(range, replica, self.read_indexes.closed_ts(range))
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
        let in_use = self.read_indexes.in_use().into_iter();
        match in_use.filter(|(range, _)| follows(*range)).map(|(_, ts)| ts).min() {
            Some(closed) => closed,
            None => self.ranges.tso(1).await.unwrap_or_default(),
        }
    }
}

impl ReadIndexBatcher {
    fn closed_ts(&self, range: RangeId) -> Timestamp {
        self.closed.lock().get(&range).map_or(Timestamp::ZERO, |closed| closed.ts)
    }

    /// The closed timestamp of each range with a recent stale read.
    fn in_use(&self) -> Vec<(RangeId, Timestamp)> {
        let (now, all) = (self.runtime.now(), self.closed.lock());
        let in_use = all.iter().filter(|(_, closed)| {
            closed.ts != Timestamp::ZERO && now.saturating_sub(closed.read_at) < IN_USE_FOR
        });
        in_use.map(|(range, closed)| (*range, closed.ts)).collect()
    }

    /// The closed timestamp of a replica's range. Starts a refresh in the background if it is old.
    fn closed(self: &Arc<Self>, replica: &Replica) -> ClosedTs {
        let (range, now) = (replica.range_id(), self.runtime.now());
        let mut all = self.closed.lock();
        let closed = all.entry(range).or_default();
        closed.read_at = now;
        let is_old = now.saturating_sub(closed.refreshed_at) >= REFRESH_AFTER;
        if is_old
            && !closed.refreshing
            && let Some(leader) = replica.leader().leader
        {
            (closed.refreshing, closed.refreshed_at) = (true, now);
            self.runtime.spawn(Box::pin(self.clone().refresh(range, leader)));
        }
        *closed
    }

    async fn refresh(self: Arc<Self>, range: RangeId, leader: ReplicaDescriptor) {
        let fetched = self.fetch(range, leader).await;
        let mut all = self.closed.lock();
        let closed = all.entry(range).or_default();
        closed.refreshing = false;
        if let Some((ts, index)) = fetched
            && ts > closed.ts
        {
            (closed.ts, closed.index) = (ts, index);
        }
    }

    async fn fetch(&self, range: RangeId, leader: ReplicaDescriptor) -> Option<(Timestamp, u64)> {
        // Allocated before the ReadIndex, so that every commit after the leader's response is above it.
        let ts = self.ranges.tso(1).await.ok()?;
        if mutant!("settled-too-soon") {
            return Some((ts, 0));
        }
        let batch =
            ReadIndexBatch { leader, ts, spans: vec![KeyRange::all()], readers: Vec::new() };
        Some((ts, self.send(range, batch).await.ok()?))
    }
}
