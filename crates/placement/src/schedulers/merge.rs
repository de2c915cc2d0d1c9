//! The merge scheduler: merges small adjacent ranges. A range that was emptied, or was split for a load that has ended,
//! costs more than its data is worth. The left range (target) absorbs the right one (source).
//!
//! Every replica of both ranges must take part, so a pair is merged only while all its stores are in service. Pairs on
//! the same stores come first, because the others need replicas moved beforehand.
//!
//! **Convergence.** A pair is merged only if its combined size is far below the split size, and neither range was split
//! recently (one hour by default). So merges and splits do not undo each other, and each merge removes one range. The
//! preparatory moves are part of the merge operator. Other schedulers skip both ranges until it ends, and count loads
//! as if it were done.

use cribwork_types::{RangeDescriptor, RangeId, key};

use crate::schedulers::replica_ledger::{ReplicaLedger, mib, seconds};
use crate::schedulers::{heads, non_voters, repair, zones};
use crate::{Decision, IndexedView, Operator, PlacementPolicy, RangeView, StoreView};

/// The name of the merge scheduler.
pub const MERGE: &str = "merge";

/// Two adjacent ranges.
#[derive(Clone, Copy)]
struct Pair<'a> {
    left: &'a RangeView,
    right: &'a RangeView,
}

impl<'a> Pair<'a> {
    fn new(left: &'a RangeView, right: &'a RangeView) -> Option<Self> {
        are_neighbours(&left.descriptor, &right.descriptor).then_some(Self { left, right })
    }

    fn ranges(self) -> [&'a RangeView; 2] {
        [self.left, self.right]
    }

    fn size_bytes(self) -> u64 {
        self.left.size_bytes.saturating_add(self.right.size_bytes)
    }

    fn is_small(self, policy: &PlacementPolicy) -> bool {
        self.size_bytes() < policy.merge_below_bytes
    }

    /// The number of the right range's replicas that must move to match the left range's stores.
    fn moves(self) -> usize {
        let (left, right) = (&self.left.descriptor, &self.right.descriptor);
        let votes = |range: &RangeDescriptor, store| {
            range.replica_on(store).is_some_and(|replica| replica.role.votes())
        };
        let missing = left.voters().filter(|voter| !votes(right, voter.store)).count();
        let extra = right.voters().filter(|voter| !votes(left, voter.store)).count();
        missing.max(extra)
    }

    fn operator(self) -> Operator {
        let [into, range] = self.ranges().map(|range| range.descriptor.id);
        Operator::Merge { range, into }
    }
}

/// True if `right` begins where `left` ends, at a bound that a merge may remove.
pub(crate) fn are_neighbours(left: &RangeDescriptor, right: &RangeDescriptor) -> bool {
    // An empty end key means the end of the keyspace, but an empty start key means its beginning.
    !left.span.end.is_empty()
        && left.span.end == right.span.start
        && cribwork_router::can_merge(&left.span, &right.span)
}

/// True for the empty range above all user keys. It covers keys that clients cannot write, and is never merged.
pub(crate) fn is_top(range: &RangeDescriptor) -> bool {
    range.span.start == key::top_bound()
}

/// Plans merges of small adjacent ranges, up to the limit on merges.
pub(crate) fn schedule(view: &IndexedView, policy: &PlacementPolicy) -> Vec<Decision> {
    let room = room(view, policy);
    if policy.merge_below_bytes == 0 || room == 0 {
        return Vec::new();
    }
    let small = view.ranges.small_pairs(policy.merge_after_ms);
    let mut pairs: Vec<Pair<'_>> =
        small.filter_map(|[left, right]| Pair::new(left, right)).collect();
    if pairs.is_empty() {
        return Vec::new();
    }
    let mut ledger = ReplicaLedger::new(view, policy);
    pairs.retain(|pair| merge_blocker(&ledger, *pair).is_none());
    pairs.sort_by_key(|pair| (pair.moves() > 0, pair.size_bytes(), pair.left.descriptor.id));
    let mut decisions = Vec::new();
    for pair in pairs {
        if decisions.len() == room {
            break;
        }
        // One of its ranges may be in a pair that was just planned.
        if pair.ranges().iter().any(|range| ledger.is_busy(range.descriptor.id)) {
            continue;
        }
        ledger.record(&pair.operator(), Some(pair.right));
        decisions.push(decision(policy, pair, pair.right));
    }
    decisions
}

/// How many more merges may start.
fn room(view: &IndexedView, policy: &PlacementPolicy) -> usize {
    let operators = view.operators.iter();
    let merges = operators.filter(|operator| matches!(operator, Operator::Merge { .. })).count();
    policy.merges_max.saturating_sub(merges)
}

/// The decision to merge `pair`, described from the point of view of its range `subject`.
fn decision(policy: &PlacementPolicy, pair: Pair<'_>, subject: &RangeView) -> Decision {
    let [left, right] = pair.ranges().map(|range| range.descriptor.id);
    let id = subject.descriptor.id;
    let what = match id == right {
        true => format!("merge into range {left}"),
        false => format!("absorb range {right}"),
    };
    let way = match pair.moves() {
        0 => "they are on the same stores".to_owned(),
        moves => format!("replicas of range {right} to move first: {moves}"),
    };
    let [of_left, of_right] = pair.ranges().map(|range| mib(range.size_bytes));
    let below = mib(policy.merge_below_bytes);
    Decision {
        subject: id,
        scheduler: MERGE,
        operator: Some(pair.operator()),
        chosen: None,
        candidates: Vec::new(),
        summary: format!(
            "range {id}: {what}: {of_left} and {of_right} together are below {below}; {way}"
        ),
    }
}

/// Why a pair cannot be merged now, if so.
fn merge_blocker(ledger: &ReplicaLedger<'_>, pair: Pair<'_>) -> Option<String> {
    let policy = ledger.policy;
    if is_top(&pair.right.descriptor) {
        return Some("the empty range above all user keys is never merged".to_owned());
    }
    if let Some(why) = heads::merge_blocker(pair.ranges().map(|range| &*range.descriptor)) {
        return Some(why);
    }
    if let Some(why) = ledger.view.rules().merge_blocker(&pair.right.descriptor.span.start) {
        return Some(why.to_owned());
    }
    let mut rows = 0_u64;
    for id in pair.ranges().map(|range| range.descriptor.id) {
        let Some(more) = ledger.view.ranges.rows(id) else {
            return Some(format!("range {id}: its size is not known yet"));
        };
        rows = rows.saturating_add(more);
    }
    let rows_max = ledger.view.extra.merge_rows_max;
    if rows > rows_max {
        return Some(format!("together they hold {rows} rows, more than {rows_max}"));
    }
    if !pair.is_small(policy) {
        let (size, below) = (mib(pair.size_bytes()), mib(policy.merge_below_bytes));
        return Some(format!("together they hold {size}, and the merge threshold is {below}"));
    }
    let [of_left, of_right] = pair.ranges().map(|range| range.load);
    if of_left + of_right > policy.merge_load_max {
        let (load, most) = (of_left + of_right, policy.merge_load_max);
        return Some(format!("together they serve {load} requests/s, more than {most}"));
    }
    for range in pair.ranges() {
        if let Some(why) = obstacle(ledger, pair, range) {
            return Some(format!("range {}: {why}", range.descriptor.id));
        }
    }
    let [left, right] = pair.ranges().map(|range| range.descriptor.id);
    // A learner of the right range is allowed: it may be left from an earlier attempt, and this one promotes or removes
    // it.
    if let Some(learner) = non_voters::stray(ledger, pair.left) {
        return Some(format!("range {left}: its replica on store {} is a learner", learner.store));
    }
    // A merge must not worsen a range's zone spread.
    let [crowding, before] = pair.ranges().map(|range| zones::crowding(ledger, range));
    (crowding > before)
        .then(|| format!("range {left} has more replicas in a zone than range {right}"))
}

/// Why `range`, which is one of `pair`, cannot be merged now, if so.
fn obstacle(ledger: &ReplicaLedger<'_>, pair: Pair<'_>, range: &RangeView) -> Option<String> {
    if let Some(why) = ledger.blocked(range) {
        return Some(why);
    }
    // With too few stores, the merge must move no replica, or it could leave the right range's keys with even fewer.
    let cannot_grow = || repair::lacks_stores(ledger, range) && pair.moves() == 0;
    if !repair::is_healthy(ledger, range) && !cannot_grow() {
        return Some("it needs repair first".to_owned());
    }
    let (age, least) = (ledger.view.ranges.uncut_ms(range), ledger.policy.merge_after_ms);
    if age < least {
        let (age, least) = (seconds(age), seconds(least));
        return Some(format!("it was split {age} ago, and must wait {least} before a merge"));
    }
    let (age, least) = (ledger.view.ranges.unchanged_ms(range), ledger.policy.merge_unchanged_ms);
    if age < least {
        let (age, least) = (seconds(age), seconds(least));
        return Some(format!("it changed {age} ago, and must be unchanged for {least}"));
    }
    for member in &range.descriptor.replicas {
        let store = member.store;
        if !ledger.view.store(store).is_some_and(|it| it.may_lead(ledger.policy)) {
            return Some(format!("store {store}, which holds a replica, is not in service"));
        }
    }
    None
}

/// The merge scheduler's assessment of a store.
pub(crate) fn describe_store(ledger: &ReplicaLedger<'_>, store: &StoreView) -> String {
    let id = store.id;
    if ledger.policy.merge_below_bytes == 0 {
        return format!("store {id}: merging is off");
    }
    if !store.may_lead(ledger.policy) {
        return format!("store {id}: is not in service, so its ranges are not merged");
    }
    let held = |range: RangeId| {
        ledger.view.range(range).is_some_and(|range| range.descriptor.replica_on(id).is_some())
    };
    let merges = ledger.view.operators.iter().filter(|it| matches!(it, Operator::Merge { .. }));
    let count = merges.filter(|merge| merge.ranges().any(held)).count();
    format!("store {id}: merges in flight that involve it: {count}")
}

/// The merge scheduler's decision for one range, considering both its neighbours.
pub(crate) fn decide(ledger: &ReplicaLedger<'_>, range: &RangeView) -> Decision {
    let id = range.descriptor.id;
    let nothing = |why: &str| Decision::nothing(id, MERGE, Vec::new(), why);
    if ledger.policy.merge_below_bytes == 0 {
        return nothing("merging is off");
    }
    let [left, right] = ledger.view.ranges.neighbours(id);
    let left = left.and_then(|left| Pair::new(left, range));
    let right = right.and_then(|right| Pair::new(range, right));
    let pairs: Vec<Pair<'_>> = [left, right].into_iter().flatten().collect();
    if pairs.is_empty() {
        return nothing("it has no neighbour");
    }
    let no_repairs =
        !repair::is_under_way(ledger) && repair::schedule(&mut ledger.clone()).is_empty();
    let planned = if no_repairs { schedule(ledger.view, ledger.policy) } else { Vec::new() };
    let is_planned = |pair: &&Pair<'_>| {
        let operator = Some(pair.operator());
        planned.iter().any(|decision| decision.operator == operator)
    };
    if let Some(pair) = pairs.iter().find(is_planned) {
        return decision(ledger.policy, *pair, range);
    }
    let first = match (no_repairs, room(ledger.view, ledger.policy)) {
        (false, _) => "repairs come first",
        (true, 0) => "the limit on merges is reached",
        (true, _) => "other merges come first",
    };
    let reasons = pairs.iter().map(|pair| {
        let [left, right] = pair.ranges().map(|range| range.descriptor.id);
        let other = if left == id { right } else { left };
        let why = merge_blocker(ledger, *pair).unwrap_or_else(|| first.to_owned());
        format!("not merged with range {other}: {why}")
    });
    nothing(&reasons.collect::<Vec<_>>().join("; "))
}
