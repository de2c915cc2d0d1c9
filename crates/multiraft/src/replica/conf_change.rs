//! Conf changes: adding learners, promoting them, and removing members.
//!
//! Raft's membership entries are the source of truth. Applying one updates the descriptor in the same batch and raises
//! `conf_ver` by one. A change of several voters takes two steps, through a *joint* membership in which both voter sets
//! must agree (Ongaro's thesis, 4.3). A leader that finds a joint membership leaves it, whichever leader entered it.
//!
//! Invariants:
//! * The voters change only on fresh evidence. The leader commits an empty entry, which proves a quorum of the old
//!   voters. Every learner to be promoted, and a quorum of the new voters, must then store that entry too.
//! * A leader is never removed: leadership is transferred first.
//! * One change runs at a time, and none is based on another leader's view.
//! * A change is proposed only if the membership that it was checked against is the last in the log. A change that timed
//!   out may be there and not yet applied.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cribwork_transport::{Class, Message};
use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, strikes};
use cribwork_types::{
    RangeDescriptor, ReplicaDescriptor, ReplicaId, ReplicaRole, RuntimeExt, StoreId, WriteBatch,
};

use crate::error::{CATCHING_UP, RaftError};
use crate::format::kind;

use crate::options::READ_INDEX_ATTEMPT;
use crate::replica::Replica;
use crate::replica::instance::{ActiveInstance, ChangeBasis, ChangeError, ConfChange, WriteError};

/// How long a conf change waits for a learner to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between two checks of a member's progress.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(20);
/// How long a conf change waits for a quorum of the new voters. Older responses would prove too little.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);
/// How long [`Quirk::LeaveJoint`] waits for a conf change at most, in milliseconds: a round trip or two.
const STAY_MAX_MS: u64 = 30;
/// How long a conf change may take once it is proposed.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// A conf change: one change of a range's members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaChange {
    /// Adds a member that receives data but does not vote. Does nothing if it is already a member.
    AddLearner {
        /// Its id, which must never have been used.
        id: ReplicaId,
        /// Its store, which must have no replica of the range.
        store: StoreId,
    },
    /// Promotes learners and removes members atomically. Members already in the requested state are ignored.
    /// If both lists are empty, it only waits for the learners on live stores to catch up.
    Members {
        /// Learners to promote to voters.
        promote: Vec<ReplicaId>,
        /// Learners or voters to remove; never the leader.
        remove: Vec<ReplicaId>,
    },
}

impl Replica {
    /// Makes a conf change and returns the resulting descriptor. The call is idempotent.
    ///
    /// # Errors
    /// [`RaftError::NotLeader`]. [`RaftError::Refused`] for an invalid change. [`RaftError::ChangeFailed`] if the
    /// change may be retried: either nothing happened, or only its first step, which the range's leader completes by
    /// itself.
    pub async fn change_replicas(
        self: &Arc<Self>,
        change: ReplicaChange,
    ) -> Result<Arc<RangeDescriptor>, RaftError> {
        let range = self.range_id();
        let busy = RaftError::ChangeFailed { range, why: "another conf change is in progress" };
        let _one_at_a_time = self.proposals.try_lock_conf_change().ok_or(busy)?;
        let term = self.token().await?.term();
        // Check only now: this leader has applied everything from earlier terms, and its own merge steps wait for this
        // change.
        if self.is_merging() && !mutant!("split-while-pinned") {
            return Err(RaftError::ChangeFailed { range, why: "it is about to be merged" });
        }
        if self.descriptor().is_joint() {
            self.leave_joint(term).await?;
        }
        let basis = self.change_basis(term);
        if self.descriptor().is_joint() {
            return Err(RaftError::ChangeFailed {
                range,
                why: "another conf change is in progress",
            });
        }
        match change {
            ReplicaChange::AddLearner { id, store } => self.add_learner(basis, id, store).await?,
            ReplicaChange::Members { promote, remove }
                if promote.is_empty() && remove.is_empty() =>
            {
                let descriptor = self.descriptor();
                for member in &descriptor.replicas {
                    if !member.role.votes() && self.context.liveness.is_live(member.store) {
                        self.wait_for_learner(term, member.id).await?;
                    }
                }
                return Ok(descriptor);
            }
            ReplicaChange::Members { promote, remove } => {
                self.change_voters(basis, promote, remove).await?;
            }
        }
        self.context.metrics.membership_changes.inc();
        Ok(self.descriptor())
    }

    /// The basis of a change in `term`. Call it before reading the descriptor that the change is checked against.
    fn change_basis(&self, term: u64) -> ChangeBasis {
        ChangeBasis { term, members_at: self.applied.record().members_at }
    }

    async fn add_learner(
        self: &Arc<Self>,
        basis: ChangeBasis,
        id: ReplicaId,
        store: StoreId,
    ) -> Result<(), RaftError> {
        let range = self.range_id();
        let descriptor = self.descriptor();
        match (descriptor.replica(id), descriptor.replica_on(store)) {
            (Some(known), _) if known.store == store => return Ok(()),
            (None, None) => {}
            _ => {
                let why = format!("store {store} or replica {id} is already a member");
                return Err(RaftError::Refused { range, why });
            }
        }
        if descriptor.replicas.iter().any(|member| member.id > id) {
            // A store's tombstone holds the highest id that it has destroyed, and it accepts no lower one.
            let why = format!("replica id {id} is not new");
            return Err(RaftError::Refused { range, why });
        }
        self.context.note_peer(store);
        self.propose_conf_change(basis, ConfChange::AddLearner(id, store)).await
    }

    async fn change_voters(
        self: &Arc<Self>,
        basis: ChangeBasis,
        promote: Vec<ReplicaId>,
        remove: Vec<ReplicaId>,
    ) -> Result<(), RaftError> {
        let range = self.range_id();
        let descriptor = self.descriptor();
        let refused = |why: String| RaftError::Refused { range, why };
        if remove.contains(&self.replica_id()) {
            return Err(refused("cannot remove the leader: transfer leadership first".into()));
        }
        let (mut incoming, mut outgoing, mut learners) =
            (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for id in promote {
            match descriptor.replica(id).map(|member| member.role) {
                Some(ReplicaRole::Learner) if !remove.contains(&id) => drop(incoming.insert(id)),
                Some(role) if role.votes() => {}
                _ => return Err(refused(format!("replica {id} is not a learner of the range"))),
            }
        }
        for id in remove {
            match descriptor.replica(id).map(|member| member.role) {
                Some(ReplicaRole::Learner) => drop(learners.insert(id)),
                Some(_) => drop(outgoing.insert(id)),
                None => {}
            }
        }
        if incoming.is_empty() && outgoing.is_empty() && learners.is_empty() {
            return Ok(());
        }
        for id in &incoming {
            self.wait_for_learner(basis.term, *id).await?;
        }
        if !incoming.is_empty() || !outgoing.is_empty() {
            self.commit_empty_entry().await?;
            // A learner may have died since it caught up.
            for id in incoming.iter().filter(|_| !mutant!("dead-learner-promoted")) {
                self.wait_for_learner(basis.term, *id).await?;
            }
            let will_vote = |member: &&ReplicaDescriptor| {
                incoming.contains(&member.id)
                    || (member.role.votes() && !outgoing.contains(&member.id))
            };
            let voters: Vec<_> = descriptor.replicas.iter().filter(will_vote).copied().collect();
            self.wait_for_quorum(&voters).await?;
        }
        self.propose_conf_change(basis, ConfChange::Voters { incoming, outgoing, learners }).await
    }

    /// Commits an entry that no member had before. In an idle range, a dead member has all earlier entries, and a
    /// member whose disk hangs still answers heartbeats.
    async fn commit_empty_entry(self: &Arc<Self>) -> Result<(), RaftError> {
        if mutant!("voters-changed-on-old-evidence") {
            return Ok(());
        }
        let range = self.range_id();
        let token = self.token().await?;
        self.flush_followers();
        match self.propose(&token, WriteBatch::new()).await {
            Ok(_) => Ok(()),
            Err(error @ (RaftError::NotLeader { .. } | RaftError::Shutdown)) => Err(error),
            Err(error) => {
                tracing::debug!(%range, %error, "the empty entry before a conf change failed");
                Err(RaftError::ChangeFailed { range, why: "its voters did not commit an entry" })
            }
        }
    }

    /// Waits until a quorum of the future `voters` has what this leader has applied, on stores that are live and have
    /// not announced a stop. Without such a quorum, the range could neither finish the change nor undo it.
    async fn wait_for_quorum(
        self: &Arc<Self>,
        voters: &[ReplicaDescriptor],
    ) -> Result<(), RaftError> {
        let runtime = &self.context.runtime;
        let liveness = &self.context.liveness;
        let deadline = runtime.now() + self.context.timeout_for(QUORUM_TIMEOUT, 2);
        let active = self.instance().await?;
        let wanted = self.applied_index();
        let counts = |voter: &&ReplicaDescriptor| {
            let has_entry = voter.id == self.replica_id()
                || active.raft.matched(voter.id).is_some_and(|index| index >= wanted);
            let is_stopping =
                liveness.is_stopping(voter.store) && !mutant!("stopping-voter-counts");
            has_entry && liveness.is_live(voter.store) && !is_stopping
        };
        while voters.iter().filter(counts).count() <= voters.len() / 2 {
            if runtime.now() >= deadline {
                let why = "too few of the remaining voters are live and have caught up";
                return Err(RaftError::ChangeFailed { range: self.range_id(), why });
            }
            runtime.sleep(CATCH_UP_PAUSE).await;
        }
        Ok(())
    }

    /// Waits until the learner has the entries that this leader has applied so far.
    async fn wait_for_learner(
        self: &Arc<Self>,
        term: u64,
        learner: ReplicaId,
    ) -> Result<(), RaftError> {
        let range = self.range_id();
        let runtime = self.context.runtime.clone();
        let deadline = runtime.now() + CATCH_UP_TIMEOUT;
        let active = self.instance().await?;
        let (wanted, before) = (self.applied_index(), active.raft.matched(learner));
        while active.raft.matched(learner).is_none_or(|index| index < wanted) {
            if !self.still_leads(term, Duration::MAX) {
                return Err(self.not_leader());
            }
            if runtime.now() >= deadline {
                // On a slow link, its entries may wait behind those of other ranges.
                let store = self.descriptor().replica(learner).map(|member| member.store);
                let is_queued = store.is_some_and(|store| self.context.is_saturated(store));
                let advances = is_queued || active.raft.matched(learner) > before;
                let why = if advances { CATCHING_UP } else { "the new member is behind" };
                return Err(RaftError::ChangeFailed { range, why });
            }
            runtime.sleep(CATCH_UP_PAUSE).await;
        }
        Ok(())
    }

    /// Leaves a joint membership for its incoming voter set.
    async fn leave_joint(self: &Arc<Self>, term: u64) -> Result<(), RaftError> {
        let range = self.range_id();
        let basis = self.change_basis(term);
        let descriptor = self.descriptor();
        let me = descriptor.replica(self.replica_id());
        if me.is_none_or(|me| me.role == ReplicaRole::Outgoing) {
            // An outgoing leader transfers leadership to a remaining voter, which completes the change.
            self.transfer_to_remaining_voter(&descriptor).await?;
            return Err(RaftError::ChangeFailed { range, why: "its leader has just moved" });
        }
        self.propose_conf_change(basis, ConfChange::LeaveJoint).await
    }

    async fn transfer_to_remaining_voter(
        self: &Arc<Self>,
        descriptor: &RangeDescriptor,
    ) -> Result<(), RaftError> {
        let stays = |member: &ReplicaDescriptor| member.role != ReplicaRole::Outgoing;
        let mut last = self.not_leader();
        for voter in descriptor.voters().filter(stays) {
            match self.transfer_leader(voter.store).await {
                Ok(()) => return Ok(()),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Proposes a change and waits until it is applied here.
    async fn propose_conf_change(
        self: &Arc<Self>,
        basis: ChangeBasis,
        change: ConfChange,
    ) -> Result<(), RaftError> {
        let range = self.range_id();
        let runtime = self.context.runtime.clone();
        let deadline = runtime.now() + CHANGE_TIMEOUT;
        loop {
            let active = self.instance().await?;
            let left = deadline.saturating_sub(runtime.now());
            let late = RaftError::ChangeFailed { range, why: "timed out waiting for the commit" };
            let stay = match strikes(Quirk::LeaveJoint) {
                true => Duration::from_millis(runtime.random_u64() % STAY_MAX_MS),
                false => left,
            };
            let written = active.raft.change_members(basis, change.clone());
            let written = runtime.timeout(stay.min(left), written);
            match written.await.map_err(|_| late)? {
                Ok(()) => return Ok(()),
                Err(ChangeError::Refused(why)) => {
                    return Err(RaftError::ChangeFailed { range, why });
                }
                Err(ChangeError::Write(WriteError::LeaseExpired)) => {
                    self.prove_or_fail(&active, left).await?;
                }
                Err(ChangeError::Write(WriteError::Fatal(why))) => {
                    return Err(RaftError::Fatal { range, why });
                }
                Err(ChangeError::Write(WriteError::NotLeader | WriteError::Discarded)) => {
                    return Err(self.not_leader());
                }
            }
        }
    }

    async fn prove_or_fail(
        self: &Arc<Self>,
        active: &ActiveInstance,
        left: Duration,
    ) -> Result<(), RaftError> {
        match self.read_index(active, left.min(READ_INDEX_ATTEMPT)).await {
            Ok(_) => Ok(()),
            Err(WriteError::LeaseExpired) if !left.is_zero() && self.leader().is_self => Ok(()),
            Err(_) => Err(self.not_leader()),
        }
    }

    /// Leaves a joint membership in the background. The ticker calls this until the membership is no longer joint.
    pub(crate) fn finish_joint(self: &Arc<Self>) {
        let term = self.leadership.serving_term();
        if term == 0 || !self.descriptor().is_joint() || mutant!("joint-left") {
            return;
        }
        let replica = self.clone();
        self.context.runtime.spawn(Box::pin(async move {
            let Some(_one_at_a_time) = replica.proposals.try_lock_conf_change() else { return };
            if replica.descriptor().is_joint()
                && let Err(error) = replica.leave_joint(term).await
            {
                tracing::info!(range = %replica.range_id(), %error, "cannot leave the joint membership yet");
            }
        }));
    }

    /// Sends the descriptor to a sender that it does not list, so that a removed replica finds out.
    pub(crate) fn answer_non_member(&self, store: StoreId, non_member: ReplicaId) {
        let descriptor = self.descriptor();
        if self.is_initialised() && descriptor.replica(non_member).is_none() {
            self.send_removed(store, non_member, &descriptor);
        }
    }

    /// Tells replica `id` on `store` that it is not a member of the range, whose descriptor is `now`.
    pub(crate) fn send_removed(&self, store: StoreId, id: ReplicaId, now: &RangeDescriptor) {
        let message = Message {
            range: now.id,
            from: self.id,
            to: id,
            kind: kind::REMOVED,
            call: 0,
            payload: now.encode(),
        };
        self.context.send(store, Class::Control, message);
    }
}
