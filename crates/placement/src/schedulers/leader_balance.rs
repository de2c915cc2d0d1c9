//! The leader balance scheduler: every store leads its fair share of all ranges, and of each table's ranges.
//!
//! A *group* is the set of ranges whose decoded start keys share their first four bytes (a table, by convention), if
//! there are enough of them. Each group is balanced first, and then the whole cluster. The empty range above all user
//! keys is ignored. The head of an etcd namespace is counted, but never moved.
//!
//! **Moves.** A plan is a shortest path of transfers from a store to one that leads at least two fewer ranges. Each
//! intermediate store gives one leader and gets one. Harvey, Ladner, Lovász and Tamir ("Semi-matchings for bipartite
//! graphs and load balancing", 2003) call this a cost-reducing path. They prove that if none exists, no assignment of
//! leaders is more even for the given replica placement. If every store has a replica of every range, every path is a
//! single transfer, and leader counts differ by at most one.
//!
//! **Convergence.** Let `G` be the sum over groups and stores of the squared number of leaders, and `C` the same sum
//! over the whole cluster. A path within a group reduces `G`. A path over the whole cluster reduces `C`, and each of
//! its hops goes to a store that leads fewer ranges of that range's group than the source does, so `G` does not grow.
//! So `(G, C)` falls lexicographically with every executed plan: no plan is undone, and the number of plans is finite.
//! Suppose that the groups are balanced and every store has a replica of every range. A store that leads two more
//! ranges than another overall then also leads more in some group (or among the ungrouped ranges), so an allowed hop
//! always exists.

mod explain;
pub(crate) mod hot;
mod ledger;
mod path;

use ledger::{LeaderLedger, Scope, ineligible};

use crate::cluster::LeaderInputs;
use crate::{BalancePolicy, Decision, IndexedView};

pub(crate) use explain::decide;
pub use hot::HOT_RANGES;

/// The name of the leader balance scheduler.
pub const LEADER_BALANCE: &str = "leader-balance";

/// As [`schedule`]. That visits every range, so it is skipped while its inputs are those with which it found nothing.
pub(crate) fn schedule_if_changed(view: &mut IndexedView, policy: &BalancePolicy) -> Vec<Decision> {
    let eligible = view.stores.iter().filter(|store| ineligible(view, store, policy).is_none());
    let inputs = LeaderInputs {
        version: view.ranges.version(),
        stores: eligible.map(|store| store.id).collect(),
        differing: view.differing.clone(),
        policy: policy.clone(),
    };
    if view.leaders_balanced.as_ref() == Some(&inputs) {
        return Vec::new();
    }
    let decisions = schedule(view, policy);
    if decisions.is_empty() && view.operators.is_empty() && view.recently_moved.is_empty() {
        view.leaders_balanced = Some(inputs);
    }
    decisions
}

/// See [`balance_leaders`](crate::balance_leaders).
pub(crate) fn schedule(view: &IndexedView, policy: &BalancePolicy) -> Vec<Decision> {
    let mut ledger = LeaderLedger::new(view, policy);
    let mut decisions = Vec::new();
    let scopes = (0..ledger.groups.len()).map(Scope::Group).chain([Scope::All]);
    for scope in scopes.collect::<Vec<_>>() {
        while let Some(path) = ledger.cost_reducing_path(scope) {
            for (step, hop) in path.iter().enumerate() {
                decisions.push(explain::decision(&ledger, scope, *hop, step, path.len()));
            }
            path.iter().for_each(|hop| ledger.apply(*hop));
        }
    }
    decisions
}

#[cfg(test)]
mod tests;
