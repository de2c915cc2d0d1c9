//! Which replica leads a range, and when a replica may grant a vote (the vote lease).

use std::sync::Arc;

use cribwork_types::{ReplicaDescriptor, ReplicaId, ReplicaRole, StoreId};

use crate::context::events::RangeChange;
use crate::error::RaftError;
use crate::format::log_id::HardState;
use crate::replica::Replica;
use crate::replica::campaign::postpone_campaign;

/// The leader of a range, as far as this replica knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderView {
    /// The leader, if one is known.
    pub leader: Option<ReplicaDescriptor>,
    /// True if this replica leads and has applied everything that earlier leaders committed, so that it may evaluate
    /// commands and attempt reads.
    pub is_self: bool,
    /// The term of that leadership.
    pub term: u64,
}

impl Replica {
    /// The known leader. Takes one short lock and does not call the Raft instance.
    pub fn leader(&self) -> LeaderView {
        let (known, is_self) = self.leadership.view();
        if known.leader == Some(self.replica_id()) && self.is_withdrawn() {
            return LeaderView { leader: None, is_self: false, term: known.term };
        }
        let leader = known.leader.and_then(|id| self.member(id, known.store));
        LeaderView { leader, is_self, term: known.term }
    }

    /// Finds a member in the descriptor, or else places it on the store that its messages come from.
    fn member(&self, id: ReplicaId, sent_from: Option<StoreId>) -> Option<ReplicaDescriptor> {
        let unlisted =
            sent_from.map(|store| ReplicaDescriptor { id, store, role: ReplicaRole::Voter });
        self.descriptor().replica(id).or(unlisted)
    }

    /// A refusal that names the leader, unless its store has crashed.
    pub(crate) fn not_leader(&self) -> RaftError {
        let leader = self.leader().leader.filter(|leader| {
            leader.id != self.replica_id() && !self.context.liveness.has_crashed(leader.store)
        });
        RaftError::NotLeader { range: self.range_id(), leader }
    }

    /// Handles a vote that this replica has saved.
    pub(crate) fn vote_changed(self: &Arc<Self>, vote: HardState) {
        let leader = vote.committed.then_some(vote.candidate);
        if !self.leadership.observe_vote(vote, self.context.now_ms()) {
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

    /// Starts serving in `term`, after this leader's no-op is applied.
    pub(crate) fn serve(self: &Arc<Self>, term: u64) {
        if !self.leadership.start_serving(term) {
            return;
        }
        self.context.events.record(self.range, RangeChange::Elected(term));
        let leader = self.leader().leader;
        self.context.observer.leader_changed(self.range_id(), leader, term, true);
        // An earlier leader may have left a joint membership.
        self.finish_joint();
    }

    /// True if this replica may grant a vote to `candidate` now.
    ///
    /// In addition to openraft's checks, it refuses for one lease after the process starts, because earlier vote leases
    /// are forgotten. It also refuses while the leader's store is live in the incarnation in which it led. An
    /// uninitialised replica may vote: it has been a member from the start, has acknowledged nothing, and a tombstone
    /// prevents reuse of its id.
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
            // That leader may have been deposed without this replica's knowledge, which would block all elections.
            self.ask_whether_leads(leader);
            return false;
        }
        let leader = self.leadership.known().leader;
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
            // That leader may have been deposed without this replica's knowledge, which would block all elections.
            self.ask_leader();
        }
        free
    }

    /// True if the leader is this replica, or its store is live in the incarnation from which its last message came.
    pub fn has_live_leader(&self) -> bool {
        let store_of = |id, store| self.member(id, store).map(|it| it.store);
        self.leadership.has_live_leader(&self.context.liveness, store_of)
    }

    /// When the vote lease for the last leader ends, in milliseconds of the runtime clock. Until then this replica
    /// grants no vote, and neither do the others that received the same message.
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

    /// Sends a heartbeat, because a member that campaigns against this live leader has had no message from it since
    /// starting.
    fn remind_followers(&self) {
        let Some(active) = self.active() else { return };
        self.context.runtime.spawn(Box::pin(async move { active.raft.heartbeat().await }));
    }

    /// The incarnation of `store`, if this replica follows the leader of `term` there.
    pub(crate) fn leader_incarnation(&self, term: u64, store: StoreId) -> Option<u64> {
        let known = self.leadership.known();
        let leader = known.leader.and_then(|id| self.member(id, known.store))?;
        known.incarnation.filter(|_| known.term == term && leader.store == store)
    }

    /// The newest term in which this replica has sent a vote or acknowledged a leader, since the process started. For
    /// observers.
    pub fn promised_term(&self) -> u64 {
        self.leadership.fortification().term()
    }

    /// Same as [`LeaderView::is_self`](crate::LeaderView::is_self). Most replicas are followers, and answer without
    /// taking a lock.
    pub fn leads(&self) -> bool {
        self.leadership.is_serving() && !self.is_withdrawn()
    }
}
