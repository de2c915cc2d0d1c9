//! The form of the cluster's state that the schedulers work on. The placement leader keeps one for its whole term, and
//! applies the ranges that have changed.

use std::collections::BTreeSet;
use std::sync::Arc;

use cribwork_types::{RangeDescriptor, RangeId, StoreId};

use super::copysets::Copysets;
use super::policy::ExtraPolicy;
use super::range_table::{RangeTable, SmallPair};
use crate::rules::{Rule, Rules};
use crate::{BalancePolicy, ClusterView, Operator, PlacementPolicy, RangeView, StoreView};

/// The reason why a replica must not lead, even on a healthy store.
const INCONSISTENT: &str = "holds an inconsistent replica";

/// The reason why a voter is passed over as leader.
pub(crate) const NOT_PREFERRED: &str = "the range's rule prefers a leader elsewhere";

/// What leader balance depends on while no operator runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeaderInputs {
    pub(crate) version: u64,
    pub(crate) stores: Vec<StoreId>,
    pub(crate) differing: BTreeSet<(RangeId, StoreId)>,
    pub(crate) policy: BalancePolicy,
}

/// A [`ClusterView`] with indexes and running totals. A clone shares the ranges.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct IndexedView {
    /// All registered stores, ordered by id.
    pub stores: Vec<StoreView>,
    /// Operators in flight.
    pub operators: Vec<Operator>,
    /// Ranges to skip for a while, because an operator on them has just finished or failed.
    pub recently_moved: BTreeSet<RangeId>,
    /// Replicas that failed a consistency check. They must not lead.
    pub differing: BTreeSet<(RangeId, StoreId)>,
    /// Stores that are stopping, or whose liveness heartbeats the placement leader misses. They may still count as
    /// live, because store heartbeats take seconds to time out.
    pub suspects: BTreeSet<StoreId>,
    /// Stores that count as down because they keep restarting or have no space, but run at the moment.
    pub absent_but_running: BTreeSet<StoreId>,
    /// Stores that are behind in many ranges. Leader balance gives them none, because they are busy with that.
    pub catching_up: BTreeSet<StoreId>,
    /// The limits that [`PlacementPolicy`] has no fields for.
    pub extra: ExtraPolicy,
    pub(crate) ranges: Arc<RangeTable>,
    pub(crate) copysets: Arc<Copysets>,
    /// The inputs with which leader balance last found nothing to do.
    pub(crate) leaders_balanced: Option<LeaderInputs>,
}

impl IndexedView {
    /// Indexes all of `view`, in which every size counts as known.
    pub fn new(view: &ClusterView, policy: &PlacementPolicy, extra: ExtraPolicy) -> Self {
        let mut indexed = Self { extra, ..Self::of_ranges(view, view.ranges.iter()) };
        indexed.prepare(policy);
        indexed
    }

    /// Indexes `view` with only these of its ranges, and without [`Self::prepare`].
    pub(crate) fn of_ranges<'a>(
        view: &ClusterView,
        ranges: impl Iterator<Item = &'a RangeView>,
    ) -> Self {
        let mut indexed = Self {
            stores: view.stores.clone(),
            operators: view.operators.clone(),
            recently_moved: view.recently_moved.clone(),
            differing: view.differing.clone(),
            ..Self::default()
        };
        indexed.stores.sort_by_key(|store| store.id);
        ranges.for_each(|range| indexed.put(range.clone(), Some(0), 0));
        indexed
    }

    /// Sets the time on a monotonic clock. The ranges age with it.
    pub fn set_time(&mut self, now_ms: u64) {
        Arc::make_mut(&mut self.ranges).set_time(now_ms);
    }

    /// Adds or replaces a range whose ages refer to `seen_ms`. `rows` is `None` if its size is not known.
    pub fn put(&mut self, range: RangeView, rows: Option<u64>, seen_ms: u64) {
        Arc::make_mut(&mut self.ranges).put(range, rows, seen_ms);
    }

    /// Removes a range, if it is there.
    pub fn remove(&mut self, id: RangeId) {
        Arc::make_mut(&mut self.ranges).remove(id);
    }

    /// Updates what depends on the policy and the stores. Call it after changes, before the schedulers.
    pub fn prepare(&mut self, policy: &PlacementPolicy) {
        let small = SmallPair { bytes: policy.merge_below_bytes, rows: self.extra.merge_rows_max };
        Arc::make_mut(&mut self.ranges).set_small(small);
        // Copysets assume that every range could be on any stores.
        let has_rules = !self.rules().all().is_empty();
        let shared_max = if has_rules { 0 } else { self.extra.shared_ranges_max };
        self.copysets = Arc::new(Copysets::of(&self.stores, &self.ranges, policy, shared_max));
    }

    /// The placement rules.
    pub fn rules(&self) -> &Arc<Rules> {
        self.ranges.rules()
    }

    /// Replaces the placement rules. A change visits all ranges.
    pub fn set_rules(&mut self, rules: &Arc<Rules>) {
        if self.rules() != rules {
            Arc::make_mut(&mut self.ranges).set_rules(rules.clone());
        }
    }

    pub(crate) fn rule(&self, range: &RangeView) -> Option<&Rule> {
        self.rules().of(&range.descriptor)
    }

    /// How many voters a range should have.
    pub(crate) fn voters_wanted(&self, range: &RangeView, policy: &PlacementPolicy) -> usize {
        self.rules().voters_wanted(&range.descriptor, policy.replication_factor.get())
    }

    /// How the range's rule ranks a leader on `store`. Lower is better, and 0 without a preference.
    pub(crate) fn leader_rank(&self, range: &RangeView, store: StoreId) -> usize {
        self.rule(range).map_or(0, |rule| rule.leader_rank(self.zone(store)))
    }

    /// A store's zone; empty if it has none.
    pub(crate) fn zone(&self, store: StoreId) -> &str {
        self.store(store).map_or("", |store| &store.zone)
    }

    /// The store with this id.
    pub fn store(&self, id: StoreId) -> Option<&StoreView> {
        self.stores.get(self.stores.binary_search_by_key(&id, |store| store.id).ok()?)
    }

    /// True if the store can take part in a conf change now. A repair may need one that keeps restarting.
    pub(crate) fn responds(&self, id: StoreId, policy: &PlacementPolicy) -> bool {
        self.absent_but_running.contains(&id) || self.store(id).is_some_and(|it| it.is_live(policy))
    }

    /// The range with this id. Its ages are those that it was added with.
    pub fn range(&self, id: RangeId) -> Option<&RangeView> {
        self.ranges.get(id)
    }

    /// The number of ranges.
    pub fn range_count(&self) -> usize {
        self.ranges.len()
    }

    /// All descriptors, in key order.
    pub fn descriptors(&self) -> impl Iterator<Item = &RangeDescriptor> {
        self.ranges.iter().map(|range| &*range.descriptor)
    }

    /// How often a range has been read from this view and its clones.
    pub fn visits(&self) -> u64 {
        self.ranges.visits()
    }

    /// Why the replica of `range` on `store` must not lead, if it must not.
    pub(crate) fn inconsistency(&self, range: RangeId, store: StoreId) -> Option<&'static str> {
        self.differing.contains(&(range, store)).then_some(INCONSISTENT)
    }

    /// The operators that count against the limits of [`BalancePolicy`]. Replica changes have limits of their own, and
    /// a large repair must not hold up a drain.
    pub(crate) fn transfers(&self) -> impl Iterator<Item = &Operator> {
        self.operators.iter().filter(|it| matches!(it, Operator::TransferLeader { .. }))
    }
}
