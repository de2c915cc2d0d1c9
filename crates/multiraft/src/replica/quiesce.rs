//! Quiescence (hibernation): an idle replica closes its Raft instance and costs only a descriptor.
//!
//! A quiesced *follower* remembers its leader, the incarnation of that leader's store, and its vote lease. A quiesced
//! *leader* still leads. It has applied its whole log, all live members have that log, and it wakes when another member
//! returns. Another leader can only be elected by a quorum, which then rejects this leader's next message.
//! So it keeps its term, and its next instance resumes that
//! term. This is safe only within one incarnation of the process, with the log unchanged. After a restart a replica
//! always starts as a follower (docs/decisions/0011).
//!
//! Quiescing must lose nothing. Messages are queued from the moment of the decision, and an instance that another task
//! still holds is not closed.
//!
//! Waking costs several writes, so an idle instance stays open for minutes if memory allows. Meanwhile it *rests*: the
//! periodic scans leave it out, as if it were closed, until its next use (docs/decisions/0080).

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::mutant;
use cribwork_types::{RangeId, ReplicaDescriptor, ReplicaRole, StoreId};

use crate::context::quiesce_policy::rest_after;
use crate::error::RaftError;
use crate::format::log_id::{HardState, LogId};
use crate::replica::Replica;
use crate::replica::instance::ActiveInstance;
use crate::replica::state::activity::Event;
use crate::replica::state::lifecycle::BuildLock;

/// What must be unchanged after closing for the next instance to resume the term.
pub(super) struct QuiescedState {
    vote: HardState,
    last: LogId,
    leads: bool,
    /// The stores of a leader's members that lack entries. None of them is live.
    behind: Vec<StoreId>,
}

impl Replica {
    /// Closes the instance in the background if the replica is idle and settled.
    pub(crate) fn quiesce_if_idle(self: &Arc<Self>, active: &ActiveInstance) {
        // An instance that has applied no command quiesces early. It was probably built to get a lease, which outlasts
        // it. Garbage collection asks every range for a lease, and would otherwise fill the node with instances.
        let Some(after) = self.context.quiesce.after(&self.context, self.activity.is_unwritten())
        else {
            return;
        };
        if self.is_idle(after) && self.settled_state(active).is_some() {
            self.start_quiescing(after);
        }
    }

    fn start_quiescing(self: &Arc<Self>, after: Duration) {
        let replica = self.clone();
        self.context.runtime.spawn(Box::pin(async move {
            if let Err(error) = replica.quiesce(|| replica.is_idle(after)).await {
                error.log(replica.range_id(), "cannot quiesce the replica");
            }
        }));
    }

    /// Lets the instance rest if the replica has been idle for long, and is settled.
    pub(crate) fn rest_if_idle(self: &Arc<Self>, active: &ActiveInstance) {
        let rest_after = rest_after(&self.context);
        let closes_after = self.context.quiesce.after(&self.context, self.activity.is_unwritten());
        let stays = closes_after.is_none_or(|after| after > rest_after);
        if !stays || !self.is_idle(rest_after) {
            return;
        }
        let Some(settled) = self.settled_state(active) else { return };
        if !settled.behind.is_empty() {
            // An open instance would keep trying to reach those members.
            if closes_after.is_some() {
                self.start_quiescing(rest_after);
            }
            return;
        }
        let Some(lock) = self.lifecycle.try_lock() else { return };
        // In this order, a concurrent use cannot end the rest before it has left the scans.
        self.context.set_scanned(self.range, false);
        self.lifecycle.begin_rest(&lock);
        active.log.drop_cache();
    }

    /// Returns a resting instance to the periodic scans, because it is in use.
    pub(super) fn end_rest(&self) {
        if self.lifecycle.end_rest() {
            self.context.set_scanned(self.range, true);
        }
    }

    /// Quiesces a resting replica when its time has come, or ends the rest after a use that did not.
    pub(crate) fn check_rest(self: &Arc<Self>) {
        if !self.lifecycle.is_resting() {
            return;
        }
        match self.active().filter(|_| self.is_idle(rest_after(&self.context))) {
            Some(active) => self.quiesce_if_idle(&active),
            None => self.end_rest(),
        }
    }

    /// True if no client or member has used the replica for `after`. Reads under a fortified lease do not count: they
    /// need no instance, and garbage collection makes one every minute.
    fn is_idle(&self, after: Duration) -> bool {
        let term = self.leadership.serving_term();
        let is_read = self.within(Event::Read, after) && !self.is_supported(term);
        let times =
            [Event::Write, Event::LeaderWait, Event::Message].map(|it| self.activity.last_ms(it));
        let last = times.into_iter().fold(self.lifecycle.active_since_ms(), u64::max);
        // Closing the instance would drop entries or a commit index that are still deferred, or are being sent.
        let margin_ms = self.context.options.follower_delays().delivery_margin().as_millis() as u64;
        let announces = self.backlog.is_deferring(self.now_ms().saturating_sub(margin_ms));
        !is_read && !announces && self.now_ms().saturating_sub(last) > after.as_millis() as u64
            || mutant!("cold-mid-work")
    }

    /// The replica's vote and log end, if it is settled: nothing is in flight, everything is applied, and the leader is
    /// known and live.
    pub(super) fn settled_state(&self, active: &ActiveInstance) -> Option<QuiescedState> {
        let (vote, (_, last)) = (active.log.vote()?, active.log.bounds());
        let (known, last) = (self.leadership.known(), last?);
        let leads = known.leader == Some(self.replica_id());
        let mut settled = QuiescedState { vote, last, leads, behind: Vec::new() };
        if mutant!("cold-mid-work") && leads {
            return Some(settled);
        }
        let is_led = match leads {
            true => {
                let (term, candidate) = (known.term, self.replica_id());
                let lacks_entries = |it: &&ReplicaDescriptor| {
                    it.id != candidate && active.raft.matched(it.id) != Some(last.index)
                };
                let descriptor = self.descriptor();
                settled
                    .behind
                    .extend(descriptor.replicas.iter().filter(lacks_entries).map(|it| it.store));
                vote == HardState { term, candidate, committed: true }
                    && self.leadership.serving_term() == term
                    && !settled.behind.iter().any(|store| self.context.liveness.is_live(*store))
            }
            // The winner of a quiesced election has sent no append that would store its vote here.
            false => vote.term <= known.term && known.contacted && self.has_live_leader(),
        };
        let at_rest = is_led
            && self.has_nothing_in_flight()
            && last.index == self.applied_index()
            && active.raft.fatal().is_none();
        at_rest.then_some(settled)
    }

    /// True if an election needs no Raft instance. A quiesced election would not tell a learner who won.
    pub(crate) fn is_quiet(&self) -> bool {
        self.has_nothing_in_flight()
            && self.descriptor().replicas.iter().all(|it| it.role == ReplicaRole::Voter)
    }

    /// True if nothing that needs a Raft instance is in flight.
    pub(super) fn has_nothing_in_flight(&self) -> bool {
        self.is_initialised()
            && self.range_id() != RangeId::PLACEMENT
            && !self.lifecycle.is_retired()
            && !self.leadership.is_transferring()
            && !self.leadership.is_fenced()
            && !self.is_merging()
            && self.retention.is_idle()
            && !self.context.installations.contains(self.range_id())
            && self.proposals.is_idle()
            && !self.descriptor().is_joint()
    }

    /// Closes the instance, unless new work arrives first. No message arrives while `is_due` is checked.
    pub(super) async fn quiesce(
        self: &Arc<Self>,
        is_due: impl FnOnce() -> bool + Send,
    ) -> Result<(), RaftError> {
        let Some(lock) = self.lifecycle.try_lock() else { return Ok(()) };
        if !self.lifecycle.hold_messages(is_due) {
            return Ok(());
        }
        // The instance stays if another task still holds it, or if the replica is not settled.
        let taken = self.lifecycle.take_instance_if(&lock, |active| {
            let alone = Arc::strong_count(active) == 1 || mutant!("cold-mid-work");
            self.settled_state(active).filter(|_| alone)
        });
        let closed = match taken {
            Some((active, settled)) => self.close_at(&lock, active, settled).await,
            None => Ok(()),
        };
        drop(lock);
        self.leadership.notify();
        if !self.lifecycle.release_messages() {
            self.build_and_deliver();
        }
        closed
    }

    async fn close_at(
        self: &Arc<Self>,
        lock: &BuildLock<'_>,
        active: Arc<ActiveInstance>,
        settled: QuiescedState,
    ) -> Result<(), RaftError> {
        if let Err(error) = self.finish_instance(&active).await {
            self.leadership.step_down(self.context());
            return Err(error);
        }
        self.context.metrics.gone_cold.inc();
        self.proposals.pending().clear_commit_times();
        let (vote, (_, last)) = (active.log.vote(), active.log.bounds());
        let unchanged = vote == Some(settled.vote) && last == Some(settled.last);
        match unchanged || mutant!("cold-mid-work") {
            true => {
                self.lifecycle.note_quiesced(lock, settled.leads, settled.last);
                if !settled.behind.is_empty() && !mutant!("absent-member-forgotten") {
                    self.lifecycle.forget_replicated();
                    self.lifecycle.note_uninformed(lock, settled.behind.into_iter());
                }
            }
            false => {
                // The instance accepted a vote or entries from another replica just before it stopped.
                vote.into_iter().for_each(|vote| self.vote_changed(vote));
                self.leadership.step_down(self.context());
            }
        }
        Ok(())
    }
}
