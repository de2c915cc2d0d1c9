//! Cold replicas: one that has nothing to do holds no Raft instance, and costs a descriptor.
//!
//! A cold *follower* remembers whom it follows, in which life of that store, and until when it has
//! promised not to vote. A cold *leader* still leads: it has applied its whole log, its members have all
//! of it, and while it sleeps nobody can have been elected without the vote of a majority that then
//! refuses what this leader sends next. So it keeps its term and what it knows of it, and is built in the
//! same term when it is needed. That is safe only within one life of the process, with the log that it
//! was closed with: whoever starts from a disk of which it does not know how the life before ended begins
//! as a follower (docs/decisions/0011).
//!
//! Going cold must lose nothing. Messages wait from the moment of the decision; an instance that
//! anybody still holds stays.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{RangeId, ReplicaRole};

use crate::error::RaftError;
use crate::format::log_id::{Position, VoteRecord};
use crate::replica::leadership::LeaderSeen;
use crate::replica::{LiveInstance, Replica};
use crate::store::MultiRaft;

/// After how long without anything to do a replica goes cold, unless another time is set.
pub const COLD_AFTER: Duration = Duration::from_secs(30);

/// A replica goes cold no earlier than this many leases after its last message: every promise that it
/// gave with it has ended.
const LEASES_MIN: u32 = 2;

/// What an instance must find unchanged to resume.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Standing {
    vote: VoteRecord,
    last: Position,
    leads: bool,
}

/// What the replicas of a node may do when they are idle.
pub(crate) struct ColdPolicy {
    /// Milliseconds; 0 for never.
    after_ms: AtomicU64,
}

impl Default for ColdPolicy {
    fn default() -> Self {
        Self { after_ms: AtomicU64::new(COLD_AFTER.as_millis() as u64) }
    }
}

impl ColdPolicy {
    /// How long a replica has to be idle; none if it stays live.
    fn after(&self, replica: &Replica) -> Option<Duration> {
        let shared = replica.shared();
        let least = shared.options.lease * LEASES_MIN;
        if at_work(Quirk::EagerCold) {
            return Some(least);
        }
        let after = Duration::from_millis(self.after_ms.load(Ordering::Relaxed));
        let after = if replica.is_unwritten() { after.min(least) } else { after };
        let live = usize::try_from(shared.metrics.live_replicas.get()).unwrap_or(0);
        idle_for(after, least, live > shared.options.live_idle_max)
    }
}

/// Where there are too many instances, idle ones close as early as they may, whatever is set.
fn idle_for(after: Duration, least: Duration, crowded: bool) -> Option<Duration> {
    match (crowded, after.is_zero()) {
        (true, _) => Some(least),
        (false, true) => None,
        (false, false) => Some(after.max(least)),
    }
}

impl MultiRaft {
    /// From now on replicas that were written to go cold when they have been idle for this long (two leases at least); zero
    /// for never, unless there are more instances than [`crate::MultiRaftOptions::live_idle_max`].
    pub fn set_cold_after(&self, after: Duration) {
        self.shared.cold.after_ms.store(after.as_millis() as u64, Ordering::Relaxed);
    }
}

impl Replica {
    /// Closes the instance if there is nothing for it to do, in a task of its own.
    pub(crate) fn rest(self: &Arc<Self>, live: &LiveInstance) {
        let Some(after) = self.shared().cold.after(self) else { return };
        if !self.is_idle(after) || self.standing(live).is_none() {
            return;
        }
        let replica = self.clone();
        self.shared().runtime.spawn(Box::pin(async move {
            if let Err(error) = replica.go_cold(after).await {
                error.log(replica.range_id(), "cannot put the replica to rest");
            }
        }));
    }

    /// True if no command was applied since the instance was built. Most likely it was needed to get a lease, which
    /// holds on without it. Garbage collection asks every range for one, and would fill a node with instances.
    pub(crate) fn is_unwritten(&self) -> bool {
        self.written_bytes() == self.written_before.load(Ordering::Relaxed)
    }

    /// True if nothing was asked of the replica for so long, by a client or by another member. Reads under the support
    /// of its members do not count: they need no instance, and garbage collection makes one every minute.
    fn is_idle(&self, after: Duration) -> bool {
        let term = self.serving_term.load(Ordering::Acquire);
        let is_read = self.within(&self.last_read_ms, after) && !self.is_supported(term);
        let times =
            [&self.last_write_ms, &self.last_wait_ms, &self.last_message_ms, &self.live_since_ms];
        let last = times.map(|at| at.load(Ordering::Relaxed)).into_iter().max().unwrap_or(0);
        !is_read && self.now_ms().saturating_sub(last) > after.as_millis() as u64
            || has(Bug::ColdMidWork)
    }

    /// What the replica stands for, if it is settled: nothing under way, nothing left to apply, and its
    /// leader, itself or another one, known and alive.
    fn standing(&self, live: &LiveInstance) -> Option<Standing> {
        let (vote, (_, last)) = (live.log.vote()?, live.log.bounds());
        let (seen, last) = (*self.seen.lock(), last?);
        let leads = seen.leader == Some(self.replica_id());
        let standing = Standing { vote, last, leads };
        if has(Bug::ColdMidWork) && leads {
            return Some(standing);
        }
        let is_led = match leads {
            true => {
                let (term, candidate) = (seen.term, self.replica_id());
                let has_all = |id| id == candidate || live.raft.matched(id) == Some(last.index);
                vote == VoteRecord { term, candidate, committed: true }
                    && self.serving_term.load(Ordering::Acquire) == term
                    && self.descriptor().replicas.iter().all(|it| has_all(it.id))
            }
            // A leader that was elected cold has sent nothing by which its vote would be stored here.
            false => vote.term <= seen.term && seen.heard && self.has_live_leader(),
        };
        let at_rest = is_led
            && self.is_quiet()
            && last.index == self.applied_index()
            && live.raft.fatal().is_none();
        at_rest.then_some(standing)
    }

    /// True if nothing is under way that needs an instance.
    pub(crate) fn is_quiet(&self) -> bool {
        self.is_initialised()
            && self.range_id() != RangeId::PLACEMENT
            && !self.removing.load(Ordering::Acquire)
            && self.handing_over_to.load(Ordering::Acquire) == 0
            && self.fences.load(Ordering::Acquire) == 0
            && !self.is_merging()
            && self.sending.load(Ordering::Acquire) == 0
            && !self.shared().is_installing(self.range_id())
            && self.changing.try_lock().is_ok()
            && self.fates.is_empty()
            && self.batcher.is_empty()
            && self.descriptor().replicas.iter().all(|it| it.role == ReplicaRole::Voter)
    }

    /// Leads in `term` without having been live in it: elected by the seeds of a new range, or while it was cold.
    /// Nobody may build an instance meanwhile. False if a later term is known already.
    pub(crate) fn lead_from_cold(&self, term: u64) -> bool {
        let mut seen = self.seen.lock();
        if seen.term > term {
            return false;
        }
        *seen = LeaderSeen { leader: Some(self.replica_id()), term, ..LeaderSeen::default() };
        self.resumes.store(true, Ordering::Release);
        self.serving_term.store(term, Ordering::Release);
        true
    }

    /// Closes the instance unless something comes up meanwhile.
    async fn go_cold(self: &Arc<Self>, after: Duration) -> Result<(), RaftError> {
        let Ok(no_builder) = self.building.try_lock() else { return Ok(()) };
        if !self.hold_messages(after) {
            return Ok(());
        }
        let closed = match self.take_instance() {
            Some((live, standing)) => self.close_at(live, standing).await,
            None => Ok(()),
        };
        self.settle_memory();
        drop(no_builder);
        self.changed.notify_waiters();
        self.release_messages();
        closed
    }

    /// Keeps none of the small tables that were made among what the instance had: the allocator gives back whole pages
    /// only, and one small thing that stays behind keeps a page.
    fn settle_memory(&self) {
        self.fates.shrink();
        self.batcher.shrink();
        self.acks.shrink();
    }

    /// From here on messages wait, if none has come lately.
    fn hold_messages(&self, after: Duration) -> bool {
        let mut waking = self.waking.lock();
        if waking.is_some() || !self.is_idle(after) {
            return false;
        }
        *waking = Some(VecDeque::new());
        true
    }

    /// Lets messages through again: nothing has come, or whatever came wakes the replica.
    fn release_messages(self: &Arc<Self>) {
        let mut waking = self.waking.lock();
        if waking.as_ref().is_none_or(VecDeque::is_empty) {
            *waking = None;
            return;
        }
        drop(waking);
        self.build_and_deliver();
    }

    /// Takes the instance away from whoever comes next. Nothing is taken if somebody who came earlier
    /// holds it still, or if the replica is not settled.
    fn take_instance(&self) -> Option<(Arc<LiveInstance>, Standing)> {
        let live = self.instance.swap(None)?;
        let alone = Arc::strong_count(&live) == 1 || has(Bug::ColdMidWork);
        match self.standing(&live).filter(|_| alone) {
            Some(standing) => Some((live, standing)),
            None => {
                self.instance.store(Some(live));
                None
            }
        }
    }

    async fn close_at(
        self: &Arc<Self>,
        live: Arc<LiveInstance>,
        standing: Standing,
    ) -> Result<(), RaftError> {
        if let Err(error) = self.finish_instance(&live).await {
            self.forget_own_leadership();
            return Err(error);
        }
        self.shared().metrics.gone_cold.inc();
        let (vote, (_, last)) = (live.log.vote(), live.log.bounds());
        let unchanged = vote == Some(standing.vote) && last == Some(standing.last);
        match unchanged || has(Bug::ColdMidWork) {
            true => self.resumes.store(standing.leads, Ordering::Release),
            false => {
                // The last thing that the instance did was to listen to somebody else.
                vote.into_iter().for_each(|vote| self.vote_changed(vote));
                self.forget_own_leadership();
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_instances_count_for_more_than_what_is_set() {
        let [least, long] = [1, 30].map(Duration::from_secs);
        assert_eq!(idle_for(long, least, false), Some(long));
        assert_eq!(idle_for(Duration::from_millis(1), least, false), Some(least));
        assert_eq!(idle_for(Duration::ZERO, least, false), None, "never");
        for after in [long, Duration::ZERO] {
            assert_eq!(idle_for(after, least, true), Some(least));
        }
    }
}
