//! The bookkeeping that all replica schedulers share: each store's load, replica count and changes in flight. Also
//! chooses the store for a new replica.
//!
//! **Rules and zones come before load.** Among the eligible stores, only those with the lowest [`Misfit`] for the
//! range are compared by load. If all of them are busy, the range waits, because a worse zone now would cost another
//! move later. A store without a zone counts as its own zone. Copysets come next, but never make a range wait.
//!
//! **Limits are for each store**, so a larger cluster moves more replicas at once: the changes that add to it or remove
//! from it, and the snapshots that it sends as a leader.

mod choice;
mod misfit;

use std::collections::{BTreeMap, BTreeSet};

use cribwork_types::{RangeId, ReplicaDescriptor, StoreId, mutant};

use crate::cluster::DISK_FULL;
use crate::cluster::range_table::RangeQueue;
use crate::layout::Layout;
use crate::schedulers::growth::{self, Growth};
use crate::{Decision, IndexedView, Operator, PlacementPolicy, RangeView, StoreState, StoreView};

pub(crate) use choice::Requirements;
pub(crate) use misfit::Misfit;

/// The [share](ReplicaLedger::share) of the store with the largest disk.
pub(crate) const FULL_SHARE: u64 = 1000;
/// If no disk is smaller than this percentage of the largest, all count as equal.
const EQUAL_DISKS_PERCENT: u64 = 90;

/// How much of the limits on replica changes a scheduler may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// The full limits.
    Repair,
    /// Half of the limits.
    Balance,
}

/// The stores' loads and replica changes. Updated as each change is planned.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaLedger<'a> {
    pub(crate) view: &'a IndexedView,
    pub(crate) policy: &'a PlacementPolicy,
    /// The load of each store in bytes, with changes in flight counted as done.
    loads: BTreeMap<StoreId, u64>,
    /// The replica count of each store, with changes in flight counted as done.
    held: BTreeMap<StoreId, u64>,
    /// Empty if all disks are equal.
    shares: BTreeMap<StoreId, u64>,
    /// The number of replica changes in flight or planned that involve each store.
    changes: BTreeMap<StoreId, usize>,
    changes_total: usize,
    /// The number of new replicas in flight or planned for the ranges that each store leads.
    sends: BTreeMap<StoreId, usize>,
    /// Ranges with an operator of any kind.
    busy: BTreeSet<RangeId>,
}

impl<'a> ReplicaLedger<'a> {
    pub(crate) fn new(view: &'a IndexedView, policy: &'a PlacementPolicy) -> Self {
        Self::counting(view, policy, view.operators.iter())
    }

    /// The state at the time the operator of `range` was planned: without that operator and later ones.
    pub(crate) fn before(
        view: &'a IndexedView,
        policy: &'a PlacementPolicy,
        range: RangeId,
    ) -> Self {
        Self::counting(view, policy, view.operators.iter().take_while(|it| it.range() != range))
    }

    fn counting(
        view: &'a IndexedView,
        policy: &'a PlacementPolicy,
        operators: impl Iterator<Item = &'a Operator>,
    ) -> Self {
        let mut ledger = Self {
            view,
            policy,
            loads: view.stores.iter().map(|store| (store.id, 0)).collect(),
            held: BTreeMap::new(),
            shares: if view.extra.regroups { shares(&view.stores) } else { BTreeMap::new() },
            sends: BTreeMap::new(),
            changes: BTreeMap::new(),
            changes_total: 0,
            busy: BTreeSet::new(),
        };
        for (store, totals) in view.ranges.all_totals() {
            let fixed = totals.replicas.saturating_mul(policy.replica_weight_bytes);
            ledger.loads.insert(store, totals.bytes.saturating_add(fixed));
            ledger.held.insert(store, totals.replicas);
        }
        for operator in operators {
            ledger.record(operator, view.range(operator.range()));
        }
        ledger
    }

    /// Counts an operator as in flight.
    pub(crate) fn record(&mut self, operator: &Operator, range: Option<&RangeView>) {
        self.busy.extend(operator.ranges());
        let (add, remove) = match *operator {
            Operator::ChangeReplicas { add, remove, .. } => (add, remove),
            Operator::Merge { into, .. } => return self.note_merge(range, self.view.range(into)),
            Operator::TransferLeader { .. } => return,
        };
        self.changes_total += 1;
        let second = match (add, remove, range) {
            _ if self.view.adds_non_voter(operator, self.policy) => None,
            (Some(first), None, Some(range)) => match growth::plan(self, range, first) {
                Growth::Pair(second) => Some(second),
                Growth::Single | Growth::Unsafe(_) => None,
            },
            _ => None,
        };
        // Removing a replica from a dead store does not make that store busy.
        let live = |store: &StoreId| self.is_live(*store);
        let stores: Vec<StoreId> =
            [add, second, remove].into_iter().flatten().filter(live).collect();
        for store in stores {
            *self.changes.entry(store).or_default() += 1;
        }
        let Some(range) = range else {
            return;
        };
        if let Some(leader) = range.leader {
            *self.sends.entry(leader.store).or_default() += add.iter().chain(&second).count();
        }
        let (weight, on) = (self.weight(range), |store| range.descriptor.replica_on(store));
        for store in [add, second].into_iter().flatten().filter(|store| on(*store).is_none()) {
            *self.loads.entry(store).or_default() += weight;
            *self.held.entry(store).or_default() += 1;
        }
        if let Some(store) = remove.filter(|store| on(*store).is_some()) {
            self.lose(store, weight);
        }
    }

    /// After a merge, the source's data is on the target's stores, and the source's replicas are gone.
    fn note_merge(&mut self, source: Option<&RangeView>, target: Option<&RangeView>) {
        let (Some(source), Some(target)) = (source, target) else {
            return;
        };
        for member in &source.descriptor.replicas {
            self.lose(member.store, self.weight(source));
        }
        for member in &target.descriptor.replicas {
            *self.loads.entry(member.store).or_default() += source.size_bytes;
        }
    }

    fn lose(&mut self, store: StoreId, weight: u64) {
        let (load, held) =
            (self.loads.entry(store).or_default(), self.held.entry(store).or_default());
        (*load, *held) = (load.saturating_sub(weight), held.saturating_sub(1));
    }

    /// True if an operator for the range is in flight or planned.
    pub(crate) fn is_busy(&self, range: RangeId) -> bool {
        self.busy.contains(&range)
    }

    /// What a replica of `range` adds to the load of its store.
    pub(crate) fn weight(&self, range: &RangeView) -> u64 {
        range.size_bytes + self.policy.replica_weight_bytes
    }

    /// The load of `store` without the fixed weight of its replicas.
    pub(crate) fn data_bytes(&self, store: StoreId) -> u64 {
        let fixed = self.held(store).saturating_mul(self.policy.replica_weight_bytes);
        self.load(store).saturating_sub(fixed)
    }

    /// How much `store` should hold, by the size of its disk: at most [`FULL_SHARE`], and at least 1.
    pub(crate) fn share(&self, store: StoreId) -> u64 {
        self.shares.get(&store).copied().unwrap_or(FULL_SHARE)
    }

    /// The load of `store` as if it had the largest disk. Balance makes these levels equal.
    pub(crate) fn level(&self, store: StoreId) -> u64 {
        scale(self.load(store), FULL_SHARE, self.share(store))
    }

    /// Twice the weight that would have to move for two stores to have the same level.
    pub(crate) fn gap(&self, from: StoreId, to: StoreId) -> u64 {
        let (giving, taking) = (self.share(from), self.share(to));
        let excess = self.level(from).saturating_sub(self.level(to));
        scale(excess, 2 * giving * taking, FULL_SHARE * (giving + taking))
    }

    /// The load of `store`, in bytes.
    pub(crate) fn load(&self, store: StoreId) -> u64 {
        self.loads.get(&store).copied().unwrap_or_default()
    }

    /// How many replicas `store` holds.
    pub(crate) fn held(&self, store: StoreId) -> u64 {
        self.held.get(&store).copied().unwrap_or_default()
    }

    pub(crate) fn is_live(&self, store: StoreId) -> bool {
        self.view.store(store).is_some_and(|store| store.is_live(self.policy))
    }

    /// See [`IndexedView::responds`].
    pub(crate) fn responds(&self, store: StoreId) -> bool {
        self.view.responds(store, self.policy)
    }

    /// True if another change may start.
    pub(crate) fn has_room(&self, urgency: Urgency) -> bool {
        self.room(urgency) > 0
    }

    /// How many more changes may start.
    pub(crate) fn room(&self, urgency: Urgency) -> usize {
        bound(self.policy.replica_changes_max, urgency).saturating_sub(self.changes_total)
    }

    /// True if another change that involves `store` may start.
    pub(crate) fn store_has_room(&self, store: StoreId, urgency: Urgency) -> bool {
        self.store_room(store, urgency) > 0
    }

    /// How many more changes that involve `store` may start.
    pub(crate) fn store_room(&self, store: StoreId, urgency: Urgency) -> usize {
        let most = bound(self.policy.replica_changes_per_store_max, urgency);
        most.saturating_sub(self.changes(store))
    }

    fn changes(&self, store: StoreId) -> usize {
        self.changes.get(&store).copied().unwrap_or_default()
    }

    /// The number of replica changes in flight or planned.
    pub(crate) fn changes_total(&self) -> usize {
        self.changes_total
    }

    fn sends(&self, store: StoreId) -> usize {
        self.sends.get(&store).copied().unwrap_or_default()
    }

    /// True if the leader of `range` may send another snapshot.
    pub(crate) fn can_send(&self, range: &RangeView, urgency: Urgency) -> bool {
        let most = bound(self.view.extra.sends_per_store_max, urgency);
        range.leader.is_none_or(|leader| self.sends(leader.store) < most)
    }

    /// False if all ranges with this layout are [blocked](Self::blocked).
    pub(crate) fn can_change(&self, layout: &Layout) -> bool {
        !layout.is_joint() && layout.leader().is_some_and(|leader| self.responds(leader))
    }

    /// True if this range is [blocked](Self::blocked), whatever its layout.
    pub(crate) fn must_wait(&self, range: &RangeView) -> bool {
        let id = range.descriptor.id;
        self.is_busy(id) || self.view.recently_moved.contains(&id)
    }

    /// Why no operator may start on this range now, if so.
    pub(crate) fn blocked(&self, range: &RangeView) -> Option<String> {
        let leader = range.leader.filter(|leader| self.responds(leader.store));
        if self.is_busy(range.descriptor.id) {
            Some("an operator for it is in flight".to_owned())
        } else if range.descriptor.is_joint() {
            Some("a conf change is in progress".to_owned())
        } else if leader.is_none() {
            Some("it has no leader to make a conf change".to_owned())
        } else if self.view.recently_moved.contains(&range.descriptor.id) {
            Some("it is cooling down after a recent operator".to_owned())
        } else {
            None
        }
    }

    /// How many voters `range` should have. For the placement group, the caller has put that into the policy.
    pub(crate) fn voters_wanted(&self, range: &RangeView) -> usize {
        match range.descriptor.id {
            RangeId::PLACEMENT => self.policy.replication_factor.get(),
            _ => self.view.voters_wanted(range, self.policy),
        }
    }

    /// Plans for the ranges of `queue`, within the limits on balancing. A decision to do nothing holds for the range's
    /// whole layout.
    pub(crate) fn plan_each(
        &mut self,
        mut queue: RangeQueue<'a, ()>,
        decide: impl Fn(&Self, &RangeView) -> Decision,
    ) -> Vec<Decision> {
        let mut decisions = Vec::new();
        while self.has_room(Urgency::Balance)
            && let Some(range) = queue.pop()
        {
            if self.must_wait(range) {
                continue;
            }
            let decision = decide(self, range);
            let Some(operator) = &decision.operator else {
                queue.skip_layout();
                continue;
            };
            self.record(operator, Some(range));
            decisions.push(decision);
        }
        decisions
    }

    /// Why `store` cannot take a new replica for the sake of balance, if so.
    pub(crate) fn ineligible(&self, store: &StoreView) -> Option<String> {
        self.ineligible_for(store, Urgency::Balance)
    }

    /// Why `store` cannot take a new replica, if so. A repair may use a drained store, because a drain is only a
    /// preference.
    pub(crate) fn ineligible_for(&self, store: &StoreView, urgency: Urgency) -> Option<String> {
        let is_last_resort = store.state == StoreState::Draining
            && urgency == Urgency::Repair
            && !mutant!("drain-blocks-repair");
        if store.state != StoreState::Up && !is_last_resort {
            return Some(format!("is {}", store.state.name()));
        }
        if !store.is_live(self.policy) {
            return Some(format!("sent no heartbeat for {} ms", store.heartbeat_age_ms));
        }
        if store.disk_full {
            return Some(DISK_FULL.to_owned());
        }
        let used = store.used_bytes.saturating_mul(100);
        let percent = used.checked_div(store.capacity_bytes).unwrap_or_default();
        (percent > self.policy.disk_used_max_percent)
            .then(|| format!("uses {percent} % of its file system"))
    }

    /// The voter to remove first. In order of preference, it is down, is suspected of that, is `lost`, is not needed by
    /// the rule, shares its zone, is a follower, is outside the leader's copyset, and is on a heavily loaded store.
    pub(crate) fn worst_voter(
        &self,
        range: &RangeView,
        is_lost: impl Fn(StoreId) -> bool,
    ) -> Option<ReplicaDescriptor> {
        range.descriptor.voters().max_by_key(|voter| {
            (
                !self.responds(voter.store),
                !self.is_live(voter.store),
                self.is_live(voter.store) && self.view.suspects.contains(&voter.store),
                is_lost(voter.store),
                !self.rule_needs(range, voter.store, None),
                self.misfit(range, voter.store, None),
                range.leader.map(|leader| leader.id) != Some(voter.id),
                range.leader.is_some_and(|it| self.view.copysets.separate(it.store, voter.store)),
                self.level(voter.store),
                voter.store,
            )
        })
    }
}

/// The share of each store, if the disks differ. A store that has reported no size counts as average.
fn shares(stores: &[StoreView]) -> BTreeMap<StoreId, u64> {
    let staying = || stores.iter().filter(|store| store.state != StoreState::Decommissioned);
    let known = || staying().map(|store| store.capacity_bytes).filter(|bytes| *bytes > 0);
    let largest = known().max().unwrap_or_default();
    if known().all(|bytes| bytes >= scale(largest, EQUAL_DISKS_PERCENT, 100)) {
        return BTreeMap::new();
    }
    let share = |bytes| scale(bytes, FULL_SHARE, largest).max(1);
    let average = known().map(share).sum::<u64>() / known().count() as u64;
    let of = |store: &StoreView| match store.capacity_bytes {
        0 => (store.id, average),
        bytes => (store.id, share(bytes)),
    };
    staying().map(of).collect()
}

/// `value * times / over`, without an overflow in between.
pub(crate) fn scale(value: u64, times: u64, over: u64) -> u64 {
    u64::try_from(u128::from(value) * u128::from(times) / u128::from(over)).unwrap_or(u64::MAX)
}

fn bound(most: usize, urgency: Urgency) -> usize {
    match urgency {
        Urgency::Repair => most,
        Urgency::Balance => most.div_ceil(2),
    }
}

/// Formats a size in MiB, rounded up.
pub(crate) fn mib(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}

/// Formats a duration in milliseconds or seconds.
pub(crate) fn seconds(ms: u64) -> String {
    match ms {
        0..10_000 => format!("{ms} ms"),
        _ => format!("{} s", ms / 1000),
    }
}
