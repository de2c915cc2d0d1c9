//! [`Leadership`]: which replica leads, and whether this one may serve.
//!
//! Readers check leadership without a lock, so the order of updates matters. The transitions here guarantee:
//!
//! 1. `serving_term` becomes non-zero only under the `known` lock, and only while `known` names this replica as the
//!    leader of that term.
//! 2. When a term ends, `serving_term` is cleared under the `known` lock and before the transfer target is cleared.
//!    A reader that sees the end of the term or of the transfer never finds this replica serving.
//! 3. [`Leadership::may_serve`] reads `serving_term` last, which is the reverse of that order.

use std::sync::atomic::Ordering;

use cribwork_types::mutant;
use cribwork_types::{ReplicaId, StoreId};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use crate::context::StoreContext;
use crate::format::log_id::HardState;
use crate::lease::fortification::Fortification;
use crate::lease::liveness::Liveness;
use crate::lease::quorum::QuorumTracker;
use crate::replica::state::lifecycle::Lifecycle;
use crate::sync::{AtomicBool, AtomicU32, AtomicU64, Mutex};

/// A copy of what a replica knows about its leader: the last committed vote or leader hint.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KnownLeader {
    pub(crate) leader: Option<ReplicaId>,
    pub(crate) term: u64,
    /// True if this process has received a message from that leader.
    pub(crate) contacted: bool,
    /// The store that the leader's messages come from. The descriptor may not list the leader yet.
    pub(crate) store: Option<StoreId>,
    /// The incarnation of that store in which it leads, once a liveness heartbeat has reported it.
    pub(crate) incarnation: Option<u64>,
    /// When the leader's last message arrived, in milliseconds of the runtime clock. The vote lease starts then.
    pub(crate) last_message_ms: u64,
}

/// When a replica without a leader campaigns next. Times are in milliseconds of the runtime clock.
#[derive(Debug, Default)]
pub(crate) struct CampaignTimer {
    next_ms: Option<u64>,
    /// True during a quiesced election, which ends by itself. On a busy node it outlasts the retry interval, and a
    /// second campaign would undo it.
    collects_votes: bool,
}

impl CampaignTimer {
    pub(crate) fn cancel(&mut self) {
        self.next_ms = None;
    }

    /// When the next campaign is due. Schedules one for `first()` if none is scheduled. During a quiesced election
    /// the result is at least `busy_until_ms`.
    pub(crate) fn due_ms(&mut self, first: impl FnOnce() -> u64, busy_until_ms: u64) -> u64 {
        let due = *self.next_ms.get_or_insert_with(first);
        if self.collects_votes { due.max(busy_until_ms) } else { due }
    }

    /// Records the start of a campaign, to be retried at `retry_ms`.
    pub(crate) fn start(&mut self, retry_ms: u64) {
        *self = Self { next_ms: Some(retry_ms), collects_votes: true };
    }

    pub(crate) fn end_quiesced_election(&mut self) {
        self.collects_votes = false;
    }

    pub(crate) fn postpone(&mut self, until_ms: u64) {
        self.next_ms = Some(self.next_ms.map_or(until_ms, |next| next.max(until_ms)));
    }

    #[cfg(test)]
    pub(crate) fn next_ms(&self) -> Option<u64> {
        self.next_ms
    }
}

/// The leadership state of one replica.
#[derive(Default)]
pub(crate) struct Leadership {
    me: ReplicaId,
    known: Mutex<KnownLeader>,
    /// The term in which this replica leads and has applied everything that earlier leaders committed; otherwise 0.
    serving_term: AtomicU64,
    /// The last term in which this replica led and will never lead again, whatever vote it finds on disk.
    resigned_term: AtomicU64,
    /// The target store of the leadership transfer in flight; 0 for none.
    transfer_target: AtomicU64,
    /// True while the leader checks for a quorum (CheckQuorum).
    checking_quorum: AtomicBool,
    /// The number of pending commands that may take keys from the range. No read is served unless it is 0.
    fences: AtomicU32,
    quorum_tracker: QuorumTracker,
    fortification: Fortification,
    campaign: Mutex<CampaignTimer>,
    changed: Notify,
}

impl Leadership {
    pub(crate) fn new(me: ReplicaId) -> Self {
        Self { me, ..Self::default() }
    }

    pub(crate) fn known(&self) -> KnownLeader {
        *self.known.lock()
    }

    /// The known leader, and whether it is this replica and serving.
    pub(crate) fn view(&self) -> (KnownLeader, bool) {
        let known = self.known();
        let serving = self.serving_term();
        (known, known.leader == Some(self.me) && serving == known.term && serving != 0)
    }

    /// The term in which this replica serves; 0 if it does not.
    pub(crate) fn serving_term(&self) -> u64 {
        self.serving_term.load(Ordering::Acquire)
    }

    /// True if this replica leads and serves. A follower answers without taking a lock.
    pub(crate) fn is_serving(&self) -> bool {
        let serving = self.serving_term();
        serving != 0 && self.is_elected_in(serving)
    }

    /// True if this replica is the known leader, whether or not it serves yet.
    pub(crate) fn is_elected(&self) -> bool {
        self.known.lock().leader == Some(self.me)
    }

    pub(crate) fn is_elected_in(&self, term: u64) -> bool {
        let known = self.known.lock();
        known.leader == Some(self.me) && known.term == term
    }

    /// True if a read taken in `term` may be served, given a lease or ReadIndex. `is_readable` checks the applied
    /// state.
    pub(crate) fn may_serve(&self, term: u64, is_readable: impl FnOnce() -> bool) -> bool {
        let transferring = self.transfer_target.load(Ordering::SeqCst) != 0;
        let fenced = self.fences.load(Ordering::SeqCst) != 0 && !mutant!("fence-forgotten");
        !fenced
            && is_readable()
            && (!transferring || mutant!("transfer-keeps-lease"))
            && self.fortification.term() <= term
            && self.serving_term.load(Ordering::SeqCst) == term
    }

    /// True if the leader is this replica, or its store is live in the incarnation in which it led. `store_of` finds
    /// the leader's store from its id and the store that its messages came from.
    pub(crate) fn has_live_leader(
        &self,
        liveness: &Liveness,
        store_of: impl FnOnce(ReplicaId, Option<StoreId>) -> Option<StoreId>,
    ) -> bool {
        let mut known = self.known.lock();
        let Some(leader) = known.leader else { return false };
        if leader == self.me {
            return true;
        }
        let Some(store) = store_of(leader, known.store) else { return false };
        let now = liveness.incarnation(store);
        if known.contacted && known.incarnation.is_none() {
            known.incarnation = now;
        }
        now.is_some() && (known.incarnation == now || mutant!("old-life-leads"))
    }

    /// The leader hint for a peer: this replica and its term if it leads, or else the first term in which it may lead.
    pub(crate) fn hint(&self) -> (Option<ReplicaId>, u64) {
        let known = self.known();
        let leader = known.leader.filter(|it| *it == self.me);
        let resigned = self.resigned_term.load(Ordering::SeqCst) == known.term;
        (leader, known.term + u64::from(leader.is_none() && resigned))
    }

    /// Records a saved vote, and ends serving and any transfer. Returns false if the vote is stale or already known.
    pub(crate) fn observe_vote(&self, vote: HardState, now_ms: u64) -> bool {
        let (leader, term) = (vote.committed.then_some(vote.candidate), vote.term);
        {
            let mut known = self.known.lock();
            // A leader hint may have reported a later term already.
            if term < known.term || (known.leader == leader && known.term == term) {
                return false;
            }
            // A vote for a candidate starts no vote lease.
            let last_message_ms = if leader.is_some() { now_ms } else { 0 };
            *known = KnownLeader {
                leader,
                term,
                contacted: true,
                last_message_ms,
                ..KnownLeader::default()
            };
            if mutant!("transfer-ended-before-term") {
                self.transfer_target.store(0, Ordering::SeqCst);
            }
            self.serving_term.store(0, Ordering::SeqCst);
        }
        self.transfer_target.store(0, Ordering::SeqCst);
        true
    }

    /// Starts serving once the leader's no-op is applied. Returns false if this replica no longer leads in `term`.
    pub(crate) fn start_serving(&self, term: u64) -> bool {
        {
            let known = self.known.lock();
            if known.leader != Some(self.me) || known.term != term {
                return false;
            }
            self.serving_term.store(term, Ordering::Release);
        }
        self.notify();
        true
    }

    /// Leads and serves in `term` without a Raft instance: as the first leader of a new range, or after a quiesced
    /// election. The caller must keep an instance from being built. Returns false if a later term is known.
    pub(crate) fn lead_quiesced(&self, term: u64, lifecycle: &Lifecycle) -> bool {
        let mut known = self.known.lock();
        if known.term > term {
            return false;
        }
        *known = KnownLeader { leader: Some(self.me), term, ..KnownLeader::default() };
        // A request that finds this replica serving may build the instance, which must resume the term.
        lifecycle.set_resumes_term(true);
        self.serving_term.store(term, Ordering::Release);
        true
    }

    /// Stops serving before the Raft instance is closed.
    pub(crate) fn stop_serving(&self) {
        self.serving_term.store(0, Ordering::Release);
    }

    /// Gives up leadership after the Raft instance is closed. The replica must be elected again to lead.
    pub(crate) fn step_down(&self, context: &StoreContext) {
        let mut known = self.known.lock();
        self.serving_term.store(0, Ordering::SeqCst);
        if known.leader == Some(self.me) {
            known.leader = None;
            self.resigned_term.store(known.term, Ordering::SeqCst);
            context.note_leader_change();
        }
    }

    /// Only a mutant calls this: a promise not to vote must outlast the Raft instance.
    pub(crate) fn forget_promises(&self) {
        self.known.lock().last_message_ms = 0;
        self.fortification.forget_promises();
    }

    /// Takes the last leader from a stored vote, with its incarnation unknown. This replica does not lead, even if the
    /// vote names it.
    pub(crate) fn recall_leader(&self, vote: HardState) {
        let leader = (vote.committed && vote.candidate != self.me).then_some(vote.candidate);
        *self.known.lock() = KnownLeader { leader, term: vote.term, ..KnownLeader::default() };
    }

    /// Treats the first leader of a new range as live in `incarnation`, so that this replica does not campaign before
    /// that leader's first message.
    pub(crate) fn expect_leader(&self, incarnation: Option<u64>, now_ms: u64) {
        let mut known = self.known.lock();
        *known = KnownLeader { contacted: true, incarnation, last_message_ms: now_ms, ..*known };
    }

    /// Records a message from `leader`: it leads in the current incarnation of `store`.
    pub(crate) fn note_leader_message(
        &self,
        store: StoreId,
        leader: ReplicaId,
        context: &StoreContext,
    ) {
        let incarnation = context.liveness.incarnation(store);
        let mut known = self.known.lock();
        if known.leader == Some(leader) {
            known.contacted = true;
            known.store = Some(store);
            known.last_message_ms = context.now_ms();
            known.incarnation = incarnation.or(known.incarnation);
        }
    }

    /// Follows the leader that a hint names, without starting a vote lease. Returns false if the hint is stale.
    pub(crate) fn follow_hint(
        &self,
        leader: ReplicaId,
        term: u64,
        (store, incarnation): (StoreId, u64),
        has_live_leader: bool,
    ) -> bool {
        {
            let mut known = self.known.lock();
            // Two replicas may claim the range: a quiesced leader does not notice that it was deposed.
            let is_news = term > known.term || (term == known.term && !has_live_leader);
            if !is_news || known.leader == Some(self.me) {
                return false;
            }
            *known = KnownLeader {
                leader: Some(leader),
                term,
                contacted: true,
                store: Some(store),
                incarnation: Some(incarnation),
                last_message_ms: known.last_message_ms,
            };
            self.serving_term.store(0, Ordering::SeqCst);
        }
        self.fortification.release(term, None);
        self.notify();
        true
    }

    /// Forgets `leader`, which has reported that it leads in no term before `term`.
    pub(crate) fn forget_deposed(&self, leader: ReplicaId, term: u64, context: &StoreContext) {
        {
            let mut known = self.known.lock();
            if known.leader != Some(leader) || term <= known.term {
                return;
            }
            known.leader = None;
        }
        context.note_leader_change();
        self.notify();
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.transfer_target.load(Ordering::Acquire) != 0
    }

    /// Revokes the leader lease for a transfer to `target`. Returns false if another transfer is in flight.
    pub(crate) fn begin_transfer(&self, target: StoreId) -> bool {
        self.transfer_target
            .compare_exchange(0, target.get(), Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }

    /// Ends a failed transfer after the instance was closed. The range has no leader in `term` from then on.
    /// Returns false if a later term is known, whose leader stays.
    pub(crate) fn abort_transfer(&self, term: u64) -> bool {
        let early = mutant!("aborted-term-checked-before-lock").then(|| self.known().term);
        let mut known = self.known.lock();
        let is_current = early.unwrap_or(known.term) == term;
        if is_current {
            known.leader = None;
        }
        drop(known);
        self.end_transfer();
        is_current
    }

    /// Clears the transfer target. This is safe only once the replica has stopped serving in the transfer's term.
    pub(crate) fn end_transfer(&self) {
        self.transfer_target.store(0, Ordering::Release);
        self.notify();
    }

    /// Returns false if a quorum check is already in flight.
    pub(crate) fn begin_quorum_check(&self) -> bool {
        !self.checking_quorum.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn end_quorum_check(&self) {
        self.checking_quorum.store(false, Ordering::Release);
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.fences.load(Ordering::Acquire) != 0
    }

    /// Blocks reads until the matching [`Self::lower_fence`].
    pub(crate) fn raise_fence(&self) {
        self.fences.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn lower_fence(&self) {
        self.fences.fetch_sub(1, Ordering::AcqRel);
        self.notify();
    }

    /// The acknowledgements that this replica has received as leader.
    pub(crate) fn quorum_tracker(&self) -> &QuorumTracker {
        &self.quorum_tracker
    }

    /// The leader that this replica has fortified as follower.
    pub(crate) fn fortification(&self) -> &Fortification {
        &self.fortification
    }

    pub(crate) fn campaign_timer(&self) -> parking_lot::MutexGuard<'_, CampaignTimer> {
        self.campaign.lock()
    }

    /// Completes at the next change that may let a waiting request proceed. Call it before checking the condition.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    pub(crate) fn notify(&self) {
        self.changed.notify_waiters();
    }

    /// Makes `leader` the known leader, with its last message received `ago_ms` before now.
    #[cfg(test)]
    pub(crate) fn follow_since(
        &self,
        store: StoreId,
        leader: ReplicaId,
        ago_ms: u64,
        context: &StoreContext,
    ) {
        self.known.lock().leader = Some(leader);
        self.note_leader_message(store, leader, context);
        self.known.lock().last_message_ms -= ago_ms;
    }
}

#[cfg(test)]
mod tests {
    use cribwork_testkit::threads::{explore, join};

    use super::*;

    /// Records that replica `term` has won that term.
    fn elect(leadership: &Leadership, term: u64) {
        let vote = HardState { term, candidate: ReplicaId(term), committed: true };
        assert!(leadership.observe_vote(vote, 0));
    }

    /// The leader of term 1, which has begun a transfer to the next one.
    fn transferring() -> Leadership {
        let leadership = Leadership::new(ReplicaId(1));
        elect(&leadership, 1);
        assert!(leadership.start_serving(1) && leadership.may_serve(1, || true));
        assert!(leadership.begin_transfer(StoreId(2)));
        leadership
    }

    #[test]
    fn no_thread_serves_a_read_while_a_transfer_completes() {
        explore(|| {
            let leadership = transferring();
            let may_serve = || leadership.may_serve(1, || true);
            let changes = || join(|| leadership.start_serving(1), || elect(&leadership, 2));
            let (served, _) = join(may_serve, changes);
            assert!(!served && !may_serve(), "a deposed leader served a read");
        });
    }

    #[test]
    fn a_transfer_that_is_aborted_as_it_completes_keeps_the_new_leader() {
        explore(|| {
            let leadership = transferring();
            leadership.stop_serving();
            join(|| leadership.abort_transfer(1), || elect(&leadership, 2));
            assert_eq!(
                leadership.known().leader,
                Some(ReplicaId(2)),
                "the new leader was forgotten"
            );
        });
    }
}
