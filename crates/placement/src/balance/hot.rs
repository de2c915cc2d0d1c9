//! Hot ranges: what the leaders of each store serve comes to be about as much as elsewhere.
//!
//! Where two stores differ by much, a leadership moves from the busy one to the idle one, alone or in
//! exchange for one that serves less: the one that comes closest to making them even. If none can move, because
//! the idle store holds no replica of what is busy, one of the followers changes to it first.
//!
//! **It settles.** Let `G` and `C` be the sums of squares that [leader balance](super) makes small, and `H` the
//! sum of squares of what each store serves. A transfer goes alone only if neither `G` nor `C` grows by it, and an
//! exchange leaves both as they are; both make `H` smaller. So `(G, C, H)` falls lexicographically with every
//! decision of either scheduler, and neither undoes what the other did.

mod explain;

use std::collections::BTreeMap;

use cribwork_types::StoreId;

use super::books::{Books, Hop, Item, StoreIndex};
use crate::replica_balance::Spread;
use crate::replicas::{self, Urgency};
use crate::{ClusterView, Decision, PlacementPolicy, repair};

pub(crate) use explain::{look, of_store};

/// The name under which this scheduler signs its decisions.
pub const HOT_RANGES: &str = "hot-ranges";

/// A transfer, and one in the opposite direction if it is an exchange.
#[derive(Clone, Copy)]
struct Cooling {
    hop: Hop,
    back: Option<Hop>,
}

/// Plans transfers from stores whose leaders serve much to stores whose leaders serve little, or else the move
/// of a replica that makes one possible.
pub(crate) fn schedule(view: &ClusterView, policy: &PlacementPolicy) -> Vec<Decision> {
    // Most clusters, most of the time.
    if view.ranges.iter().map(|range| range.load).sum::<u64>() <= policy.leaders.hot_load_min {
        return Vec::new();
    }
    let mut books = Books::new(view, &policy.leaders);
    let mut decisions = Vec::new();
    while let Some(Cooling { hop, back }) = books.cool(&|item, to| item.voters.contains(&to)) {
        for (hop, other) in [(Some(hop), back), (back, Some(hop))] {
            let Some(hop) = hop else { continue };
            decisions.push(explain::transfer(&books, hop, other));
            books.carry_out(hop);
        }
    }
    // What is under way may be what makes a transfer possible.
    if decisions.is_empty() && view.operators.is_empty() {
        decisions.extend(bring_closer(&books, policy));
    }
    decisions
}

/// Has a follower of a busy range change to an idle store, so that the leadership can go there next.
fn bring_closer(books: &Books<'_>, policy: &PlacementPolicy) -> Option<Decision> {
    let held = replicas::Books::new(books.view, policy);
    let spread = Spread::of(&held);
    let leaving =
        |item: &Item<'_>, to: StoreIndex| follower(&held, &spread, item, books.stores[to]);
    let found = books.cool(&|item, to| leaving(item, to).is_some())?;
    let from = leaving(&books.items[found.hop.item], found.hop.to)?;
    Some(explain::replica(books, found, from))
}

/// The store whose replica of a range, a follower, could go to `to` without more to do for replica balance.
fn follower(
    held: &replicas::Books<'_>,
    spread: &Spread,
    item: &Item<'_>,
    to: StoreId,
) -> Option<StoreId> {
    let range = item.range;
    let fits = |store: &crate::StoreView| held.unfit(store).is_none();
    let ready = held.has_room(Urgency::Balance)
        && held.store_has_room(to, Urgency::Balance)
        && range.descriptor.replica_on(to).is_none()
        && held.view.store(to).is_some_and(fits)
        && held.blocked(range).is_none()
        && repair::unmovable(held, range).is_none();
    let followers = range.descriptor.voters().map(|voter| voter.store);
    let followers = followers.filter(|store| ready && Some(*store) != item.leader_store);
    let may_leave = |from: &StoreId| {
        held.store_has_room(*from, Urgency::Balance)
            && held.zone_mates(range, to, Some(*from)) <= held.zone_mates(range, *from, None)
            && spread.stays(held, range, *from, to)
    };
    followers.filter(may_leave).max_by_key(|store| (held.load(*store), *store))
}

impl Books<'_> {
    /// What stores serve on average, and how far two may differ.
    fn load_spread(&self) -> (u64, u64) {
        let mean = self.loads.iter().sum::<u64>() / self.loads.len().max(1) as u64;
        let allowed = mean.saturating_mul(self.policy.hot_spread_percent) / 100;
        (mean, allowed.max(self.policy.hot_load_min))
    }

    /// What evens out the most different stores that can be evened out, if a store could lead what
    /// `could_lead` says.
    fn cool(&self, could_lead: &dyn Fn(&Item<'_>, StoreIndex) -> bool) -> Option<Cooling> {
        let (_, allowed) = self.load_spread();
        let mut stores: Vec<StoreIndex> = (0..self.stores.len()).collect();
        stores.sort_by_key(|store| (self.loads[*store], *store));
        let pairs = stores.iter().rev().flat_map(|from| stores.iter().map(move |to| (*from, *to)));
        let differ = |(from, to): &(usize, usize)| self.loads[*from] > self.loads[*to] + allowed;
        pairs.filter(differ).find_map(|(from, to)| self.cool_pair(from, to, could_lead))
    }

    fn cool_pair(
        &self,
        from: StoreIndex,
        to: StoreIndex,
        could_lead: &dyn Fn(&Item<'_>, StoreIndex) -> bool,
    ) -> Option<Cooling> {
        let rooms =
            |count| self.room() >= count && self.has_room(from, count) && self.has_room(to, count);
        if !rooms(1) {
            return None;
        }
        // With so much less to serve on the one and more on the other, they are even.
        let ideal = (self.loads[from] - self.loads[to]) / 2;
        // A little is not worth a transfer, and with much more they would change places.
        let worth = (self.policy.hot_load_min / 10).max(1)..=ideal + ideal / 2;
        let returns = if rooms(2) { self.returns(to, from) } else { Returns::new() };
        let mut best: Option<((u64, bool, usize), Cooling)> = None;
        for (index, item) in self.led(from).filter(|(_, item)| could_lead(item, to)) {
            let is_free = self.group_lead(item, from, to) >= 1;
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
                // By less than a quarter, their loads may differ by chance, and again the other way round.
                let pays = worth.contains(&gain) && gain >= item.load / 4;
                if pays && best.as_ref().is_none_or(|(best, _)| rank < *best) {
                    let back = other.map(|item| Hop { item, from: to, to: from });
                    best = Some((rank, Cooling { hop: Hop { item: index, from, to }, back }));
                }
            }
        }
        best.map(|(_, cooling)| cooling)
    }

    /// The ranges that a store leads and that may move.
    fn led(&self, store: StoreIndex) -> impl Iterator<Item = (usize, &Item<'_>)> {
        let items = self.items.iter().enumerate();
        items.filter(move |(_, item)| item.movable && item.leader == Some(store))
    }

    /// What `from` leads and `to` could lead, for exchanges.
    fn returns(&self, from: StoreIndex, to: StoreIndex) -> Returns {
        let mut returns = Returns::new();
        for (index, item) in self.led(from).filter(|(_, item)| item.voters.contains(&to)) {
            if item.group.is_some() {
                returns.entry(item.group).or_default().push((item.load, index));
            }
            if self.group_lead(item, from, to) >= 1 {
                returns.entry(None).or_default().push((item.load, index));
            }
        }
        returns.values_mut().for_each(|list| list.sort_unstable());
        returns
    }
}

/// Load and item, in order; by group for ranges of the same group, and under `None` for any other whose group
/// stays as even as it is, too.
type Returns = BTreeMap<Option<usize>, Vec<(u64, usize)>>;
