//! Explanations of the leader balance scheduler's decisions.

use cribwork_types::{RangeId, key};

use super::ledger::{Hop, Item, LeaderLedger, Scope, ineligible};
use super::path::GAIN_MIN;
use super::{LEADER_BALANCE, schedule};
use crate::cluster::NOT_PREFERRED;
use crate::schedulers::heads;
use crate::{BalancePolicy, Candidate, Decision, IndexedView, Operator, StoreView};

/// The decision for `hop`, described in the state before it. It is number `step` in a path of `steps` hops.
pub(super) fn decision(
    ledger: &LeaderLedger<'_>,
    scope: Scope,
    hop: Hop,
    step: usize,
    steps: usize,
) -> Decision {
    let item = &ledger.items[hop.item];
    let (from, to) = (ledger.stores[hop.from], ledger.stores[hop.to]);
    let counts = ledger.counts(scope);
    let stores = ledger.view.stores.iter().filter(|store| store.id != from);
    let mut candidates: Vec<Candidate> =
        stores.map(|store| candidate(ledger, scope, item, store, Some(hop))).collect();
    candidates.sort_by_key(|candidate| candidate.store);
    let mut summary = format!(
        "range {}: leader from store {from} ({} of {}) to store {to} ({})",
        item.descriptor.id,
        counts[hop.from],
        describe(ledger, scope),
        counts[hop.to],
    );
    if steps > 1 {
        summary += &format!(", transfer {} of {steps} in a chain that evens them out", step + 1);
    }
    Decision {
        subject: item.descriptor.id,
        scheduler: LEADER_BALANCE,
        operator: Some(Operator::TransferLeader { range: item.descriptor.id, from, to }),
        chosen: Some(to),
        candidates,
        summary,
    }
}

/// The leader balance scheduler's decision for one range. A decision without an operator says why the leader stays.
/// `None` if the range is not in the view.
pub(crate) fn decide(
    view: &IndexedView,
    policy: &BalancePolicy,
    range: RangeId,
) -> Option<Decision> {
    let seen = view.range(range)?;
    let decisions = schedule(view, policy);
    let planned = decisions.len();
    if let Some(decision) = decisions.into_iter().find(|decision| decision.subject == range) {
        return Some(decision);
    }
    let stays = |candidates, why: String| Decision {
        subject: range,
        scheduler: LEADER_BALANCE,
        operator: None,
        chosen: None,
        candidates,
        summary: format!("range {range}: no transfer: {why}"),
    };
    let ledger = LeaderLedger::new(view, policy);
    if seen.descriptor.span.start == key::top_bound() {
        return Some(stays(Vec::new(), "the empty range above all user keys is ignored".into()));
    }
    if heads::is_head(&seen.descriptor) {
        return Some(stays(Vec::new(), heads::LEADER_STAYS.into()));
    }
    let item = ledger.items.iter().find(|item| item.descriptor.id == range)?;
    let why = if view.operators.iter().flat_map(Operator::ranges).any(|busy| busy == range) {
        "an operator for it is in flight".to_owned()
    } else if seen.descriptor.is_joint() {
        "a conf change is in progress".to_owned()
    } else if !item.movable {
        "it was moved recently".to_owned()
    } else {
        match (item.leader_store, item.leader) {
            (None, _) => "its leader is not known".to_owned(),
            (Some(store), None) => format!("its leader, store {store}, is excluded from balancing"),
            (Some(store), Some(leader)) if planned == 0 => format!(
                "store {store} leads {} of {}, and no transfer within the operator limits would even \
                 them out",
                ledger.leaders[leader],
                describe(&ledger, Scope::All)
            ),
            (Some(_), Some(_)) => format!("{planned} transfers of other ranges come first"),
        }
    };
    let scope = item.group.map_or(Scope::All, Scope::Group);
    let stores = view.stores.iter().filter(|store| Some(store.id) != item.leader_store);
    let mut candidates: Vec<Candidate> =
        stores.map(|store| candidate(&ledger, scope, item, store, None)).collect();
    candidates.sort_by_key(|candidate| candidate.store);
    Some(stays(candidates, why))
}

/// Assesses a store as a target for the leadership of `item`.
fn candidate(
    ledger: &LeaderLedger<'_>,
    scope: Scope,
    item: &Item<'_>,
    store: &StoreView,
    chosen: Option<Hop>,
) -> Candidate {
    let index = ledger.index(store.id);
    let score = match index {
        Some(index) => ledger.counts(scope)[index],
        // An ineligible store has no counter, so count its leaders by store id.
        None => {
            let led = |item: &&Item<'_>| item.leader_store == Some(store.id);
            let compared = |item: &&Item<'_>| match scope {
                Scope::Group(group) => item.group == Some(group),
                Scope::All => true,
            };
            ledger.items.iter().filter(compared).filter(led).count() as u64
        }
    };
    let rejected_because = if index.is_some() && index == chosen.map(|hop| hop.to) {
        None
    } else {
        Some(rejection(ledger, scope, item, store, chosen))
    };
    Candidate { store: store.id, score, rejected_because }
}

fn rejection(
    ledger: &LeaderLedger<'_>,
    scope: Scope,
    item: &Item<'_>,
    store: &StoreView,
    chosen: Option<Hop>,
) -> String {
    if let Some(why) = ineligible(ledger.view, store, ledger.policy) {
        return why;
    }
    if let Some(why) = ledger.view.inconsistency(item.descriptor.id, store.id) {
        return why.to_owned();
    }
    let Some(to) = ledger.index(store.id).filter(|to| item.voters.contains(to)) else {
        let votes = item.descriptor.voters().any(|voter| voter.store == store.id);
        return if votes { NOT_PREFERRED } else { "holds no voter of the range" }.to_owned();
    };
    if !ledger.has_room(to, 1) {
        return format!("has reached its limit of {} operators", ledger.operators[to]);
    }
    let Some(from) = item.leader else {
        return "the current leader is excluded from balancing".to_owned();
    };
    let counts = ledger.counts(scope);
    if counts[to] + GAIN_MIN > counts[from] {
        return format!(
            "leads {} of {}, the current leader {}: a move would gain nothing",
            counts[to],
            describe(ledger, scope),
            counts[from]
        );
    }
    if scope == Scope::All && ledger.group_surplus(item, from, to) < 1 {
        return "leads as many of the ranges that share the first 4 bytes as the current leader"
            .to_owned();
    }
    match chosen {
        Some(hop) => format!("store {} is at least as good", ledger.stores[hop.to]),
        None => "other moves come first".to_owned(),
    }
}

fn describe(ledger: &LeaderLedger<'_>, scope: Scope) -> String {
    match scope {
        Scope::All => format!("{} ranges", ledger.items.len()),
        Scope::Group(group) => {
            let group = &ledger.groups[group];
            format!("{} ranges of \"{}\"", group.items.len(), group.tag.escape_ascii())
        }
    }
}
