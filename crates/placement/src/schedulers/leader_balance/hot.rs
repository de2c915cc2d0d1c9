//! The hot range scheduler: evens out the request load of the stores' leaders.
//!
//! If two stores differ by much, a leader moves from the busy store to the idle one, alone or in exchange for a less
//! loaded leader. The move that brings the stores closest together is chosen. If no leader can move because the idle
//! store has no replica of a hot range, one of that range's followers moves there first.
//!
//! **Convergence.** Let `G` and `C` be the sums of squares that [leader balance](super) minimises, and `H` the sum of
//! the squared store loads. A single transfer is made only if it increases neither `G` nor `C`, and an exchange changes
//! neither. Both reduce `H`. So `(G, C, H)` falls lexicographically with every decision of either scheduler, and they
//! do not undo each other's work.

mod explain;

use std::collections::BTreeMap;

use cribwork_types::StoreId;

use super::ledger::{Hop, Item, LeaderLedger, StoreIndex, ineligible};
use crate::schedulers::repair;
use crate::schedulers::replica_balance::Spread;
use crate::schedulers::replica_ledger::{ReplicaLedger, Urgency};
use crate::{BalancePolicy, Decision, IndexedView, PlacementPolicy};

pub(crate) use explain::{decide, describe_store};

/// The name of the hot range scheduler.
pub const HOT_RANGES: &str = "hot-ranges";

/// A transfer, and one in the opposite direction if it is an exchange.
#[derive(Clone, Copy)]
struct Rebalance {
    hop: Hop,
    back: Option<Hop>,
}

/// Plans transfers from busy stores to idle ones, or else a replica move that enables such a transfer.
pub(crate) fn schedule(view: &IndexedView, policy: &PlacementPolicy) -> Vec<Decision> {
    if !may_be_uneven(view, &policy.leaders) {
        return Vec::new();
    }
    let mut ledger = LeaderLedger::new(view, &policy.leaders);
    let mut decisions = Vec::new();
    while let Some(Rebalance { hop, back }) =
        ledger.find_rebalance(&|item, to| item.voters.contains(&to))
    {
        for (hop, other) in [(Some(hop), back), (back, Some(hop))] {
            let Some(hop) = hop else { continue };
            decisions.push(explain::transfer(&ledger, hop, other));
            ledger.apply(hop);
        }
    }
    // An operator in flight may already enable a transfer.
    if decisions.is_empty() && view.operators.is_empty() {
        decisions.extend(move_follower(&ledger, policy));
    }
    decisions
}

/// False in the common cases, which the running totals show: the whole cluster's load is low, or it is even.
fn may_be_uneven(view: &IndexedView, policy: &BalancePolicy) -> bool {
    let total =
        view.ranges.all_totals().map(|(_, totals)| totals.load).fold(0, u64::saturating_add);
    let eligible = view.stores.iter().filter(|store| ineligible(view, store, policy).is_none());
    let loads: Vec<u64> = eligible.map(|store| view.ranges.totals(store.id).load).collect();
    let difference =
        loads.iter().max().zip(loads.iter().min()).map_or(0, |(most, least)| most - least);
    total > policy.hot_load_min
        && (view.transfers().next().is_some() || difference > load_spread(&loads, policy).1)
}

/// The mean of these store loads, and the tolerated difference between two of them.
fn load_spread(loads: &[u64], policy: &BalancePolicy) -> (u64, u64) {
    let mean = loads.iter().sum::<u64>() / loads.len().max(1) as u64;
    let allowed = mean.saturating_mul(policy.hot_spread_percent) / 100;
    (mean, allowed.max(policy.hot_load_min))
}

/// Moves a follower of a hot range to an idle store, so that the leadership can follow.
fn move_follower(ledger: &LeaderLedger<'_>, policy: &PlacementPolicy) -> Option<Decision> {
    let held = ReplicaLedger::new(ledger.view, policy);
    let spread = Spread::of(&held);
    let leaving =
        |item: &Item<'_>, to: StoreIndex| follower(&held, &spread, item, ledger.stores[to]);
    let found = ledger.find_rebalance(&|item, to| leaving(item, to).is_some())?;
    let from = leaving(&ledger.items[found.hop.item], found.hop.to)?;
    Some(explain::replica(ledger, found, from))
}

/// A store whose follower of the range can move to `to` without creating work for replica balance.
fn follower(
    held: &ReplicaLedger<'_>,
    spread: &Spread,
    item: &Item<'_>,
    to: StoreId,
) -> Option<StoreId> {
    let range = item.range;
    let fits = |store: &crate::StoreView| held.ineligible(store).is_none();
    let ready = held.has_room(Urgency::Balance)
        && held.store_has_room(to, Urgency::Balance)
        && range.descriptor.replica_on(to).is_none()
        && held.view.store(to).is_some_and(fits)
        && held.blocked(range).is_none()
        && item.leader_store.is_none_or(|from| {
            held.view.leader_rank(range, to) <= held.view.leader_rank(range, from)
        })
        && repair::unmovable(held, range).is_none();
    let followers = range.descriptor.voters().map(|voter| voter.store);
    let followers = followers.filter(|store| ready && Some(*store) != item.leader_store);
    let may_leave = |from: &StoreId| {
        held.store_has_room(*from, Urgency::Balance)
            && held.misfit(range, to, Some(*from)) <= held.misfit(range, *from, None)
            && spread.stays(held, held.weight(range), *from, to)
    };
    followers.filter(may_leave).max_by_key(|store| (held.level(*store), *store))
}

impl LeaderLedger<'_> {
    /// The mean store load, and the tolerated difference between two stores.
    fn load_spread(&self) -> (u64, u64) {
        load_spread(&self.loads, self.policy)
    }

    /// Finds a move for the most unequal pair of stores that has one. `could_lead` says whether a store could lead a
    /// range.
    fn find_rebalance(
        &self,
        could_lead: &dyn Fn(&Item<'_>, StoreIndex) -> bool,
    ) -> Option<Rebalance> {
        let (_, allowed) = self.load_spread();
        let mut stores: Vec<StoreIndex> = (0..self.stores.len()).collect();
        stores.sort_by_key(|store| (self.loads[*store], *store));
        let pairs = stores.iter().rev().flat_map(|from| stores.iter().map(move |to| (*from, *to)));
        let differ = |(from, to): &(usize, usize)| self.loads[*from] > self.loads[*to] + allowed;
        pairs.filter(differ).find_map(|(from, to)| self.rebalance_pair(from, to, could_lead))
    }

    fn rebalance_pair(
        &self,
        from: StoreIndex,
        to: StoreIndex,
        could_lead: &dyn Fn(&Item<'_>, StoreIndex) -> bool,
    ) -> Option<Rebalance> {
        let rooms =
            |count| self.room() >= count && self.has_room(from, count) && self.has_room(to, count);
        if !rooms(1) {
            return None;
        }
        // Moving this much load makes the two stores equal.
        let ideal = (self.loads[from] - self.loads[to]) / 2;
        // Much less does not justify a transfer, and much more would only swap the stores' roles.
        let worth = (self.policy.hot_load_min / 10).max(1)..=ideal + ideal / 2;
        let returns = if rooms(2) { self.returns(to, from) } else { Returns::new() };
        let mut best: Option<((u64, bool, usize), Rebalance)> = None;
        for (index, item) in self.led(from).filter(|(_, item)| could_lead(item, to)) {
            let is_free = self.group_surplus(item, from, to) >= 1;
            let alone = (is_free && self.leaders[from] > self.leaders[to]).then_some((0, None));
            let groups = [item.group.is_some().then_some(item.group), is_free.then_some(None)];
            let lists = groups.into_iter().flatten().filter_map(|group| returns.get(&group));
            let others = lists.flat_map(|list| {
                let place = list.partition_point(|(load, _)| load + ideal < item.load);
                let near = place.saturating_sub(1)..(place + 1).min(list.len());
                list[near].iter().map(|(load, other)| (*load, Some(*other)))
            });
            for (load, other) in alone.into_iter().chain(others) {
                let gain = item.load.saturating_sub(load);
                let rank = (gain.abs_diff(ideal), other.is_some(), index);
                // A difference of less than a quarter between two ranges may be noise, and may reverse.
                let pays = worth.contains(&gain) && gain >= item.load / 4;
                if pays && best.as_ref().is_none_or(|(best, _)| rank < *best) {
                    let back = other.map(|item| Hop { item, from: to, to: from });
                    best = Some((rank, Rebalance { hop: Hop { item: index, from, to }, back }));
                }
            }
        }
        best.map(|(_, rebalance)| rebalance)
    }

    /// The movable ranges that a store leads.
    fn led(&self, store: StoreIndex) -> impl Iterator<Item = (usize, &Item<'_>)> {
        let items = self.items.iter().enumerate();
        items.filter(move |(_, item)| item.movable && item.leader == Some(store))
    }

    /// The ranges that `from` leads and `to` could lead, as candidates for an exchange.
    fn returns(&self, from: StoreIndex, to: StoreIndex) -> Returns {
        let mut returns = Returns::new();
        for (index, item) in self.led(from).filter(|(_, item)| item.voters.contains(&to)) {
            if item.group.is_some() {
                returns.entry(item.group).or_default().push((item.load, index));
            }
            if self.group_surplus(item, from, to) >= 1 {
                returns.entry(None).or_default().push((item.load, index));
            }
        }
        returns.values_mut().for_each(|list| list.sort_unstable());
        returns
    }
}

/// Sorted lists of (load, item). A group's list has the ranges of that group. The list under `None` has all ranges
/// whose transfer keeps their own group as even as it is.
type Returns = BTreeMap<Option<usize>, Vec<(u64, usize)>>;
