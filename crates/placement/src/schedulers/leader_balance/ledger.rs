//! The leader counts and loads of the stores, with transfers in flight counted as done.

use std::collections::{BTreeMap, BTreeSet};

use cribwork_types::{RangeDescriptor, RangeId, StoreId, key, mutant};

use crate::schedulers::heads;
use crate::{BalancePolicy, IndexedView, Operator, RangeView, StoreState, StoreView};

/// Which ranges are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// The ranges of one group, by its index in [`LeaderLedger::groups`].
    Group(usize),
    /// All ranges.
    All,
}

/// The eligible stores are numbered from 0 in the order of their ids, for use as vector indexes.
pub(super) type StoreIndex = usize;

/// A range that is subject to balancing.
#[derive(Debug)]
pub(super) struct Item<'a> {
    pub(super) range: &'a RangeView,
    pub(super) descriptor: &'a RangeDescriptor,
    /// The leader's store, if it is eligible.
    pub(super) leader: Option<StoreIndex>,
    /// The leader's store, or the target of the transfer in flight.
    pub(super) leader_store: Option<StoreId>,
    /// The eligible stores that hold a voter which may lead. Under a rule, only those in the best place that has one.
    pub(super) voters: Vec<StoreIndex>,
    /// Index into [`LeaderLedger::groups`].
    pub(super) group: Option<usize>,
    /// [`RangeView::load`].
    pub(super) load: u64,
    /// False while the range has an operator or a joint configuration, or was moved recently, and for a head.
    pub(super) movable: bool,
}

/// Ranges that share the first four bytes of their decoded start keys.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) tag: [u8; 4],
    /// Indexes into [`LeaderLedger::items`].
    pub(super) items: Vec<usize>,
    /// How many of the group's ranges each store leads.
    pub(super) leaders: Vec<u64>,
}

/// One transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Hop {
    pub(super) item: usize,
    pub(super) from: StoreIndex,
    pub(super) to: StoreIndex,
}

/// The planner's working state. Updated as each transfer is planned.
#[derive(Debug)]
pub(super) struct LeaderLedger<'a> {
    pub(super) view: &'a IndexedView,
    pub(super) policy: &'a BalancePolicy,
    /// The eligible stores.
    pub(super) stores: Vec<StoreId>,
    pub(super) items: Vec<Item<'a>>,
    pub(super) groups: Vec<Group>,
    /// How many ranges each store leads.
    pub(super) leaders: Vec<u64>,
    /// The total load of the ranges that each store leads.
    pub(super) loads: Vec<u64>,
    /// The number of transfers in flight or planned that involve each store.
    pub(super) operators: Vec<usize>,
    pub(super) operators_total: usize,
}

impl<'a> LeaderLedger<'a> {
    pub(super) fn new(view: &'a IndexedView, policy: &'a BalancePolicy) -> Self {
        let eligible = view.stores.iter().filter(|store| ineligible(view, store, policy).is_none());
        let stores: Vec<StoreId> =
            eligible.map(|store| store.id).collect::<BTreeSet<_>>().into_iter().collect();
        let count = stores.len();
        let mut ledger = Self {
            view,
            policy,
            stores,
            items: Vec::with_capacity(view.ranges.len()),
            groups: Vec::new(),
            leaders: vec![0; count],
            loads: vec![0; count],
            operators: vec![0; count],
            operators_total: view.transfers().count(),
        };
        ledger.add_ranges();
        ledger.add_groups();
        ledger
    }

    pub(super) fn index(&self, store: StoreId) -> Option<StoreIndex> {
        self.stores.binary_search(&store).ok()
    }

    fn add_ranges(&mut self) {
        // The target of each transfer; `None` for other operators.
        let mut in_flight: BTreeMap<RangeId, Option<StoreId>> = BTreeMap::new();
        for operator in &self.view.operators {
            let to = match operator {
                Operator::TransferLeader { to, .. } => Some(*to),
                Operator::ChangeReplicas { .. } | Operator::Merge { .. } => None,
            };
            in_flight.extend(operator.ranges().map(|range| (range, to)));
            for store in operator.stores().filter(|_| to.is_some()) {
                if let Some(index) = self.index(store) {
                    self.operators[index] += 1;
                }
            }
        }
        let top = key::top_bound();
        for range in self.view.ranges.iter() {
            let descriptor = &*range.descriptor;
            if descriptor.span.start == top {
                continue;
            }
            let in_flight = in_flight.get(&descriptor.id);
            let leader_store =
                in_flight.copied().flatten().or(range.leader.map(|leader| leader.store));
            let leader = leader_store.and_then(|store| self.index(store));
            if let Some(leader) = leader {
                self.leaders[leader] += 1;
                self.loads[leader] += range.load;
            }
            let voters = descriptor.voters().map(|voter| voter.store);
            let sound =
                voters.filter(|store| self.view.inconsistency(descriptor.id, *store).is_none());
            let mut voters: Vec<_> = sound.filter_map(|store| self.index(store)).collect();
            if let Some(rule) = self.view.rule(range) {
                let rank = |at: &StoreIndex| rule.leader_rank(self.view.zone(self.stores[*at]));
                let best = voters.iter().map(rank).min();
                voters.retain(|at| Some(rank(at)) == best);
            }
            self.items.push(Item {
                range,
                descriptor,
                leader,
                leader_store,
                voters,
                group: None,
                load: range.load,
                movable: in_flight.is_none()
                    && !descriptor.is_joint()
                    && !heads::is_head(descriptor)
                    && !self.view.recently_moved.contains(&descriptor.id),
            });
        }
    }

    fn add_groups(&mut self) {
        let mut by_tag: BTreeMap<[u8; 4], Vec<usize>> = BTreeMap::new();
        for (index, item) in self.items.iter().enumerate() {
            if let Some(tag) = tag(item.descriptor) {
                by_tag.entry(tag).or_default().push(index);
            }
        }
        for (tag, items) in by_tag {
            if items.len() < self.policy.group_ranges_min {
                continue;
            }
            let mut leaders = vec![0; self.stores.len()];
            for index in &items {
                let item = &mut self.items[*index];
                item.group = Some(self.groups.len());
                if let Some(leader) = item.leader {
                    leaders[leader] += 1;
                }
            }
            self.groups.push(Group { tag, items, leaders });
        }
    }

    /// How many of the compared ranges each store leads.
    pub(super) fn counts(&self, scope: Scope) -> &[u64] {
        match scope {
            Scope::Group(group) => &self.groups[group].leaders,
            Scope::All => &self.leaders,
        }
    }

    /// How many more ranges of the item's group `from` leads than `to`; 1 for an ungrouped range.
    pub(super) fn group_surplus(&self, item: &Item<'_>, from: StoreIndex, to: StoreIndex) -> i64 {
        item.group.map_or(1, |group| {
            let leaders = &self.groups[group].leaders;
            leaders[from] as i64 - leaders[to] as i64
        })
    }

    /// Counts a planned transfer as done.
    pub(super) fn apply(&mut self, hop: Hop) {
        let item = &mut self.items[hop.item];
        item.leader = Some(hop.to);
        item.leader_store = Some(self.stores[hop.to]);
        item.movable = false;
        let load = item.load;
        let group = item.group.map(|group| &mut self.groups[group].leaders);
        for leaders in [Some(&mut self.leaders), group].into_iter().flatten() {
            leaders[hop.from] -= 1;
            leaders[hop.to] += 1;
        }
        self.loads[hop.from] -= load;
        self.loads[hop.to] += load;
        self.operators[hop.from] += 1;
        self.operators[hop.to] += 1;
        self.operators_total += 1;
    }
}

/// Why a store is not eligible for leaders, if so.
pub(super) fn ineligible(
    view: &IndexedView,
    store: &StoreView,
    policy: &BalancePolicy,
) -> Option<String> {
    if store.state != StoreState::Up {
        return Some(format!("is {}", store.state.name()));
    }
    if store.heartbeat_age_ms > policy.heartbeat_age_max_ms {
        return Some(format!("sent no heartbeat for {} ms", store.heartbeat_age_ms));
    }
    let is_behind = view.catching_up.contains(&store.id) && !mutant!("leaders-before-catch-up");
    store.disk_problem().or(is_behind.then_some("is catching up")).map(str::to_owned)
}

fn tag(descriptor: &RangeDescriptor) -> Option<[u8; 4]> {
    key::user_bound(&descriptor.span.start).first_chunk().copied()
}
