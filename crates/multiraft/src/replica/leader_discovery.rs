//! Who leads what, asked in bulk.
//!
//! A node that starts does not know who leads the ranges that it holds, and idle leaders send nothing.
//! Campaigning would find out, one range after the other, and wake every replica of all of them. So it asks
//! each peer that comes to life, in a few messages, for all ranges without a known leader.
//!
//! What a peer answers is a hint, not a vote: it spares a campaign. A leader that dies is noticed by the life
//! of its store. One that is deposed is succeeded by somebody who knows, but may be believed for as long as its
//! store lives, by whoever missed that. So a member that refuses its vote because of a leader asks that
//! one whether it still leads, and is told if it does not. Asked like that, a leader that no majority hears
//! gives up.

use std::sync::Arc;
use std::time::Duration;

use cribwork_types::StoreId;

use crate::format::kind;
use crate::format::leader_hint::{LeaderHint, LeaderQuery, encode_hints, encode_query};
use crate::replica::Replica;
use crate::replica::instance::ActiveInstance;
use crate::replica::state::activity::Event;

/// How long a follower that is behind hears nothing before it asks.
const BEHIND_TIMEOUT: Duration = Duration::from_secs(1);

impl Replica {
    pub(crate) fn lost(&self) -> LeaderQuery {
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
        let question = encode_query(&[self.lost()]);
        self.context.send_discovery(store, kind::LEADER_CHECK, question);
    }

    /// The last thing that a leader sends before it has nothing to do is how far its log is committed, and
    /// that may be lost. A follower that has more in its log than it has applied, and hears nothing,
    /// asks: a leader that is ahead of whoever asks repeats it.
    pub(crate) fn ask_if_behind(&self, active: &ActiveInstance) {
        if self.has_unapplied(active) && !self.within(Event::Message, BEHIND_TIMEOUT) {
            self.ask_leader();
        }
    }

    fn has_unapplied(&self, active: &ActiveInstance) -> bool {
        active.log.bounds().1.is_some_and(|last| last.index > self.applied_index())
    }

    /// What to tell a member on `store` that does not know its leader. Whoever is no member any more
    /// hears that instead.
    pub(crate) fn hint_for(&self, store: StoreId, lost: LeaderQuery) -> Option<LeaderHint> {
        if self.descriptor().replica(lost.replica).is_none() {
            self.answer_non_member(store, lost.replica);
            return None;
        }
        let (leader, term) = self.leadership.hint();
        // An uninitialised replica has never led, so the leader that the peer remembers on this store was another replica.
        let term = if self.is_initialised() { term } else { u64::MAX };
        Some(LeaderHint { range: lost.range, leader, term })
    }

    /// A store says that its replica leads. No promise goes with it.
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
        // A cold leader does not say by itself how far its log is committed. What waits for that may be a split, whose
        // new range lacks this store's vote until then.
        if self.active().is_some_and(|active| self.has_unapplied(&active)) {
            self.ask_leader();
        }
    }

    /// A store says that its replica does not lead in `term`, which is the newest that it knows of. Whoever
    /// was led by it in an earlier one is led by nobody that is known, and has promised nobody anything.
    fn receive_denial(&self, store: StoreId, term: u64) {
        self.leadership.fortification().release(term, Some(store));
        let led_from = self.leader().leader.filter(|it| it.id != self.replica_id());
        if let Some(leader) = led_from.filter(|it| it.store == store) {
            self.leadership.forget_deposed(leader.id, term, &self.context);
        }
    }
}
