//! The membership of the placement group. It is scheduled like a range: it has as many members as the replication
//! factor, but at least three. They are spread over zones, and replaced when their store is down for too long or is
//! decommissioned. It follows the default placement rule, but has no non-voters.

use std::collections::BTreeSet;

use cribwork_types::StoreId;

use crate::cluster::DISK_SLOW;
use crate::schedulers::replica_ledger::ReplicaLedger;
use crate::schedulers::{repair, zones};
use crate::{
    Decision, IndexedView, Operator, PlacementPolicy, RangeView, ReplicationFactor, StoreState,
    StoreView,
};

/// The name of the scheduler for the placement group's members.
pub const PLACEMENT_MEMBERS: &str = "placement-members";
/// The minimum size of the placement group, from bootstrap on, provided that there are enough stores. A cluster may
/// accept a single copy of its data, but not of its directory.
pub const PLACEMENT_MEMBERS_MIN: usize = 3;
/// The maximum size of the placement group, whatever the replication factor, because a quorum must persist every
/// timestamp window.
pub const PLACEMENT_MEMBERS_MAX: usize = 5;

/// The reason why a store should not lead the placement group, which issues timestamps.
const WRONG_CLOCK: &str = "has a wrong clock";

impl IndexedView {
    /// See [`placement_members`](crate::placement_members).
    pub fn placement_members(&self, group: &RangeView, policy: &PlacementPolicy) -> Decision {
        let (wanted, voters) = (
            members_wanted(&self.stores, self.voters_wanted(group, policy)),
            group.descriptor.voters().count(),
        );
        let stays = |store: StoreId| self.store(store).is_some_and(|it| !is_leaving(it.state));
        if wanted == 1 && voters > 1 && group.descriptor.voters().all(|it| stays(it.store)) {
            let why = format!("{voters} members, and too few stores for {PLACEMENT_MEMBERS_MIN}");
            return Decision::nothing(group.descriptor.id, PLACEMENT_MEMBERS, Vec::new(), why);
        }
        let factor = ReplicationFactor::new(wanted as u64).unwrap_or_default();
        let policy = PlacementPolicy { replication_factor: factor, ..policy.clone() };
        let ledger = ReplicaLedger::new(self, &policy);
        match repair::unmovable(&ledger, group).is_none()
            && !zones::crowding(&ledger, group).is_ideal()
        {
            true => zones::decide(&ledger, group, PLACEMENT_MEMBERS),
            false => repair::decide(&ledger, group, PLACEMENT_MEMBERS),
        }
    }
}

/// The target size of the group: 1, 3 or 5, and at most the number of stores that are not being removed.
fn members_wanted(stores: &[StoreView], replicas: usize) -> usize {
    let stay = stores.iter().filter(|store| !is_leaving(store.state)).count();
    let most = replicas.clamp(PLACEMENT_MEMBERS_MIN, PLACEMENT_MEMBERS_MAX);
    [most, PLACEMENT_MEMBERS_MIN].into_iter().find(|members| *members <= stay).unwrap_or(1)
}

fn is_leaving(state: StoreState) -> bool {
    matches!(state, StoreState::Decommissioning | StoreState::Decommissioned)
}

/// Describes a store's role in the placement group.
pub(crate) fn describe_store(group: &RangeView, store: &StoreView) -> String {
    let id = store.id;
    let is = match group.descriptor.replica_on(id) {
        None => "holds no replica of the placement group",
        Some(replica) if group.leader.is_some_and(|leader| leader.id == replica.id) => {
            "leads the placement group"
        }
        Some(_) => "holds a replica of the placement group",
    };
    match store.wrong_clock {
        true => format!("store {id}: {is}, and {WRONG_CLOCK}"),
        false => format!("store {id}: {is}"),
    }
}

/// Why another store would be a better placement leader, if so.
fn problem(store: &StoreView) -> Option<&'static str> {
    if store.wrong_clock {
        return Some(WRONG_CLOCK);
    }
    (store.slow_for_ms > 0).then_some(DISK_SLOW)
}

impl IndexedView {
    /// See [`placement_leader_transfer`](crate::placement_leader_transfer).
    pub fn placement_leader_transfer(&self, group: &RangeView) -> Option<Decision> {
        let id = group.descriptor.id;
        let leader = self.store(group.leader?.store)?;
        let is_leaving_service = !matches!(leader.state, StoreState::Up | StoreState::Down);
        let problem_found = problem(leader).filter(|_| !self.recently_moved.contains(&id));
        let why = if is_leaving_service { "is leaving service" } else { problem_found? };
        let others = group.descriptor.voters().filter_map(|voter| self.store(voter.store));
        let others = others.filter(|it| it.id != leader.id && it.state == StoreState::Up);
        // A repair may take the leadership from a full store again.
        let others = others.filter(|it| !it.disk_full || leader.disk_full);
        // A leader that is leaving service takes the first member if none is healthy.
        let ranked = others.map(|it| (problem(it).is_some(), it.id));
        let (_, to) =
            ranked.filter(|(problem_found, _)| is_leaving_service || !problem_found).min_by_key(
                |(problem_found, store)| (*problem_found, self.leader_rank(group, *store)),
            )?;
        self.hand_over(group, leader.id, to, why)
    }

    /// Transfers the placement group's leadership to a healthy member that the default rule prefers, unless that member
    /// is `restarting`.
    pub fn preferred_placement_leader(
        &self,
        group: &RangeView,
        policy: &PlacementPolicy,
        restarting: &BTreeSet<StoreId>,
    ) -> Option<Decision> {
        let (from, rank) = (group.leader?.store, |store: &StoreId| self.leader_rank(group, *store));
        let members = group.descriptor.voters().filter_map(|voter| self.store(voter.store));
        let healthy = members.filter(|it| it.keeps_leaders(policy) && problem(it).is_none());
        let to = healthy.map(|it| it.id).filter(|it| !restarting.contains(it)).min_by_key(rank)?;
        if rank(&to) >= rank(&from) || self.recently_moved.contains(&group.descriptor.id) {
            return None;
        }
        self.hand_over(group, from, to, "is not where the default rule prefers leaders")
    }

    fn hand_over(
        &self,
        group: &RangeView,
        from: StoreId,
        to: StoreId,
        why: &str,
    ) -> Option<Decision> {
        let id = group.descriptor.id;
        let in_flight = self.operators.iter().flat_map(Operator::ranges).any(|it| it == id);
        (!in_flight).then(|| Decision {
            subject: id,
            scheduler: PLACEMENT_MEMBERS,
            operator: Some(Operator::TransferLeader { range: id, from, to }),
            chosen: Some(to),
            candidates: Vec::new(),
            summary: format!("transfer placement leadership to store {to}: store {from} {why}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cribwork_types::{RangeDescriptor, RangeId, ReplicaDescriptor, ReplicaId, ReplicaRole};

    use super::*;
    use crate::{ClusterView, placement_leader_transfer, placement_members};

    fn store(id: u64, state: StoreState) -> StoreView {
        let capacity_bytes = 1 << 40;
        StoreView { id: StoreId(id), state, capacity_bytes, ..StoreView::default() }
    }

    fn view(states: &[StoreState]) -> ClusterView {
        let stores = states.iter().zip(1..).map(|(state, id)| store(id, *state));
        ClusterView { stores: stores.collect(), ..ClusterView::default() }
    }

    fn group(stores: &[u64]) -> RangeView {
        let voter = |store: &u64| ReplicaDescriptor {
            id: ReplicaId(*store),
            store: StoreId(*store),
            role: ReplicaRole::Voter,
        };
        let replicas: Vec<_> = stores.iter().map(voter).collect();
        let leader = replicas.first().copied();
        let descriptor =
            RangeDescriptor { id: RangeId::PLACEMENT, replicas, ..RangeDescriptor::default() };
        RangeView {
            descriptor: Arc::new(descriptor),
            leader,
            term: 1,
            size_bytes: 0,
            load: 0,
            unchanged_ms: 60_000,
            uncut_ms: 60_000,
        }
    }

    fn change(view: &ClusterView, group: &RangeView) -> (Option<StoreId>, Option<StoreId>) {
        match placement_members(view, group, &PlacementPolicy::default()).operator {
            Some(Operator::ChangeReplicas { add, remove, .. }) => (add, remove),
            _ => (None, None),
        }
    }

    use StoreState::{Decommissioning, Draining, Up};

    #[test]
    fn a_drained_leader_hands_over_to_a_full_store_only_if_it_is_full_itself() {
        let mut view = view(&[Draining, Up, Draining]);
        view.stores[1].disk_full = true;
        assert!(placement_leader_transfer(&view, &group(&[1, 2, 3])).is_none());
        view.stores[0].disk_full = true;
        assert!(placement_leader_transfer(&view, &group(&[1, 2, 3])).is_some());
    }

    #[test]
    fn the_group_grows_once_there_are_three_stores() {
        assert_eq!(change(&view(&[Up]), &group(&[1])), (None, None));
        assert_eq!(change(&view(&[Up, Up]), &group(&[1])), (None, None));
        let three = view(&[Up, Up, Up]);
        assert_eq!(change(&three, &group(&[1])), (Some(StoreId(2)), None));
        assert_eq!(change(&three, &group(&[1, 2])), (Some(StoreId(3)), None));
        assert_eq!(change(&three, &group(&[1, 2, 3])), (None, None));
    }

    #[test]
    fn the_group_has_as_many_members_as_ranges_have_replicas_but_three_at_least() {
        let members = |stores: usize, factor| {
            let replication_factor = ReplicationFactor::new(factor).unwrap();
            let policy = PlacementPolicy { replication_factor, ..PlacementPolicy::default() };
            members_wanted(&view(&vec![Up; stores]).stores, policy.replication_factor.get())
        };
        assert_eq!([1, 2, 3, 4, 5, 9].map(|stores| members(stores, 5)), [1, 1, 3, 3, 5, 5]);
        assert_eq!([1, 2, 3, 9].map(|stores| members(stores, 1)), [1, 1, 3, 3]);
    }

    #[test]
    fn a_member_that_leaves_is_replaced_or_the_group_shrinks() {
        let four = view(&[Up, Decommissioning, Up, Up]);
        assert_eq!(change(&four, &group(&[1, 2, 3])), (Some(StoreId(4)), Some(StoreId(2))));
        let three = view(&[Up, Decommissioning, Up]);
        assert_eq!(change(&three, &group(&[1, 2, 3])), (None, Some(StoreId(2))));
        assert_eq!(change(&three, &group(&[1, 3])), (None, None));
        assert_eq!(change(&three, &group(&[1])), (None, None));
        assert_eq!(change(&view(&[Up, Up]), &group(&[1, 2])), (None, None));
    }

    #[test]
    fn explain_states_the_role_of_a_store_in_the_group() {
        let (view, group) = (view(&[Up; 4]), group(&[1, 2, 3]));
        let summary = |store: u64| {
            let policy = PlacementPolicy::default();
            let notes = crate::explain_store(&view, &policy, Some(&group), StoreId(store));
            notes.last().expect("a known store").summary.clone()
        };
        assert_eq!(summary(1), "store 1: leads the placement group");
        assert_eq!(summary(2), "store 2: holds a replica of the placement group");
        assert_eq!(summary(4), "store 4: holds no replica of the placement group");
    }

    #[test]
    fn a_drained_leader_transfers_leadership() {
        let to = |view: &ClusterView, group: &RangeView| {
            placement_leader_transfer(view, group).and_then(|decision| decision.chosen)
        };
        assert_eq!(to(&view(&[Up, Up, Up]), &group(&[1, 2, 3])), None);
        assert_eq!(to(&view(&[Draining, Up, Up]), &group(&[1, 2, 3])), Some(StoreId(2)));
        assert_eq!(to(&view(&[Draining, Draining, Up]), &group(&[1, 2, 3])), Some(StoreId(3)));
        assert_eq!(to(&view(&[Draining, Up, Up]), &group(&[1])), None);
    }

    #[test]
    fn an_unhealthy_leader_transfers_leadership_to_a_healthy_member() {
        let (mut view, group) = (view(&[Up; 3]), group(&[1, 2, 3]));
        let to =
            |view: &ClusterView| placement_leader_transfer(view, &group).and_then(|it| it.chosen);
        view.stores[0].wrong_clock = true;
        assert_eq!(to(&view), Some(StoreId(2)));
        let notes = crate::explain_store(&view, &Default::default(), Some(&group), StoreId(1));
        let summary = &notes.last().expect("a known store").summary;
        assert_eq!(summary, "store 1: leads the placement group, and has a wrong clock");
        view.stores[1].slow_for_ms = 1;
        assert_eq!(to(&view), Some(StoreId(3)));
        view.recently_moved.insert(RangeId::PLACEMENT);
        assert_eq!(to(&view), None, "not again at once");
        view.recently_moved.clear();
        view.stores[2].wrong_clock = true;
        assert_eq!(to(&view), None, "no member is healthier");
        view.stores[0].state = Draining;
        assert_eq!(to(&view), Some(StoreId(2)), "a draining leader takes any member");
        view.stores[0] = store(1, Up);
        assert_eq!(to(&view), None, "it is healthy again");
    }
}
