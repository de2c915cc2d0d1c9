//! The ranges as the schedulers read them: indexed, and with running totals. A change costs logarithmic time, and a
//! scheduler that has nothing to do finds that out without visiting the ranges.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cribwork_types::{RangeId, StoreId};

use super::view::RangeView;
use crate::layout::Layout;
use crate::rules::Rules;

#[derive(Debug)]
struct Row {
    range: RangeView,
    /// The range's number of rows; `None` if its size is not known.
    rows: Option<u64>,
    /// The time that the ages in `range` refer to.
    seen_ms: u64,
}

impl Row {
    fn key(&self) -> Key {
        (self.range.descriptor.span.start.clone(), self.range.descriptor.id)
    }

    fn layout(&self, rules: &Rules) -> Layout {
        Layout::under(rules, &self.range.descriptor, self.range.leader)
    }

    fn split_at_ms(&self) -> i128 {
        i128::from(self.seen_ms) - i128::from(self.range.uncut_ms)
    }
}

/// Includes the id, because two ranges may have the same start until all changes of a split or merge are applied.
type Key = (Bytes, RangeId);
type Rows = BTreeMap<RangeId, Arc<Row>>;

/// The sums over the ranges of one store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoreTotals {
    pub(crate) replicas: u64,
    pub(crate) bytes: u64,
    pub(crate) leaders: u64,
    /// The requests per second of the ranges that it leads.
    pub(crate) load: u64,
}

/// Two adjacent ranges are small if together they have fewer bytes than this, and at most as many rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SmallPair {
    pub(super) bytes: u64,
    pub(super) rows: u64,
}

/// All ranges of the keyspace.
#[derive(Clone, Debug, Default)]
pub(crate) struct RangeTable {
    rules: Arc<Rules>,
    by_id: Rows,
    by_start: BTreeMap<Key, Arc<Row>>,
    by_layout: BTreeMap<Layout, Rows>,
    by_size: BTreeSet<(u64, RangeId)>,
    totals: BTreeMap<StoreId, StoreTotals>,
    small: SmallPair,
    /// The right range of each small pair, ordered by when either range was last split.
    small_pairs: BTreeSet<(i128, RangeId)>,
    /// The key of each range in `small_pairs`.
    paired_at: BTreeMap<RangeId, i128>,
    /// Counts the changes of descriptors, leaders and rules.
    version: u64,
    now_ms: u64,
    /// Counts the ranges that were read.
    visits: Arc<AtomicU64>,
}

impl RangeTable {
    /// Sets the time that ages refer to, on a monotonic clock.
    pub(super) fn set_time(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
    }

    pub(super) fn rules(&self) -> &Arc<Rules> {
        &self.rules
    }

    /// Replaces the rules, and groups all ranges again.
    pub(super) fn set_rules(&mut self, rules: Arc<Rules>) {
        self.by_layout.clear();
        for (id, row) in &self.by_id {
            self.by_layout.entry(row.layout(&rules)).or_default().insert(*id, row.clone());
        }
        self.rules = rules;
        self.version += 1;
    }

    /// Adds or replaces a range whose ages refer to `seen_ms`.
    pub(super) fn put(&mut self, range: RangeView, rows: Option<u64>, seen_ms: u64) {
        let (id, row) = (range.descriptor.id, Arc::new(Row { range, rows, seen_ms }));
        let is_same = |old: Arc<Row>| {
            old.range.descriptor == row.range.descriptor && old.range.leader == row.range.leader
        };
        self.version += u64::from(!self.take(id).is_some_and(is_same));
        self.count(&row.range, u64::wrapping_add);
        self.by_size.insert((row.range.size_bytes, id));
        self.by_layout.entry(row.layout(&self.rules)).or_default().insert(id, row.clone());
        self.by_start.insert(row.key(), row.clone());
        self.pair_up(&row);
        self.pair_up_after(&row);
        self.by_id.insert(id, row);
    }

    pub(super) fn remove(&mut self, id: RangeId) {
        self.version += u64::from(self.take(id).is_some());
    }

    fn take(&mut self, id: RangeId) -> Option<Arc<Row>> {
        let row = self.by_id.remove(&id)?;
        self.count(&row.range, u64::wrapping_sub);
        self.by_size.remove(&(row.range.size_bytes, id));
        let layout = row.layout(&self.rules);
        if let Some(rows) = self.by_layout.get_mut(&layout) {
            rows.remove(&id);
            if rows.is_empty() {
                self.by_layout.remove(&layout);
            }
        }
        self.by_start.remove(&row.key());
        self.unpair(id);
        self.pair_up_after(&row);
        Some(row)
    }

    /// Adds a range to the totals, or subtracts it. The sums wrap, so that subtracting undoes an absurd report.
    fn count(&mut self, range: &RangeView, apply: fn(u64, u64) -> u64) {
        for replica in &range.descriptor.replicas {
            let totals = self.totals.entry(replica.store).or_default();
            totals.replicas = apply(totals.replicas, 1);
            totals.bytes = apply(totals.bytes, range.size_bytes);
        }
        if let Some(leader) = range.leader {
            let totals = self.totals.entry(leader.store).or_default();
            totals.leaders = apply(totals.leaders, 1);
            totals.load = apply(totals.load, range.load);
        }
    }

    fn before(&self, row: &Row) -> Option<&Arc<Row>> {
        self.by_start.range(..row.key()).next_back().map(|(_, row)| row)
    }

    fn after(&self, row: &Row) -> Option<&Arc<Row>> {
        self.by_start.range((Excluded(row.key()), Unbounded)).next().map(|(_, row)| row)
    }

    fn unpair(&mut self, id: RangeId) {
        if let Some(at) = self.paired_at.remove(&id) {
            self.small_pairs.remove(&(at, id));
        }
    }

    /// Records whether `right` and the range before it are small.
    fn pair_up(&mut self, right: &Row) {
        let id = right.range.descriptor.id;
        self.unpair(id);
        if self.small.bytes == 0 {
            return;
        }
        let is_small = |left: &&Arc<Row>| {
            let rows = left.rows.zip(right.rows).map(|(left, right)| left.saturating_add(right));
            left.range.size_bytes.saturating_add(right.range.size_bytes) < self.small.bytes
                && rows.is_some_and(|rows| rows <= self.small.rows)
        };
        let left = self.before(right).filter(is_small);
        if let Some(at) = left.map(|left| left.split_at_ms().max(right.split_at_ms())) {
            self.paired_at.insert(id, at);
            self.small_pairs.insert((at, id));
        }
    }

    fn pair_up_after(&mut self, row: &Row) {
        if self.small.bytes > 0
            && let Some(next) = self.after(row).cloned()
        {
            self.pair_up(&next);
        }
    }

    /// Sets which pairs are small. A change visits all ranges.
    pub(super) fn set_small(&mut self, small: SmallPair) {
        if std::mem::replace(&mut self.small, small) != small {
            let rows: Vec<Arc<Row>> = self.by_id.values().cloned().collect();
            self.visits.fetch_add(rows.len() as u64, Ordering::Relaxed);
            rows.iter().for_each(|row| self.pair_up(row));
        }
    }

    fn visit<'a>(&self, row: &'a Row) -> &'a RangeView {
        self.visits.fetch_add(1, Ordering::Relaxed);
        &row.range
    }

    pub(super) fn visits(&self) -> u64 {
        self.visits.load(Ordering::Relaxed)
    }

    /// Changes whenever a descriptor, a leader or a rule does.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn get(&self, id: RangeId) -> Option<&RangeView> {
        self.by_id.get(&id).map(|row| self.visit(row))
    }

    /// All ranges, in key order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &RangeView> {
        self.by_start.values().map(|row| self.visit(row))
    }

    /// The ranges before and after this one, in key order.
    pub(crate) fn neighbours(&self, id: RangeId) -> [Option<&RangeView>; 2] {
        let Some(row) = self.by_id.get(&id) else { return [None, None] };
        [self.before(row), self.after(row)].map(|row| row.map(|row| self.visit(row)))
    }

    /// The small pairs in which neither range was split within the last `age_ms`.
    pub(crate) fn small_pairs(&self, age_ms: u64) -> impl Iterator<Item = [&RangeView; 2]> {
        let latest = i128::from(self.now_ms) - i128::from(age_ms);
        self.small_pairs.iter().take_while(move |(at, _)| *at <= latest).filter_map(|(_, id)| {
            let right = self.by_id.get(id)?;
            Some([self.visit(self.before(right)?), self.visit(right)])
        })
    }

    /// A range's number of rows; `None` if its size is not known.
    pub(crate) fn rows(&self, id: RangeId) -> Option<u64> {
        self.by_id.get(&id)?.rows
    }

    /// How old the ages of a range are. The table does not rewrite its ranges as time passes.
    fn staleness_ms(&self, range: &RangeView) -> u64 {
        let row = self.by_id.get(&range.descriptor.id);
        row.map_or(0, |row| self.now_ms.saturating_sub(row.seen_ms))
    }

    /// The current value of [`RangeView::unchanged_ms`].
    pub(crate) fn unchanged_ms(&self, range: &RangeView) -> u64 {
        range.unchanged_ms.saturating_add(self.staleness_ms(range))
    }

    /// The current value of [`RangeView::uncut_ms`].
    pub(crate) fn uncut_ms(&self, range: &RangeView) -> u64 {
        range.uncut_ms.saturating_add(self.staleness_ms(range))
    }

    pub(crate) fn totals(&self, store: StoreId) -> StoreTotals {
        self.totals.get(&store).copied().unwrap_or_default()
    }

    /// The totals of every store that has held a replica.
    pub(crate) fn all_totals(&self) -> impl Iterator<Item = (StoreId, StoreTotals)> {
        self.totals.iter().map(|(store, totals)| (*store, *totals))
    }

    /// The size of the largest range, in bytes.
    pub(crate) fn largest(&self) -> u64 {
        self.by_size.last().map_or(0, |(bytes, _)| *bytes)
    }

    /// The ranges, grouped by layout.
    pub(crate) fn layouts(&self) -> impl Iterator<Item = LayoutRanges<'_>> {
        self.by_layout.iter().map(|(layout, rows)| LayoutRanges { layout, rows, table: self })
    }

    /// The ranges of the layouts that `rank` returns a rank for: by that rank, and then by id.
    pub(crate) fn queue<'a, K: Ord>(
        &'a self,
        rank: impl Fn(LayoutRanges<'a>) -> Option<K>,
    ) -> RangeQueue<'a, K> {
        let mut queue = RangeQueue { layouts: Vec::new(), heads: BinaryHeap::new(), last: None };
        for ranges in self.layouts() {
            if let (Some(rank), Some(first)) = (rank(ranges), ranges.rows.keys().next()) {
                queue.heads.push(Reverse((rank, *first, queue.layouts.len())));
                queue.layouts.push(ranges);
            }
        }
        queue
    }
}

/// The ranges that have one layout.
#[derive(Clone, Copy)]
pub(crate) struct LayoutRanges<'a> {
    pub(crate) layout: &'a Layout,
    rows: &'a Rows,
    table: &'a RangeTable,
}

impl<'a> LayoutRanges<'a> {
    pub(crate) fn len(self) -> u64 {
        self.rows.len() as u64
    }

    /// The ranges, ordered by id.
    pub(crate) fn iter(self) -> impl Iterator<Item = &'a RangeView> {
        let table = self.table;
        self.rows.values().map(move |row| table.visit(row))
    }

    /// Any of the ranges, for questions that depend only on the layout.
    pub(crate) fn sample(self) -> Option<&'a RangeView> {
        self.iter().next()
    }
}

/// See [`RangeTable::queue`].
pub(crate) struct RangeQueue<'a, K> {
    layouts: Vec<LayoutRanges<'a>>,
    /// The next range of each layout, with the layout's rank and index.
    heads: BinaryHeap<Reverse<(K, RangeId, usize)>>,
    last: Option<(K, RangeId, usize)>,
}

impl<'a, K: Ord> RangeQueue<'a, K> {
    pub(crate) fn pop(&mut self) -> Option<&'a RangeView> {
        if let Some((rank, id, index)) = self.last.take()
            && let Some((next, _)) =
                self.layouts[index].rows.range((Excluded(id), Unbounded)).next()
        {
            self.heads.push(Reverse((rank, *next, index)));
        }
        let Reverse((rank, id, index)) = self.heads.pop()?;
        self.last = Some((rank, id, index));
        let LayoutRanges { rows, table, .. } = self.layouts[index];
        rows.get(&id).map(|row| table.visit(row))
    }

    /// Drops the remaining ranges with the layout of the last one.
    pub(crate) fn skip_layout(&mut self) {
        self.last = None;
    }
}
