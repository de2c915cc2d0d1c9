//! Explanations of the hot range scheduler's decisions.

use cribwork_types::StoreId;

use super::{HOT_RANGES, Rebalance, schedule};
use crate::schedulers::heads;
use crate::schedulers::leader_balance::ledger::{Hop, Item, LeaderLedger, ineligible};
use crate::{Candidate, Decision, IndexedView, Operator, PlacementPolicy, RangeView, StoreView};

/// The decision for `hop`, described in the state before it. In an exchange, `other` is the opposite transfer.
pub(super) fn transfer(ledger: &LeaderLedger<'_>, hop: Hop, other: Option<Hop>) -> Decision {
    let item = &ledger.items[hop.item];
    let (id, from, to) = (item.descriptor.id, ledger.stores[hop.from], ledger.stores[hop.to]);
    let mut summary = format!(
        "range {id}, which serves {} requests/s: leader from store {from} ({}) to store {to} ({})",
        item.load, ledger.loads[hop.from], ledger.loads[hop.to]
    );
    if let Some(other) = other {
        summary += &format!(", in exchange for range {}", ledger.items[other.item].descriptor.id);
    }
    Decision {
        subject: id,
        scheduler: HOT_RANGES,
        operator: Some(Operator::TransferLeader { range: id, from, to }),
        chosen: Some(to),
        candidates: candidates(ledger, item, Some(to)),
        summary,
    }
}

/// The decision to move the follower on `from` to the store that should lead the range.
pub(super) fn replica(ledger: &LeaderLedger<'_>, found: Rebalance, from: StoreId) -> Decision {
    let Hop { item, from: busy, to } = found.hop;
    let (item, to) = (&ledger.items[item], ledger.stores[to]);
    let id = item.descriptor.id;
    Decision {
        subject: id,
        scheduler: HOT_RANGES,
        operator: Some(Operator::ChangeReplicas { range: id, add: Some(to), remove: Some(from) }),
        chosen: Some(to),
        candidates: candidates(ledger, item, Some(to)),
        summary: format!(
            "range {id}, which serves {} requests/s: replica from store {from} to store {to}, so that it can lead \
             instead of store {} ({})",
            item.load, ledger.stores[busy], ledger.loads[busy]
        ),
    }
}

fn candidates(
    ledger: &LeaderLedger<'_>,
    item: &Item<'_>,
    chosen: Option<StoreId>,
) -> Vec<Candidate> {
    let load = |store| ledger.index(store).map_or(0, |index| ledger.loads[index]);
    let (_, allowed) = ledger.load_spread();
    let busy = item.leader_store.map_or(0, load);
    let reject = |store: &StoreView| {
        if let Some(why) = ineligible(ledger.view, store, ledger.policy) {
            why
        } else if let Some(why) = ledger.view.inconsistency(item.descriptor.id, store.id) {
            why.to_owned()
        } else if load(store.id) + allowed >= busy {
            "its leaders serve about as much, or more".to_owned()
        } else if !ledger.index(store.id).is_some_and(|index| item.voters.contains(&index)) {
            "holds no voter of the range".to_owned()
        } else if let Some(chosen) = chosen {
            format!("store {chosen} is at least as good")
        } else {
            "a transfer of this range would not even out the load".to_owned()
        }
    };
    let others = ledger.view.stores.iter().filter(|store| Some(store.id) != item.leader_store);
    let mut candidates: Vec<Candidate> = others
        .map(|store| Candidate {
            store: store.id,
            score: load(store.id),
            rejected_because: (Some(store.id) != chosen).then(|| reject(store)),
        })
        .collect();
    candidates.sort_by_key(|candidate| candidate.store);
    candidates
}

/// The hot range scheduler's decision for one range. `None` for the empty range above all user keys.
pub(crate) fn decide(
    view: &IndexedView,
    policy: &PlacementPolicy,
    range: &RangeView,
) -> Option<Decision> {
    let id = range.descriptor.id;
    let ledger = LeaderLedger::new(view, &policy.leaders);
    let item = ledger.items.iter().find(|item| item.descriptor.id == id)?;
    let nothing = |candidates, why: String| {
        Some(Decision::nothing(
            id,
            HOT_RANGES,
            candidates,
            format!("serves {} requests/s: {why}", item.load),
        ))
    };
    if heads::is_head(item.descriptor) {
        return nothing(Vec::new(), heads::LEADER_STAYS.to_owned());
    }
    let Some(leader) = item.leader else {
        return nothing(Vec::new(), "it has no leader on a store that is balanced".to_owned());
    };
    let (store, load) = (ledger.stores[leader], ledger.loads[leader]);
    let (mean, allowed) = ledger.load_spread();
    let least = ledger.loads.iter().min().copied().unwrap_or_default();
    if load <= least + allowed {
        let why = format!(
            "its leader, store {store}, serves {load}, the mean is {mean}, and differences of {allowed} are \
             tolerated"
        );
        return nothing(Vec::new(), why);
    }
    let planned = schedule(view, policy);
    let count = planned.len();
    if let Some(decision) = planned.into_iter().find(|decision| decision.subject == id) {
        return Some(decision);
    }
    let why = match count {
        _ if !item.movable => "it has an operator in flight, or had one recently".to_owned(),
        0 if item.load * 2 > load - least => format!(
            "this range is most of the excess load of store {store}; any store that leads it stays busy until it \
             is split"
        ),
        0 => format!(
            "store {store} serves {load}, the mean is {mean}, but no move would even that out"
        ),
        _ => format!("{count} moves of other ranges come first"),
    };
    nothing(candidates(&ledger, item, None), why)
}

/// The hot range scheduler's assessment of a store.
pub(crate) fn describe_store(
    view: &IndexedView,
    policy: &PlacementPolicy,
    store: &StoreView,
) -> String {
    let (id, ledger) = (store.id, LeaderLedger::new(view, &policy.leaders));
    let (mean, allowed) = ledger.load_spread();
    match ledger.index(id) {
        None => format!("store {id}: is excluded from balancing"),
        Some(index) => format!(
            "store {id}: its leaders serve {} requests/s; the mean of {} stores is {mean}, differences of {allowed} \
             are tolerated",
            ledger.loads[index],
            ledger.stores.len()
        ),
    }
}
