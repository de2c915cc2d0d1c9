//! Leader discovery: learning the leaders of many ranges without elections.
//!
//! A starting node does not know the leaders of its ranges, and idle leaders send nothing. Campaigning would find them
//! one range at a time, and wake all their replicas. Instead the node queries each peer that becomes live, in a few
//! messages, for all ranges without a known leader.
//!
//! The response is a hint, not a vote: it only saves a campaign. Store liveness reveals a dead leader. But a replica
//! that missed an election may keep following the deposed leader for as long as that store is live. So a replica that
//! refuses a vote because of its leader asks that leader whether it still leads. A deposed leader denies it, and one
//! that cannot reach a quorum steps down (CheckQuorum).

use std::sync::Arc;

use cribwork_types::StoreId;

use crate::format::kind;
use crate::format::leader_hint::{LeaderHint, LeaderQuery, encode_hints, encode_query};
use crate::replica::Replica;
use crate::replica::instance::ActiveInstance;
use crate::replica::state::activity::Event;

impl Replica {
    pub(crate) fn leader_query(&self) -> LeaderQuery {
        let (range, replica) = (self.range_id(), self.replica_id());
        LeaderQuery { range, replica, applied: self.applied_index() }
    }

    /// Tells the member on `store` that this replica leads in `term`.
    pub(crate) fn announce_leadership(&self, store: StoreId, term: u64) {
        let hint = LeaderHint { range: self.range_id(), leader: Some(self.replica_id()), term };
        self.context.send_discovery(store, kind::LEADER_HINTS, encode_hints(&[hint]));
    }

    /// Asks the store of this replica's leader whether it still leads.
    pub(crate) fn ask_leader(&self) {
        let Some(leader) = self.leader().leader.filter(|it| it.id != self.replica_id()) else {
            return;
        };
        self.ask_whether_leads(leader.store);
    }

    /// Asks `store` whether a replica of this range leads there.
    pub(crate) fn ask_whether_leads(&self, store: StoreId) {
        let question = encode_query(&[self.leader_query()]);
        self.context.send_discovery(store, kind::LEADER_CHECK, question);
    }

    /// Asks the leader to repeat its commit index, if this follower has unapplied entries and no recent message. The
    /// commit index is the last thing that a leader sends before it is idle, and that message may be lost.
    pub(crate) fn ask_if_behind(&self, active: &ActiveInstance) {
        let timeout = self.context.options.follower_delays().behind_timeout();
        if self.has_unapplied(active) && !self.within(Event::Message, timeout) {
            self.ask_leader();
        }
    }

    pub(super) fn has_unapplied(&self, active: &ActiveInstance) -> bool {
        active.log.bounds().1.is_some_and(|last| last.index > self.applied_index())
    }

    /// The hint for a member on `store`. A replica that is no longer a member gets the descriptor instead.
    pub(crate) fn hint_for(&self, store: StoreId, lost: LeaderQuery) -> Option<LeaderHint> {
        if self.descriptor().replica(lost.replica).is_none() {
            self.answer_non_member(store, lost.replica);
            return None;
        }
        let (leader, term) = self.leadership.hint();
        // An uninitialised replica has never led, so the leader that the peer remembers on this store was another
        // replica.
        let term = if self.is_initialised() { term } else { u64::MAX };
        Some(LeaderHint { range: lost.range, leader, term })
    }

    /// Handles a hint from `store`. A hint starts no vote lease.
    pub(crate) fn receive_hint(self: &Arc<Self>, store: StoreId, hint: LeaderHint) {
        let Some(incarnation) = self.context.liveness.incarnation(store) else { return };
        let Some(leader) = hint.leader else {
            return self.receive_denial(store, hint.term);
        };
        let is_member = self.descriptor().replica(leader).is_some_and(|it| it.store == store);
        if !is_member {
            return;
        }
        let led = self.has_live_leader();
        if !self.leadership.follow_hint(leader, hint.term, (store, incarnation), led) {
            return;
        }
        let leader = self.leader().leader;
        self.context.observer.leader_changed(self.range_id(), leader, hint.term, false);
        // A quiesced leader does not send its commit index unasked. An unapplied entry may be a split, whose new range
        // lacks this store's vote until it is applied.
        if self.active().is_some_and(|active| self.has_unapplied(&active)) {
            self.ask_leader();
        }
    }

    /// Handles a denial: the replica on `store` knows of `term` and does not lead. If it led this replica in an earlier
    /// term, the leader is now unknown and the fortification ends.
    fn receive_denial(&self, store: StoreId, term: u64) {
        self.leadership.fortification().release(term, Some(store));
        let led_from = self.leader().leader.filter(|it| it.id != self.replica_id());
        if let Some(leader) = led_from.filter(|it| it.store == store) {
            self.leadership.forget_deposed(leader.id, term, &self.context);
        }
    }
}
