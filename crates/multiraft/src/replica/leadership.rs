//! What a replica knows of who leads its range, and to whom it may give its vote.

use std::sync::Arc;

use cribwork_types::{ReplicaDescriptor, ReplicaId, ReplicaRole, StoreId};

use crate::error::RaftError;
use crate::format::log_id::HardState;
use crate::replica::Replica;
use crate::replica::campaign::postpone_campaign;

/// Who leads, as far as this replica knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderView {
    /// The leader, if one is known.
    pub leader: Option<ReplicaDescriptor>,
    /// True if this replica leads and has applied all that earlier leaders committed: it may evaluate, and ask to read.
    pub is_self: bool,
    /// The term of that leadership.
    pub term: u64,
}

impl Replica {
    /// Who leads, from shared state: no hop, no lock but a short one.
    pub fn leader(&self) -> LeaderView {
        let (seen, is_self) = self.leadership.view();
        let leader = seen.leader.and_then(|id| self.member(id, seen.store));
        LeaderView { leader, is_self, term: seen.term }
    }

    /// A member, by the descriptor, or by where it was heard from.
    fn member(&self, id: ReplicaId, sent_from: Option<StoreId>) -> Option<ReplicaDescriptor> {
        let unlisted =
            sent_from.map(|store| ReplicaDescriptor { id, store, role: ReplicaRole::Voter });
        self.descriptor().replica(id).or(unlisted)
    }

    pub(crate) fn not_leader(&self) -> RaftError {
        let leader = self.leader().leader.filter(|leader| leader.id != self.replica_id());
        RaftError::NotLeader { range: self.range_id(), leader }
    }

    /// Called for every vote that this member saved.
    pub(crate) fn vote_changed(self: &Arc<Self>, vote: HardState) {
        let leader = vote.committed.then_some(vote.candidate);
        if !self.leadership.observe_vote(vote, &self.context) {
            return;
        }
        if leader.is_none() {
            postpone_campaign(self);
        }
        self.context.note_leader_change();
        self.leadership.notify();
        let view = self.leader();
        self.context.observer.leader_changed(self.range_id(), view.leader, vote.term, false);
        if leader == Some(self.replica_id()) {
            let replica = self.clone();
            let work = async move { replica.commit_noop(vote.term).await };
            self.context.runtime.spawn(Box::pin(work));
        }
    }

    /// This member is about to serve in `term`: its own barrier is applied.
    pub(crate) fn serve(self: &Arc<Self>, term: u64) {
        if !self.leadership.start_serving(term) {
            return;
        }
        let leader = self.leader().leader;
        self.context.observer.leader_changed(self.range_id(), leader, term, true);
        // What an earlier leader began.
        self.finish_joint();
    }

    /// May this member grant a vote to `candidate` now? Beside what openraft checks: not within one
    /// lease of the process's start (a promise made before is forgotten), and not while the leader's
    /// process is seen alive in the life in which it last led. One without data votes as well: it is a
    /// member from the start, has acknowledged nothing, and a tombstone keeps its id from a second life.
    pub(crate) fn may_grant(&self, store: StoreId, candidate: ReplicaId, transfer: bool) -> bool {
        if transfer {
            return true;
        }
        if self.context.within_first_lease() {
            return false;
        }
        if let Some((leader, _)) =
            self.leadership.fortification().blocks_vote(&self.context.support, store)
        {
            // It may have been deposed without this member: then nobody else could be elected.
            self.ask_whether_leads(leader);
            return false;
        }
        let leader = self.leadership.known().leader;
        // openraft keeps this promise too, but forgets it when the instance is built anew.
        if leader.is_some_and(|leader| leader != candidate && leader != self.replica_id())
            && self.now_ms() < self.vote_lease_end_ms()
        {
            return false;
        }
        if leader == Some(self.replica_id()) && candidate != self.replica_id() {
            self.remind_followers();
            return false;
        }
        let free = leader == Some(candidate) || !self.has_live_leader();
        if !free {
            // It may have been deposed without this member: then nobody else could be elected.
            self.ask_leader();
        }
        free
    }

    /// True if the leader is this replica, or its store is alive in the life in which this replica
    /// last heard from it.
    pub fn has_live_leader(&self) -> bool {
        let store_of = |id, store| self.member(id, store).map(|it| it.store);
        self.leadership.has_live_leader(&self.context.liveness, store_of)
    }

    /// When the promise ends that this replica gave the leader it last heard: it grants nobody a vote
    /// before, and neither do the others that heard the same message. Runtime clock, milliseconds.
    pub(crate) fn vote_lease_end_ms(&self) -> u64 {
        let lease = self.context.options.lease.as_millis() as u64;
        let heard = self.leadership.known().last_message_ms;
        let bound = self
            .leadership
            .fortification()
            .blocks_vote(&self.context.support, self.context.options.store);
        let bound = bound.map_or(0, |(_, until)| until.as_millis() as u64);
        bound.max(if heard == 0 { 0 } else { heard + lease })
    }

    /// Somebody campaigns against this live leader: it has not heard of it since it started.
    fn remind_followers(&self) {
        let Some(active) = self.active() else { return };
        self.context.runtime.spawn(Box::pin(async move { active.raft.heartbeat().await }));
    }

    /// In which life of its store the leader of `term` leads, if that is who this replica follows.
    pub(crate) fn leader_incarnation(&self, term: u64) -> Option<u64> {
        let seen = self.leadership.known();
        if seen.term != term { None } else { seen.incarnation }
    }
}

impl Replica {
    /// [`LeaderView::is_self`](crate::LeaderView::is_self) alone. Most replicas follow, and say so without a lock.
    pub fn leads(&self) -> bool {
        self.leadership.is_serving()
    }
}
