//! The schedulers' part of a pass. It reads only copies of the leader's state, and so runs without that state's lock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cribwork_placement::{
    Decision, HeatMap, InconsistentReplica, IndexedView, Operator, PlacementPolicy, RangeView,
    Rules, StoreState,
};
use cribwork_types::{RangeEpoch, RangeId, StoreId};

/// Maximum number of inconsistent replicas that a pass considers.
const INCONSISTENT_PER_PASS_MAX: usize = 64;

/// What passes keep from one to the next. A pass holds its lock throughout, and takes it before the state's.
pub(super) struct Planner {
    pub(super) view: IndexedView,
    pub(super) heat: HeatMap,
}

impl Planner {
    pub(super) fn new(now: Duration) -> Self {
        Self { view: IndexedView::default(), heat: HeatMap::new(now) }
    }
}

/// The ranges of one group that is being scattered.
pub(super) struct ScatterGroup {
    pub(super) moving: BTreeSet<RangeId>,
    pub(super) settled: BTreeSet<RangeId>,
}

/// What a pass needs besides the view.
pub(super) struct Inputs {
    pub(super) policy: PlacementPolicy,
    pub(super) restarting: BTreeSet<StoreId>,
    /// The placement group.
    pub(super) group: Option<RangeView>,
    pub(super) inconsistent: Vec<InconsistentReplica>,
    /// Whether one of those may be replaced.
    pub(super) replaces: bool,
    pub(super) scatters: Vec<ScatterGroup>,
}

/// The result of planning, and the state that it rests on.
pub(super) struct Plan {
    pub(super) decisions: Vec<Decision>,
    /// The scattered ranges that have nowhere further to go.
    pub(super) settled: Vec<RangeId>,
    pub(super) policy: PlacementPolicy,
    pub(super) rules: Arc<Rules>,
    /// The epoch and term of each range that a decision involves.
    pub(super) ranges: BTreeMap<RangeId, (RangeEpoch, u64)>,
    pub(super) stores: BTreeMap<StoreId, StoreState>,
}

/// Runs all schedulers. The list of operators in `view` is outdated afterwards.
pub(super) fn plan(view: &mut IndexedView, inputs: Inputs) -> Plan {
    let policy = &inputs.policy;
    view.prepare(policy);
    let group = inputs.group.iter().filter_map(|group| {
        view.placement_leader_transfer(group)
            .or_else(|| {
                Some(view.placement_members(group, policy)).filter(|it| it.operator.is_some())
            })
            .or_else(|| view.preferred_placement_leader(group, policy, &inputs.restarting))
    });
    let mut decisions: Vec<Decision> = group.collect();
    decisions.extend(replace_inconsistent(view, &inputs));
    // Requested scatters come before routine scheduling, but leave half of the limits to repairs.
    let mut settled = Vec::new();
    for ScatterGroup { moving, settled: counted } in &inputs.scatters {
        let planned = view.scatter(policy, moving, counted);
        if planned.is_empty() && is_unblocked(view, moving) {
            // A range that was just split off may not have been reported yet, and a range without a leader cannot move.
            let is_led = |id: &RangeId| view.range(*id).is_some_and(|it| it.leader.is_some());
            settled.extend(moving.iter().copied().filter(is_led));
        }
        view.operators.extend(planned.iter().filter_map(|decision| decision.operator));
        decisions.extend(planned);
    }
    decisions.extend(view.schedule(policy, &inputs.restarting));
    let involved = decisions.iter().filter_map(|it| it.operator).flat_map(|it| it.ranges());
    let ranges = involved.filter_map(|id| view.range(id)).chain(&inputs.group);
    let ranges = ranges.map(|it| (it.descriptor.id, (it.descriptor.epoch, it.term))).collect();
    let stores = view.stores.iter().map(|store| (store.id, store.state)).collect();
    Plan { decisions, settled, policy: inputs.policy, rules: view.rules().clone(), ranges, stores }
}

/// True if nothing temporarily blocks these ranges from moving. Only then does the lack of a move mean that they have
/// settled.
fn is_unblocked(view: &IndexedView, ranges: &BTreeSet<RangeId>) -> bool {
    let disturbs = |operator: &Operator| {
        matches!(operator, Operator::ChangeReplicas { .. })
            || operator.ranges().any(|range| ranges.contains(&range))
    };
    !view.operators.iter().any(disturbs) && view.recently_moved.is_disjoint(ranges)
}

/// Returns the decisions for inconsistent replicas, and adds their operators to `view`. Only one replica is replaced at
/// a time.
fn replace_inconsistent(view: &mut IndexedView, inputs: &Inputs) -> Vec<Decision> {
    let leads = |found: &InconsistentReplica| {
        let leader = view.range(found.range).and_then(|range| range.leader);
        leader.is_some_and(|leader| leader.id == found.replica.id)
    };
    let mut all: Vec<_> = inputs.inconsistent.iter().map(|found| (leads(found), found)).collect();
    all.sort_by_key(|(leads, _)| !leads);
    let (mut replaces, mut decisions) = (inputs.replaces, Vec::new());
    for (leads, found) in all.into_iter().take(INCONSISTENT_PER_PASS_MAX) {
        if !replaces && !leads {
            break;
        }
        let decision = view.replace_inconsistent(&inputs.policy, found, replaces);
        let Some(operator) = decision.operator else {
            continue;
        };
        replaces &= !matches!(operator, Operator::ChangeReplicas { .. });
        view.operators.push(operator);
        decisions.push(decision);
    }
    decisions
}
