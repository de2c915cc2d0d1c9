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

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::seeded::{Bug, has};
use cribwork_types::{RangeId, ReplicaRole};

use crate::error::RaftError;
use crate::format::log_id::{HardState, LogId};
use crate::replica::Replica;
use crate::replica::instance::ActiveInstance;
use crate::replica::state::activity::Event;
use crate::replica::state::lifecycle::BuildLock;

/// What an instance must find unchanged to resume.
#[derive(Clone, Copy, PartialEq, Eq)]
struct QuiescedState {
    vote: HardState,
    last: LogId,
    leads: bool,
}

impl Replica {
    /// Closes the instance if there is nothing for it to do, in a task of its own.
    pub(crate) fn quiesce_if_idle(self: &Arc<Self>, active: &ActiveInstance) {
        // An instance that has applied no command quiesces early. It was probably built to get a lease, which outlasts it.
        // Garbage collection asks every range for a lease, and would otherwise fill the node with instances.
        let Some(after) = self.context.quiesce.after(&self.context, self.activity.is_unwritten())
        else {
            return;
        };
        if !self.is_idle(after) || self.settled_state(active).is_none() {
            return;
        }
        let replica = self.clone();
        self.context.runtime.spawn(Box::pin(async move {
            if let Err(error) = replica.quiesce(after).await {
                error.log(replica.range_id(), "cannot put the replica to rest");
            }
        }));
    }

    /// True if nothing was asked of the replica for so long, by a client or by another member. Reads under the support
    /// of its members do not count: they need no instance, and garbage collection makes one every minute.
    fn is_idle(&self, after: Duration) -> bool {
        let term = self.leadership.serving_term();
        let is_read = self.within(Event::Read, after) && !self.is_supported(term);
        let times =
            [Event::Write, Event::LeaderWait, Event::Message].map(|it| self.activity.last_ms(it));
        let last = times.into_iter().fold(self.lifecycle.active_since_ms(), u64::max);
        !is_read && self.now_ms().saturating_sub(last) > after.as_millis() as u64
            || has(Bug::ColdMidWork)
    }

    /// What the replica stands for, if it is settled: nothing under way, nothing left to apply, and its
    /// leader, itself or another one, known and alive.
    fn settled_state(&self, active: &ActiveInstance) -> Option<QuiescedState> {
        let (vote, (_, last)) = (active.log.vote()?, active.log.bounds());
        let (seen, last) = (self.leadership.known(), last?);
        let leads = seen.leader == Some(self.replica_id());
        let settled_state = QuiescedState { vote, last, leads };
        if has(Bug::ColdMidWork) && leads {
            return Some(settled_state);
        }
        let is_led = match leads {
            true => {
                let (term, candidate) = (seen.term, self.replica_id());
                let has_all = |id| id == candidate || active.raft.matched(id) == Some(last.index);
                vote == HardState { term, candidate, committed: true }
                    && self.leadership.serving_term() == term
                    && self.descriptor().replicas.iter().all(|it| has_all(it.id))
            }
            // A leader that was elected cold has sent nothing by which its vote would be stored here.
            false => vote.term <= seen.term && seen.contacted && self.has_live_leader(),
        };
        let at_rest = is_led
            && self.is_quiet()
            && last.index == self.applied_index()
            && active.raft.fatal().is_none();
        at_rest.then_some(settled_state)
    }

    /// True if nothing is under way that needs an instance.
    pub(crate) fn is_quiet(&self) -> bool {
        self.is_initialised()
            && self.range_id() != RangeId::PLACEMENT
            && !self.lifecycle.is_retired()
            && !self.leadership.is_transferring()
            && !self.leadership.is_fenced()
            && !self.is_merging()
            && self.retention.is_idle()
            && !self.context.installations.contains(self.range_id())
            && self.proposals.is_idle()
            && self.descriptor().replicas.iter().all(|it| it.role == ReplicaRole::Voter)
    }

    /// Closes the instance unless something comes up meanwhile.
    async fn quiesce(self: &Arc<Self>, after: Duration) -> Result<(), RaftError> {
        let Some(lock) = self.lifecycle.try_lock() else { return Ok(()) };
        if !self.lifecycle.hold_messages(|| self.is_idle(after)) {
            return Ok(());
        }
        // The instance stays if another task still holds it, or if the replica is not settled.
        let taken = self.lifecycle.take_instance_if(&lock, |active| {
            let alone = Arc::strong_count(active) == 1 || has(Bug::ColdMidWork);
            self.settled_state(active).filter(|_| alone)
        });
        let closed = match taken {
            Some((active, settled_state)) => self.close_at(&lock, active, settled_state).await,
            None => Ok(()),
        };
        self.shrink_tables();
        drop(lock);
        self.leadership.notify();
        if !self.lifecycle.release_messages() {
            self.build_and_deliver();
        }
        closed
    }

    /// Keeps none of the small tables that were made among what the instance had: the allocator gives back whole pages
    /// only, and one small thing that stays behind keeps a page.
    fn shrink_tables(&self) {
        self.proposals.pending().shrink();
        self.proposals.batcher().shrink();
        self.leadership.quorum_tracker().shrink();
    }

    async fn close_at(
        self: &Arc<Self>,
        lock: &BuildLock<'_>,
        active: Arc<ActiveInstance>,
        settled_state: QuiescedState,
    ) -> Result<(), RaftError> {
        if let Err(error) = self.finish_instance(&active).await {
            self.leadership.step_down(self.context());
            return Err(error);
        }
        self.context.metrics.gone_cold.inc();
        let (vote, (_, last)) = (active.log.vote(), active.log.bounds());
        let unchanged = vote == Some(settled_state.vote) && last == Some(settled_state.last);
        match unchanged || has(Bug::ColdMidWork) {
            true => self.lifecycle.note_quiesced(lock, settled_state.leads),
            false => {
                // The last thing that the instance did was to listen to somebody else.
                vote.into_iter().for_each(|vote| self.vote_changed(vote));
                self.leadership.step_down(self.context());
            }
        }
        Ok(())
    }
}
