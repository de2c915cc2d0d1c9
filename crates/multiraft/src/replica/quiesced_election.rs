//! Elections among quiesced replicas, without building Raft instances (docs/decisions/0032).
//!
//! After a node failure or a cluster restart, thousands of idle ranges need a leader. An instance on each member costs
//! far more than the election itself, which is a comparison of two log ids and one durable vote per member. So this
//! module decides the simple case, by Raft's rules and with openraft's messages. Either side may have an instance, and
//! the other cannot tell. openraft handles the rest: differing logs, unapplied entries, a term that is taken, and conf
//! changes.
//!
//! Invariants:
//! * The stored vote is read and written only while no instance exists or can be built.
//! * A vote is granted only in a term above the stored one and to a log that ends at the same entry. It is durable
//!   before the response is sent.
//! * The winner has applied its whole log, and so everything ever committed. It may evaluate commands at once. It
//!   serves reads only after an entry of its own term is applied, which its first instance appends
//!   ([`crate::replica::read`]).

use std::io;
use std::sync::Arc;

use cribwork_transport::{Class, Message};
use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, hold_up};
use cribwork_types::{BoxFuture, ReplicaDescriptor, StoreId};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::context::events::RangeChange;
use crate::format::kind;
use crate::format::log_id::{HardState, LogId};
use crate::format::message::{Ballot, Candidacy};
use crate::log::RangeLog;
use crate::replica::Replica;
use crate::replica::state::lifecycle::BuildLock;

/// The on-disk state of a quiesced replica. No other task changes it while this is held.
struct Stored<'r> {
    log: Arc<RangeLog>,
    vote: HardState,
    /// The last log entry, which is applied.
    last: LogId,
    lock: BuildLock<'r>,
}

/// Why a quiesced election produced no leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotElected {
    /// No quorum accepts this candidate now. An instance would do no better.
    Refused,
    /// This is not the simple case.
    NeedsInstance,
}

impl From<io::Error> for NotElected {
    /// Building the instance hits the error again, and reports it.
    fn from(_: io::Error) -> Self {
        Self::NeedsInstance
    }
}

/// One round of vote or pre-vote requests to the other voters.
struct VoteRound {
    candidacy: Candidacy,
    answers: FuturesUnordered<BoxFuture<(StoreId, Option<Ballot>)>>,
    /// The number of other voters needed for a quorum.
    needed: usize,
}

impl VoteRound {
    /// The store of the next voter that grants, or `None` once all have responded or timed out.
    async fn next_grant(&mut self) -> Result<Option<StoreId>, NotElected> {
        while let Some((store, ballot)) = self.answers.next().await {
            let Some(ballot) = ballot else { continue };
            let is_taken = !ballot.granted && ballot.vote.term >= self.candidacy.vote.term;
            if is_taken || (ballot.last != self.candidacy.last && !mutant!("cold-vote-blind")) {
                return Err(NotElected::NeedsInstance);
            }
            if ballot.granted {
                return Ok(Some(store));
            }
        }
        Ok(None)
    }

    /// The stores of the first voters that form a quorum with the candidate.
    async fn quorum(&mut self) -> Result<Vec<StoreId>, NotElected> {
        let mut agreed = Vec::new();
        while agreed.len() < self.needed {
            agreed.push(self.next_grant().await?.ok_or(NotElected::Refused)?);
        }
        Ok(agreed)
    }
}

impl Replica {
    /// Returns `None` unless this is a quiesced follower with nothing in flight that has applied its whole log. Its
    /// descriptor then holds the newest membership in the log.
    fn stored<'r>(&self, lock: BuildLock<'r>) -> Option<Stored<'r>> {
        let follows_quiesced = self.active().is_none() && !self.leadership.is_elected();
        if !follows_quiesced || !self.is_quiet() || self.context.is_stopping() {
            return None;
        }
        let log = self.open_log().ok()?;
        let (vote, last) = (log.vote()?, log.bounds().1?);
        let is_applied = self.applied.record().position == Some(last) || mutant!("cold-unapplied");
        is_applied.then_some(Stored { log, vote, last, lock })
    }

    /// Like [`Replica::stored`], for a candidate.
    async fn candidate(&self) -> Result<Stored<'_>, NotElected> {
        let lock = self.lifecycle.lock().await;
        // It may have been elected since the ticker checked.
        if self.leadership.is_elected() {
            return Err(NotElected::Refused);
        }
        let is_member = self.descriptor().replica(self.replica_id()).is_some();
        self.stored(lock).filter(|_| is_member).ok_or(NotElected::NeedsInstance)
    }

    /// Like [`Replica::candidate`], if the vote and log are unchanged. A candidate releases the lock while it waits for
    /// responses, because other tasks may need to vote or build an instance.
    async fn still_stored(&self, vote: HardState, last: LogId) -> Result<Stored<'_>, NotElected> {
        let stored = self.candidate().await?;
        match (stored.vote, stored.last) == (vote, last) {
            true => Ok(stored),
            false => Err(NotElected::Refused),
        }
    }

    /// Durably votes for a candidate on `store`. Returns false if this replica has fortified a leader.
    async fn cast(
        self: &Arc<Self>,
        stored: &Stored<'_>,
        vote: HardState,
        store: StoreId,
    ) -> io::Result<bool> {
        if !self.leadership.fortification().grant_vote(
            &self.context.support,
            vote.term,
            store,
            false,
        ) {
            return Ok(false);
        }
        stored.log.save_vote(vote).await?;
        self.lifecycle.note_quiesced_vote(&stored.lock, vote);
        self.vote_changed(vote);
        Ok(true)
    }

    /// Answers a vote or pre-vote request. A quiesced replica builds no instance in the simple case.
    pub(crate) fn deliver_vote(self: &Arc<Self>, from: StoreId, request: Message) {
        if self.active().is_some() {
            return self.deliver(from, request);
        }
        let replica = self.clone();
        self.context.runtime.spawn(Box::pin(async move {
            match replica.vote_quiesced(from, &request).await {
                Some(ballot) => replica.context().answer(from, &request, ballot.encode()),
                None => replica.deliver(from, request),
            }
        }));
    }

    async fn vote_quiesced(self: &Arc<Self>, from: StoreId, request: &Message) -> Option<Ballot> {
        let asked = Candidacy::decode(request.payload.clone()).ok().filter(|it| !it.transfer)?;
        // Do not wait for the lock: messages queued for an instance are bounded, but tasks are not.
        let stored = self.stored(self.lifecycle.try_lock()?)?;
        let ballot = |vote, granted| Some(Ballot { vote, granted, last: Some(stored.last) });
        if !self.may_grant(from, request.from, false) {
            return ballot(stored.vote, false);
        }
        let is_level = asked.last == Some(stored.last) || mutant!("cold-vote-blind");
        if !is_level || asked.vote.term <= stored.vote.term || asked.vote.committed {
            return None;
        }
        if request.kind == kind::PRE_VOTE {
            return ballot(stored.vote, true);
        }
        match self.cast(&stored, asked.vote, from).await.ok()? {
            true => ballot(asked.vote, true),
            false => ballot(stored.vote, false),
        }
    }

    /// Campaigns without an instance: a pre-vote, a vote, and a leader hint to those that voted.
    pub(crate) async fn campaign_quiesced(self: &Arc<Self>) -> Result<(), NotElected> {
        let stored = self.candidate().await?;
        let (before, last, voters) = (stored.vote, stored.last, self.other_voters());
        drop(stored);
        // A leader hint may have reported a term that this replica did not vote in.
        let term = before.term.max(self.leader().term).saturating_add(1);
        let vote = HardState { term, candidate: self.replica_id(), committed: false };
        let candidacy = Candidacy { vote, last: Some(last), transfer: false };
        self.vote_round(kind::PRE_VOTE, candidacy, &voters).quorum().await?;
        hold_up(Quirk::HeldCampaign, &*self.context.runtime).await;

        let (stored, home) = (self.still_stored(before, last).await?, self.context.options.store);
        if !self.may_grant(home, vote.candidate, false) || !self.cast(&stored, vote, home).await? {
            return Err(NotElected::Refused);
        }
        drop(stored);
        let mut vote_round = self.vote_round(kind::VOTE, candidacy, &voters);
        let mut agreed = vote_round.quorum().await?;
        self.become_leader(self.still_stored(vote, last).await?).await?;

        // Announce to each voter only after its response: saving the vote later would erase the hint.
        agreed.iter().for_each(|store| self.announce_leadership(*store, term));
        while let Ok(Some(store)) = vote_round.next_grant().await.inspect_err(|_| self.wake()) {
            self.announce_leadership(store, term);
            agreed.push(store);
        }
        let stores = voters.iter().map(|voter| voter.store);
        let lock = self.lifecycle.lock().await;
        self.lifecycle.note_uninformed(&lock, stores.filter(|store| !agreed.contains(store)));
        Ok(())
    }

    fn other_voters(&self) -> Vec<ReplicaDescriptor> {
        self.descriptor().voters().filter(|voter| voter.id != self.replica_id()).collect()
    }

    /// Sends the request to those of `others` whose stores run.
    fn vote_round(
        &self,
        kind: u8,
        candidacy: Candidacy,
        others: &[ReplicaDescriptor],
    ) -> VoteRound {
        let (range, from) = (self.range_id(), self.replica_id());
        let ask = |voter: &ReplicaDescriptor| -> BoxFuture<_> {
            let (context, store, payload) = (self.context.clone(), voter.store, candidacy.encode());
            let request = Message { range, from, to: voter.id, kind, call: 0, payload };
            Box::pin(async move {
                let limit = context.options.vote_timeout();
                let answer = context.call(store, Class::Control, request, limit).await;
                (store, answer.ok().and_then(|bytes| Ballot::decode(bytes).ok()))
            })
        };
        let alive = others.iter().filter(|voter| self.context.liveness.is_heard(voter.store));
        VoteRound { candidacy, answers: alive.map(ask).collect(), needed: others.len().div_ceil(2) }
    }

    /// Becomes leader after a quorum has granted the stored vote.
    async fn become_leader(&self, stored: Stored<'_>) -> Result<(), NotElected> {
        let (context, term) = (self.context(), stored.vote.term);
        // openraft resumes as a leader under a committed vote only.
        stored.log.save_vote(HardState { committed: true, ..stored.vote }).await?;
        if !self.leadership.lead_quiesced(term, &self.lifecycle) {
            return Err(NotElected::Refused);
        }
        context.metrics.elected_cold.inc();
        context.events.record(self.range, RangeChange::Elected(term));
        context.note_leader_change();
        self.leadership.notify();
        context.observer.leader_changed(self.range_id(), self.leader().leader, term, true);
        Ok(())
    }

    /// Wakes a quiesced leader if a member is back that has missed its last entries or its quiesced election. That
    /// member may lack entries or still consider itself leader, and an instance replicates to it until it has caught
    /// up. Returns true if there is such a member.
    pub(crate) fn wake_for_uninformed(self: &Arc<Self>) -> bool {
        let is_live = |store: &StoreId| self.context.liveness.is_live(*store);
        let is_back = self.lifecycle.any_uninformed(is_live);
        if is_back {
            self.wake();
        }
        is_back
    }
}

#[cfg(test)]
mod tests;
