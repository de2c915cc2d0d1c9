//! Stale reads: snapshots that a follower serves without asking anybody.
//!
//! What a leader answers to a follower holds for ever: each commit at or below that timestamp lies in the log up to
//! that entry, or has its locks there. So a follower that has asked once, for a new timestamp and all keys, serves
//! every older snapshot by itself, also once its leader is dead. It asks again as long as such reads come, a
//! few times a second. A range that nobody reads so costs nothing.
//!
//! In TiKV, leaders tell their followers a timestamp below which no transaction is open. Here open ones hold nothing
//! back: a reader meets their locks, as it does at the leader.

use std::sync::Arc;
use std::time::Duration;

use cribwork_multiraft::{ReadHandle, Replica};
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{KeyRange, RangeId, ReplicaDescriptor, Timestamp};

use crate::context::Target;
use crate::core::Core;
use crate::failure::{self, Failure};
use crate::follower::{Question, Questions};

/// How old an answer gets before a stale read has a new one fetched.
const NEWS_AFTER: Duration = Duration::from_millis(250);
/// How long after its last stale read a range counts where clients ask which snapshots to read.
const IN_USE_FOR: Duration = Duration::from_secs(5);

/// All commits at or below `ts` are in the log up to `index`, or have their locks there.
#[derive(Clone, Copy, Default)]
pub(crate) struct Settled {
    ts: Timestamp,
    index: u64,
    /// When this store last began to ask.
    asked: Duration,
    asking: bool,
    /// When the last stale read came.
    read: Duration,
}

impl Core {
    /// A view for a stale read at `ts`, if all that it needs is known to be here.
    pub(crate) async fn recall(&self, target: &Target, ts: Timestamp) -> Option<ReadHandle> {
        // What has no versions is never settled.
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

    /// Why a stale read is not served.
    pub(crate) fn not_settled(&self, target: &Target) -> Failure {
        let (range, replica) = (target.replica.range_id(), target.replica.replica_id());
        failure::data_is_not_ready(range, replica, self.questions.settled_ts(range))
    }

    /// Up to where stale reads of ranges within `bounds` need nobody but this store. Ranges that it follows and that
    /// nobody reads so do not count: the first read asks, however old its snapshot is. If no others are left, it is a
    /// new timestamp; zero if there is none to be had.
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

    /// What is settled of each range that stale reads were for a moment ago.
    fn in_use(&self) -> Vec<(RangeId, Timestamp)> {
        let (now, all) = (self.runtime.now(), self.settled.lock());
        let in_use = all.iter().filter(|(_, settled)| {
            settled.ts != Timestamp::ZERO && now.saturating_sub(settled.read) < IN_USE_FOR
        });
        in_use.map(|(range, settled)| (*range, settled.ts)).collect()
    }

    /// What is settled of a replica's range. If that was asked for long ago, it is asked for again, beside.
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
        // First: it has been handed out when the leader answers, and all that commits later is above it.
        let ts = self.ranges.tso(1).await.ok()?;
        if has(Bug::SettledTooSoon) {
            return Some((ts, 0));
        }
        let question = Question { leader, ts, spans: vec![KeyRange::all()], readers: Vec::new() };
        Some((ts, self.put(range, question).await.ok()?))
    }
}
