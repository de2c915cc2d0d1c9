//! The next step that an [`Operator`] needs.
//!
//! An operator describes a target state, not a procedure: [`next_step`](crate::next_step) derives the next step from the range's current
//! state. So it is harmless if a step is lost, repeated or made by another actor, and a new placement leader can
//! continue from a half-finished change.

use cribwork_types::{
    RangeDescriptor, RangeId, ReplicaDescriptor, ReplicaId, ReplicaRole, StoreId,
};

use crate::schedulers::growth::{self, Growth};
use crate::schedulers::heads;
use crate::schedulers::merge::{are_neighbours, is_top};
use crate::schedulers::repair::learners;
use crate::schedulers::replica_ledger::ReplicaLedger;
use crate::{IndexedView, Operator, PlacementPolicy, RangeView, StoreState, StoreView};

/// The next step of an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Ask the leader to transfer its leadership.
    TransferLeader {
        /// The new leader's store.
        to: StoreId,
    },
    /// Ask the leader to add a learner.
    AddLearner {
        /// The learner's store.
        store: StoreId,
    },
    /// Ask the leader to promote learners once they have caught up, and to remove members, in one conf change.
    ChangeMembers {
        /// The learners to promote.
        promote: Vec<ReplicaId>,
        /// The members to remove.
        remove: Vec<ReplicaId>,
    },
    /// Merge the range into its left neighbour. Both are on the same stores, all of which are live, and neither has a
    /// learner.
    Merge {
        /// The left neighbour.
        into: RangeId,
    },
    /// Nothing can be done yet.
    Wait {
        /// What the operator is waiting for.
        why: String,
    },
    /// The range has reached the target state.
    Done,
    /// Cancel the operator, because it is obsolete or unsafe.
    Abort {
        /// The reason.
        why: String,
    },
}

fn wait(why: impl Into<String>) -> Step {
    Step::Wait { why: why.into() }
}

fn abort(why: impl Into<String>) -> Step {
    Step::Abort { why: why.into() }
}

impl IndexedView {
    /// The range to whose leader the next step of `operator` goes, if it is not the operator's own: a merge first
    /// removes the learners of its target, because no other operator can while it runs. The merged range gets new
    /// non-voters.
    pub fn step_target(&self, operator: &Operator) -> Option<&RangeView> {
        let Operator::Merge { into, .. } = *operator else { return None };
        self.range(into).filter(|it| learners(it).count() > 0)
    }

    /// See [`next_step`](crate::next_step).
    pub fn next_step(
        &self,
        operator: &Operator,
        range: &RangeView,
        policy: &PlacementPolicy,
    ) -> Step {
        let leader = free_leader(range);
        let descriptor = &range.descriptor;
        match (*operator, leader) {
            (Operator::Merge { into, .. }, _) => merge(range, into, self, policy),
            (_, Err(why)) => wait(why),
            (Operator::TransferLeader { from, to, .. }, Ok(leader)) => {
                let voter = descriptor.replica_on(to).filter(|replica| replica.role.votes());
                match leader {
                    store if store == to => Step::Done,
                    store if store != from => abort(format!("store {store} is now the leader")),
                    _ if voter.is_none() => abort(format!("store {to} no longer holds a voter")),
                    _ => Step::TransferLeader { to },
                }
            }
            (Operator::ChangeReplicas { add: Some(store), .. }, _)
                if self.adds_non_voter(operator, policy) =>
            {
                match descriptor.replica_on(store) {
                    Some(_) => Step::Done,
                    None => Step::AddLearner { store },
                }
            }
            (Operator::ChangeReplicas { add, remove, .. }, Ok(leader)) => {
                Change { range, view: self, policy, leader }.towards(add, remove)
            }
        }
    }
}

/// The store of the range's leader, or the reason why no step can be sent to it now.
fn free_leader(range: &RangeView) -> Result<StoreId, &'static str> {
    if range.descriptor.is_joint() {
        // No other change may start during a joint configuration. The leader leaves it automatically.
        return Err("its leader is finishing a conf change");
    }
    range.leader.map(|leader| leader.store).ok_or("it has no leader")
}

/// The next step of merging `range` into its left neighbour: first its replicas move to that range's stores, and then
/// it is merged.
fn merge(range: &RangeView, into: RangeId, view: &IndexedView, policy: &PlacementPolicy) -> Step {
    let source = &range.descriptor;
    let Some(target_view) = view.range(into) else {
        return abort(format!("range {into} no longer exists"));
    };
    let target = &target_view.descriptor;
    if target.span.contains(&source.span.start) {
        return Step::Done;
    }
    if is_top(source) {
        return abort("the empty range above all user keys is never merged");
    }
    if let Some(why) = heads::merge_blocker([&**target, &**source]) {
        return abort(why);
    }
    if let Some(why) = view.rules().merge_blocker(&source.span.start) {
        return abort(why);
    }
    if !are_neighbours(target, source) {
        return abort(format!("range {into} is no longer its left neighbour"));
    }
    // Every replica must take part. The operator does not wait for a store, because that would block repairs of both
    // ranges.
    let is_live = |store| view.store(store).is_some_and(|store| store.is_live(policy));
    let mut stores = source.replicas.iter().chain(&target.replicas).map(|member| member.store);
    if let Some(silent) = stores.find(|store| !is_live(*store)) {
        return abort(format!("store {silent} is down"));
    }
    let leader = match free_leader(range) {
        Ok(leader) => leader,
        Err(why) => return wait(why),
    };
    if let Err(why) = free_leader(target_view) {
        return wait(format!("range {into}: {why}"));
    }
    if view.step_target(&Operator::Merge { range: source.id, into }).is_some() {
        let remove = learners(target_view).map(|learner| learner.id).collect();
        return Step::ChangeMembers { promote: Vec::new(), remove };
    }
    let change = Change { range, view, policy, leader };
    change.align(target).unwrap_or(Step::Merge { into })
}

/// A replica change of a range that has a leader and is not in a joint configuration.
struct Change<'a> {
    range: &'a RangeView,
    view: &'a IndexedView,
    policy: &'a PlacementPolicy,
    leader: StoreId,
}

impl Change<'_> {
    /// The next step of [`Operator::ChangeReplicas`].
    fn towards(&self, add: Option<StoreId>, remove: Option<StoreId>) -> Step {
        let descriptor = &self.range.descriptor;
        let votes = |store| descriptor.replica_on(store).is_some_and(|it| it.role.votes());
        // An even number always gains a single voter, so it needs no ledger.
        let is_odd = !descriptor.voters().count().is_multiple_of(2);
        match (add, remove.filter(|store| descriptor.replica_on(*store).is_some())) {
            (Some(first), None) if is_odd && !votes(first) && self.is_live(first) => {
                let ledger = ReplicaLedger::before(self.view, self.policy, descriptor.id);
                match growth::plan(&ledger, self.range, first) {
                    Growth::Single => self.next(add, None),
                    Growth::Pair(second) => self.add_pair([first, second]),
                    Growth::Unsafe(why) => abort(why),
                }
            }
            (None, Some(store)) if votes(store) && self.leader_remains_alone(store) => {
                let others = descriptor.voters().filter(|voter| voter.store != self.leader);
                Step::ChangeMembers {
                    promote: Vec::new(),
                    remove: others.map(|it| it.id).collect(),
                }
            }
            (None, Some(store)) if votes(store) && self.would_keep_dead_voter(store) => {
                abort("another of its voters is down, and is removed first")
            }
            (Some(added), Some(store)) if votes(added) && votes(store) && self.needs(store) => {
                abort(format!("without store {store} it would survive fewer failures"))
            }
            _ => self.next(add, remove),
        }
    }

    /// True if removing the voter on `store` would leave an even number of voters, fewer than wanted. A move
    /// gets there if it began with too few voters and had to promote before it could remove.
    fn needs(&self, store: StoreId) -> bool {
        let voters = self.range.descriptor.voters().count();
        self.is_live(store)
            && !voters.is_multiple_of(2)
            && voters <= self.view.voters_wanted(self.range, self.policy)
    }

    /// True if the range sheds a surplus voter that is live, although another one has gone down since that was planned.
    fn would_keep_dead_voter(&self, leaving: StoreId) -> bool {
        let descriptor = &self.range.descriptor;
        let has_surplus = descriptor.id == RangeId::PLACEMENT
            || descriptor.voters().count() > self.view.voters_wanted(self.range, self.policy);
        has_surplus
            && self.is_live(leaving)
            && descriptor.voters().any(|voter| !self.is_live(voter.store))
    }

    /// True if the range shrinks to one voter, and its leader is fit to be that one.
    fn leader_remains_alone(&self, leaving: StoreId) -> bool {
        let descriptor = &self.range.descriptor;
        // The placement group does not follow a replication factor of one.
        descriptor.id != RangeId::PLACEMENT
            && self.view.voters_wanted(self.range, self.policy) == 1
            && descriptor.voters().count() == 3
            && leaving != self.leader
            && self.view.store(self.leader).is_some_and(|store| store.keeps_leaders(self.policy))
            && self.view.inconsistency(descriptor.id, self.leader).is_none()
            && quorum_is_live(descriptor.voters().map(|it| it.store), |it| self.is_live(it))
    }

    /// Adds a learner on each of two live stores without a voter, then promotes both in one conf change.
    fn add_pair(&self, stores: [StoreId; 2]) -> Step {
        let mut promote = Vec::new();
        for store in stores {
            match self.range.descriptor.replica_on(store) {
                Some(learner) => promote.push(learner.id),
                None => return Step::AddLearner { store },
            }
        }
        let voters = self.range.descriptor.voters().map(|voter| voter.store);
        if !quorum_is_live(voters, |store| self.view.responds(store, self.policy)) {
            return abort("too few of its voters are live");
        }
        Step::ChangeMembers { promote, remove: Vec::new() }
    }

    /// The next step towards exactly this change.
    fn next(&self, add: Option<StoreId>, remove: Option<StoreId>) -> Step {
        let descriptor = &self.range.descriptor;
        let added = add.map(|store| (store, descriptor.replica_on(store)));
        let leaving = remove.and_then(|store| descriptor.replica_on(store));
        if let Some((store, found)) = added {
            let votes = found.is_some_and(|replica| replica.role.votes());
            if !votes && !self.is_live(store) {
                return abort(format!("store {store} is down"));
            }
            if found.is_none() {
                return Step::AddLearner { store };
            }
        }
        let learner = added
            .and_then(|(_, found)| found)
            .filter(|replica| replica.role == ReplicaRole::Learner);
        if learner.is_none() && leaving.is_none() {
            return Step::Done;
        }
        let promote: Vec<ReplicaId> = learner.iter().map(|replica| replica.id).collect();
        let mut gone: Vec<ReplicaId> = leaving.iter().map(|replica| replica.id).collect();
        // A leader does not remove itself.
        if leaving.is_some_and(|leaving| leaving.store == self.leader) {
            match self.successor() {
                Some(to) => return Step::TransferLeader { to },
                None if promote.is_empty() => {
                    return abort("its leader must be removed, but no other voter can take over");
                }
                None => gone.clear(),
            }
        }
        let stays = |replica: &&ReplicaDescriptor| !gone.contains(&replica.id);
        let votes =
            |replica: &&ReplicaDescriptor| replica.role.votes() || promote.contains(&replica.id);
        let after = descriptor.replicas.iter().filter(stays).filter(votes);
        let before = descriptor.voters().map(|voter| voter.store);
        let responds = |store| self.view.responds(store, self.policy);
        if !quorum_is_live(before, responds)
            || !quorum_is_live(after.map(|voter| voter.store), responds)
        {
            return abort("too few live voters would remain");
        }
        Step::ChangeMembers { promote, remove: gone }
    }

    /// The next step that moves the replicas to the stores of `target`, one at a time. `target` must have only voters.
    /// `None` once all replicas are there as voters.
    fn align(&self, target: &RangeDescriptor) -> Option<Step> {
        let source = &self.range.descriptor;
        let extra = source.replicas.iter().filter(|it| target.replica_on(it.store).is_none());
        // Learners are removed first, and the leader last, so that it transfers its leadership to a replica that stays.
        let leaving = extra.min_by_key(|it| (it.role.votes(), it.store == self.leader, it.store));
        let votes = |store| source.replica_on(store).is_some_and(|it| it.role.votes());
        let missing = target.replicas.iter().map(|it| it.store).filter(|store| !votes(*store));
        // Prefer a store that already has a learner.
        let mut missing: Vec<StoreId> = missing.collect();
        missing.sort_by_key(|store| (source.replica_on(*store).is_none(), *store));
        let coming = missing.first().copied();
        let (have, wanted) = (source.voters().count(), target.voters().count());
        match (coming, leaving) {
            (None, None) => None,
            (Some(_), Some(leaving)) if !leaving.role.votes() || have > wanted => {
                Some(self.next(None, Some(leaving.store)))
            }
            (Some(coming), _) if have < wanted => Some(match missing.get(1) {
                Some(second) if !have.is_multiple_of(2) && have + 2 <= wanted => {
                    self.add_pair([coming, *second])
                }
                _ => self.next(Some(coming), None),
            }),
            (coming, leaving) => Some(self.next(coming, leaving.map(|it| it.store))),
        }
    }

    fn is_live(&self, store: StoreId) -> bool {
        self.view.store(store).is_some_and(|store| store.is_live(self.policy))
    }

    /// The voter to transfer the leadership to. Prefers stores that are not drained, then those that would keep the
    /// leader, then those that the rule prefers, and then the fewest leaders.
    fn successor(&self) -> Option<StoreId> {
        let range = self.range.descriptor.id;
        let stays = |store: &StoreView| {
            store.keeps_leaders(self.policy) && self.view.inconsistency(range, store.id).is_none()
        };
        let voters = self.range.descriptor.voters().filter(|voter| voter.store != self.leader);
        let stores = voters.filter_map(|voter| self.view.store(voter.store));
        stores
            .filter(|store| {
                store.is_live(self.policy) && store.state != StoreState::Decommissioning
            })
            .min_by_key(|store| {
                (
                    store.state == StoreState::Draining,
                    !stays(store),
                    self.view.leader_rank(self.range, store.id),
                    store.leaders,
                    store.id,
                )
            })
            .map(|store| store.id)
    }
}

/// True if a quorum of these voters is on live stores.
pub(crate) fn quorum_is_live(
    voters: impl Iterator<Item = StoreId>,
    is_live: impl Fn(StoreId) -> bool,
) -> bool {
    let (mut all, mut live) = (0, 0);
    for store in voters {
        all += 1;
        live += usize::from(is_live(store));
    }
    live > all / 2
}
