//! What a replica knows of who leads its range, and to whom it may give its vote.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cribwork_types::seeded::{Bug, has};
use cribwork_types::{ReplicaDescriptor, ReplicaId, ReplicaRole, StoreId};

use crate::error::RaftError;
use crate::format::log_id::VoteRecord;
use crate::replica::Replica;
use crate::store::ticker;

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

/// The last committed vote seen, and which life of the leader's process it was seen in.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeaderSeen {
    pub(crate) leader: Option<ReplicaId>,
    pub(crate) term: u64,
    /// A message of this leader came in this process's life.
    pub(crate) heard: bool,
    /// The leader's store, once it was heard from: a member that this replica has not heard of yet may
    /// lead.
    pub(crate) store: Option<StoreId>,
    /// The life of the leader's store that it was heard in, once that store's liveness message told.
    pub(crate) incarnation: Option<u64>,
    /// Runtime clock, milliseconds: when a message of it last came. For one lease from then on, no
    /// voter that heard it too grants a vote.
    pub(crate) heard_ms: u64,
}

impl Replica {
    /// Who leads, from shared state: no hop, no lock but a short one.
    pub fn leader(&self) -> LeaderView {
        let seen = *self.seen.lock();
        let serving = self.serving_term.load(Ordering::Acquire);
        let leader = seen.leader.and_then(|id| self.member(id, seen.store));
        let is_self =
            seen.leader == Some(self.replica_id()) && serving == seen.term && serving != 0;
        LeaderView { leader, is_self, term: seen.term }
    }

    /// True if this replica was elected, whether it serves yet or not.
    pub(crate) fn is_elected(&self) -> bool {
        self.seen.lock().leader == Some(self.replica_id())
    }

    /// A member, by the descriptor, or by where it was heard from.
    fn member(&self, id: ReplicaId, heard_on: Option<StoreId>) -> Option<ReplicaDescriptor> {
        let unheard_of =
            heard_on.map(|store| ReplicaDescriptor { id, store, role: ReplicaRole::Voter });
        self.descriptor().replica(id).or(unheard_of)
    }

    pub(crate) fn not_leader(&self) -> RaftError {
        let leader = self.leader().leader.filter(|leader| leader.id != self.replica_id());
        RaftError::NotLeader { range: self.range_id(), leader }
    }

    /// Called for every vote that this member saved.
    pub(crate) fn vote_changed(self: &Arc<Self>, vote: VoteRecord) {
        let leader = vote.committed.then_some(vote.candidate);
        {
            let mut seen = self.seen.lock();
            // One older than what its leader's store has told: a candidate, or a leader, that is late.
            let late = vote.term < seen.term;
            if late || (seen.leader == leader && seen.term == vote.term) {
                return;
            }
            // A vote for a candidate promises nothing to a leader.
            let heard_ms = if leader.is_some() { self.now_ms() } else { 0 };
            let term = vote.term;
            *seen = LeaderSeen { leader, term, heard: true, heard_ms, ..LeaderSeen::default() };
            // Under the lock and first: whoever sees that the term is over, or that the transfer
            // is, must not find this replica serving.
            self.serving_term.store(0, Ordering::SeqCst);
        }
        self.handing_over_to.store(0, Ordering::SeqCst);
        if leader.is_none() {
            ticker::put_off(self);
        }
        self.shared().leaders_changed.store(true, Ordering::Release);
        self.changed.notify_waiters();
        let view = self.leader();
        self.shared().observer.leader_changed(self.range_id(), view.leader, vote.term, false);
        if leader == Some(self.replica_id()) {
            let replica = self.clone();
            let work = async move { replica.establish(vote.term).await };
            self.shared().runtime.spawn(Box::pin(work));
        }
    }

    /// This member is about to serve in `term`: its own barrier is applied.
    pub(crate) fn serve(self: &Arc<Self>, term: u64) {
        {
            let seen = self.seen.lock();
            if seen.leader != Some(self.replica_id()) || seen.term != term {
                return;
            }
            self.serving_term.store(term, Ordering::Release);
        }
        self.changed.notify_waiters();
        let leader = self.leader().leader;
        self.shared().observer.leader_changed(self.range_id(), leader, term, true);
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
        if self.shared().within_first_lease() {
            return false;
        }
        if let Some((leader, _)) = self.bond.bars(&self.shared().support, store) {
            // It may have been deposed without this member: then nobody else could be elected.
            self.ask_whether_leads(leader);
            return false;
        }
        let leader = self.seen.lock().leader;
        // openraft keeps this promise too, but forgets it when the instance is built anew.
        if leader.is_some_and(|leader| leader != candidate && leader != self.replica_id())
            && self.now_ms() < self.promised_until_ms()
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
        let mut seen = self.seen.lock();
        let Some(leader) = seen.leader else {
            return false;
        };
        if leader == self.replica_id() {
            return true;
        }
        let Some(store) = self.member(leader, seen.store).map(|it| it.store) else {
            return false;
        };
        let now = self.shared().liveness.incarnation(store);
        if seen.heard && seen.incarnation.is_none() {
            seen.incarnation = now;
        }
        now.is_some() && (seen.incarnation == now || has(Bug::OldLifeLeads))
    }

    /// When the promise ends that this replica gave the leader it last heard: it grants nobody a vote
    /// before, and neither do the others that heard the same message. Runtime clock, milliseconds.
    pub(crate) fn promised_until_ms(&self) -> u64 {
        let lease = self.shared().options.lease.as_millis() as u64;
        let heard = self.seen.lock().heard_ms;
        let bound = self.bond.bars(&self.shared().support, self.shared().options.store);
        let bound = bound.map_or(0, |(_, until)| until.as_millis() as u64);
        bound.max(if heard == 0 { 0 } else { heard + lease })
    }

    /// Somebody campaigns against this live leader: it has not heard of it since it started.
    fn remind_followers(&self) {
        let Some(live) = self.live() else { return };
        self.shared().runtime.spawn(Box::pin(async move { live.raft.heartbeat().await }));
    }

    /// Takes whom a stored vote names as who led last, in a life that is not known. This store is
    /// not leading, even if it did.
    pub(crate) fn recall_leader(&self, vote: VoteRecord) {
        let leader =
            (vote.committed && vote.candidate != self.replica_id()).then_some(vote.candidate);
        *self.seen.lock() = LeaderSeen { leader, term: vote.term, ..LeaderSeen::default() };
    }

    /// The leader that a split gave this range is the parent's, in the life in which it leads that: no
    /// need to campaign before its first message.
    pub(crate) fn expect_leader(&self, incarnation: Option<u64>) {
        let heard_ms = self.now_ms();
        let mut seen = self.seen.lock();
        *seen = LeaderSeen { heard: true, incarnation, heard_ms, ..*seen };
    }

    /// In which life of its store the leader of `term` leads, if that is who this replica follows.
    pub(crate) fn leader_incarnation(&self, term: u64) -> Option<u64> {
        let seen = *self.seen.lock();
        if seen.term != term { None } else { seen.incarnation }
    }

    /// A leader's message came: it leads in the present life of its store.
    pub(crate) fn heard_leader(&self, store: StoreId, leader: ReplicaId) {
        let incarnation = self.shared().liveness.incarnation(store);
        let mut seen = self.seen.lock();
        if seen.leader == Some(leader) {
            seen.heard = true;
            seen.store = Some(store);
            seen.heard_ms = self.now_ms();
            seen.incarnation = incarnation.or(seen.incarnation);
        }
    }

    /// A leader whose instance is closed does not lead any more: it has to be elected again.
    pub(crate) fn forget_own_leadership(&self) {
        let mut seen = self.seen.lock();
        self.serving_term.store(0, Ordering::SeqCst);
        if seen.leader == Some(self.replica_id()) {
            seen.leader = None;
            self.resigned_term.store(seen.term, Ordering::SeqCst);
            self.shared().leaders_changed.store(true, Ordering::Release);
        }
    }
}
