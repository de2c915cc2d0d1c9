//! Who holds the placement group. It has the shape of a range: as many members as ranges have replicas, but
//! three at least, spread over zones, replaced when one is silent for too long or goes.

use cribwork_types::StoreId;

use crate::replicas::Books;
use crate::slow::DISK_SLOW;
use crate::{
    ClusterView, Decision, Operator, PlacementPolicy, RangeView, ReplicationFactor, StoreState,
    StoreView, repair, zones,
};

/// The name under which the placement group's members are chosen.
pub const PLACEMENT_MEMBERS: &str = "placement-members";
/// Members of the placement group as soon as there are stores for them, at the start too: a cluster may do
/// with one replica of some data, but not with one copy of the directory.
pub const PLACEMENT_MEMBERS_MIN: usize = 3;
/// Most members of the placement group, however many replicas ranges have: a majority of them writes down
/// every window of timestamps.
pub const PLACEMENT_MEMBERS_MAX: usize = 5;

/// Why a store is not to lead the placement group, which hands out timestamps.
const WRONG_CLOCK: &str = "has a wrong clock";

/// What is to be done to the members of the placement group, or why nothing. The group is no part of
/// the view's ranges; its operators are. It is brought to its size first, and its members are replaced, as
/// those of a range are. Then those that share a zone without need move, one after the other, and only while
/// all answer. As long as there are too few stores for three members, it gets no second one,
/// with which either could stop it; but what it has, copies of the directory, it keeps.
pub fn placement_members(
    view: &ClusterView,
    group: &RangeView,
    policy: &PlacementPolicy,
) -> Decision {
    let (wanted, voters) = (members_wanted(view, policy), group.descriptor.voters().count());
    let stays = |store: StoreId| view.store(store).is_some_and(|it| !is_leaving(it.state));
    if wanted == 1 && voters > 1 && group.descriptor.voters().all(|it| stays(it.store)) {
        let why = format!("{voters} members, and too few stores for {PLACEMENT_MEMBERS_MIN}");
        return Decision::nothing(group.descriptor.id, PLACEMENT_MEMBERS, Vec::new(), why);
    }
    let factor = ReplicationFactor::new(wanted as u64).unwrap_or_default();
    let policy = PlacementPolicy { replication_factor: factor, ..policy.clone() };
    let books = Books::new(view, &policy);
    match repair::unmovable(&books, group).is_none() && zones::crowding(&books, group) > 0 {
        true => zones::look(&books, group, PLACEMENT_MEMBERS),
        false => repair::look(&books, group, PLACEMENT_MEMBERS),
    }
}

/// How many members the group shall have: 1, 3 or 5, and no more than there are stores that stay.
fn members_wanted(view: &ClusterView, policy: &PlacementPolicy) -> usize {
    let stay = view.stores.iter().filter(|store| !is_leaving(store.state)).count();
    let replicas = policy.replication_factor.get();
    let most = replicas.clamp(PLACEMENT_MEMBERS_MIN, PLACEMENT_MEMBERS_MAX);
    [most, PLACEMENT_MEMBERS_MIN].into_iter().find(|members| *members <= stay).unwrap_or(1)
}

fn is_leaving(state: StoreState) -> bool {
    matches!(state, StoreState::Decommissioning | StoreState::Decommissioned)
}

/// What a store is to the placement group.
pub(crate) fn of_store(group: &RangeView, store: &StoreView) -> String {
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

/// Why the placement group is better led by another store, if so.
fn ailment(store: &StoreView) -> Option<&'static str> {
    if store.wrong_clock {
        return Some(WRONG_CLOCK);
    }
    (store.slow_for_ms > 0).then_some(DISK_SLOW)
}

/// Whom the placement group's leadership goes to, because the store that has it is drained or leaves, or because its
/// clock is wrong or its disk slow, and another one is well.
pub fn placement_handover(view: &ClusterView, group: &RangeView) -> Option<Decision> {
    let id = group.descriptor.id;
    let leader = view.store(group.leader?.store)?;
    let goes = !matches!(leader.state, StoreState::Up | StoreState::Down);
    let ails = ailment(leader).filter(|_| !view.recently_moved.contains(&id));
    let why = if goes { "goes" } else { ails? };
    let others = group.descriptor.voters().filter_map(|voter| view.store(voter.store));
    let others = others.filter(|it| it.id != leader.id && it.state == StoreState::Up);
    // Whoever goes takes the first one if none is well.
    let ranked = others.map(|it| (ailment(it).is_some(), it.id));
    let (_, to) = ranked.filter(|(ails, _)| goes || !ails).min_by_key(|(ails, _)| *ails)?;
    let under_way = view.operators.iter().flat_map(Operator::ranges).any(|it| it == id);
    let from = leader.id;
    (!under_way).then(|| Decision {
        subject: id,
        scheduler: PLACEMENT_MEMBERS,
        operator: Some(Operator::TransferLeader { range: id, from, to }),
        chosen: Some(to),
        candidates: Vec::new(),
        summary: format!("placement is led by store {to} from now on: store {from} {why}"),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cribwork_types::{RangeDescriptor, RangeId, ReplicaDescriptor, ReplicaId, ReplicaRole};

    use super::*;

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
            members_wanted(&view(&vec![Up; stores]), &policy)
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
    fn a_store_is_told_what_it_is_to_the_group() {
        let (view, group) = (view(&[Up; 4]), group(&[1, 2, 3]));
        let told = |store: u64| {
            let policy = PlacementPolicy::default();
            let notes = crate::explain_store(&view, &policy, Some(&group), StoreId(store));
            notes.last().expect("a known store").summary.clone()
        };
        assert_eq!(told(1), "store 1: leads the placement group");
        assert_eq!(told(2), "store 2: holds a replica of the placement group");
        assert_eq!(told(4), "store 4: holds no replica of the placement group");
    }

    #[test]
    fn a_leader_that_is_drained_hands_over() {
        let to = |view: &ClusterView, group: &RangeView| {
            placement_handover(view, group).and_then(|decision| decision.chosen)
        };
        assert_eq!(to(&view(&[Up, Up, Up]), &group(&[1, 2, 3])), None);
        assert_eq!(to(&view(&[Draining, Up, Up]), &group(&[1, 2, 3])), Some(StoreId(2)));
        assert_eq!(to(&view(&[Draining, Draining, Up]), &group(&[1, 2, 3])), Some(StoreId(3)));
        assert_eq!(to(&view(&[Draining, Up, Up]), &group(&[1])), None);
    }

    #[test]
    fn a_leader_that_is_not_well_hands_over_to_one_that_is() {
        let (mut view, group) = (view(&[Up; 3]), group(&[1, 2, 3]));
        let to = |view: &ClusterView| placement_handover(view, &group).and_then(|it| it.chosen);
        view.stores[0].wrong_clock = true;
        assert_eq!(to(&view), Some(StoreId(2)));
        let notes = crate::explain_store(&view, &Default::default(), Some(&group), StoreId(1));
        let told = &notes.last().expect("a known store").summary;
        assert_eq!(told, "store 1: leads the placement group, and has a wrong clock");
        view.stores[1].slow_for_ms = 1;
        assert_eq!(to(&view), Some(StoreId(3)));
        view.recently_moved.insert(RangeId::PLACEMENT);
        assert_eq!(to(&view), None, "not again at once");
        view.recently_moved.clear();
        view.stores[2].wrong_clock = true;
        assert_eq!(to(&view), None, "nobody is better");
        view.stores[0].state = Draining;
        assert_eq!(to(&view), Some(StoreId(2)), "whoever goes takes whom it finds");
        view.stores[0] = store(1, Up);
        assert_eq!(to(&view), None, "it is well again");
    }
}
