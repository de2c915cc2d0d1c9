//! Approximate sizes of the local ranges. They are refreshed a few at a time, recently written ranges first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cribwork_engine::Engine;
use cribwork_multiraft::Replica;
use cribwork_types::{Cf, KeyRange, RangeId};
use parking_lot::Mutex;

/// Minimum interval between refreshes.
const PERIOD: Duration = Duration::from_secs(1);
/// Every this many refreshes, the store's files are measured and departed ranges are dropped.
const DISK_EVERY: u64 = 10;
/// Ranges that each refresh estimates in round-robin order, whether or not they were written.
const IN_TURN_MAX: usize = 8;
/// The round robin skips a range for this many refreshes after an estimate. An estimate scans the range's memtable
/// rows, which would cost a busy node with few ranges 5 % of its CPU if done every second.
const FRESH_LOOKS: u64 = 10;
/// A range below this size is never skipped.
const SMALL_BYTES: u64 = 64 << 10;
/// Ranges that each refresh estimates because they were written, the most written first.
const WRITTEN_MAX: usize = 8;
/// A range is reported again when its size changes by this much.
const NEWS_BYTES: u64 = 1 << 20;

/// Sizes of a store's ranges and of its files.
pub(crate) struct RangeSizes {
    engine: Arc<dyn Engine>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    looked: Option<Duration>,
    looks: u64,
    /// Total size of the store's files.
    used_bytes: u64,
    ranges: BTreeMap<RangeId, Size>,
    /// The round-robin cursor: the last range that it visited.
    turn: RangeId,
}

/// The last estimate of one range.
#[derive(Clone, Copy, Default)]
struct Size {
    size_bytes: u64,
    /// [`Replica::written_bytes`] at the time of the estimate.
    written_bytes: u64,
    /// The number of the refresh that made the estimate, and the range's epoch version then.
    look: u64,
    version: u64,
}

impl Size {
    /// True if refresh number `refresh` can skip the range, which now has epoch `version`.
    fn is_fresh(&self, look: u64, version: u64) -> bool {
        self.size_bytes >= SMALL_BYTES && self.version == version && look < self.look + FRESH_LOOKS
    }
}

impl RangeSizes {
    pub(crate) fn new(engine: Arc<dyn Engine>) -> Arc<Self> {
        Arc::new(Self { engine, known: Mutex::default() })
    }

    /// Total size of the store's files, as last measured.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.known.lock().used_bytes
    }

    /// The last size estimate of `range`; 0 before the first.
    pub(crate) fn of(&self, range: RangeId) -> u64 {
        self.known.lock().ranges.get(&range).map_or(0, |known| known.size_bytes)
    }

    /// The ranges whose last estimate exceeds `bytes`, ordered by id.
    pub(crate) fn above(&self, bytes: u64) -> Vec<RangeId> {
        let known = self.known.lock();
        let large = known.ranges.iter().filter(|(_, size)| size.size_bytes > bytes);
        large.map(|(range, _)| *range).collect()
    }

    /// Re-estimates some of `replicas` (ordered by id), at most once per period. Returns the ranges whose size has
    /// changed enough to report.
    ///
    /// A range is estimated ahead of its turn once `notable_bytes` have been written to it. The threshold exists
    /// because an estimate scans memtables.
    pub(crate) fn look(
        &self,
        replicas: &[Arc<Replica>],
        now: Duration,
        notable_bytes: u64,
    ) -> Vec<RangeId> {
        let mut known = self.known.lock();
        if known.looked.is_some_and(|looked| now < looked + PERIOD) {
            return Vec::new();
        }
        let here: Vec<&Arc<Replica>> = replicas.iter().filter(|it| has_size(it)).collect();
        if known.looks.is_multiple_of(DISK_EVERY) {
            known.used_bytes = self.engine.used_bytes();
            known.ranges.retain(|range, _| {
                here.binary_search_by_key(range, |replica| replica.range_id()).is_ok()
            });
        }
        known.looks += 1;
        known.looked = Some(now);
        let due = due(&mut known, &here, notable_bytes);
        let moved = due.into_iter().filter(|replica| self.measure(&mut known, replica));
        moved.map(|replica| replica.range_id()).collect()
    }

    /// Re-estimates one range immediately, and returns its size.
    pub(crate) fn look_at(&self, replica: &Arc<Replica>) -> u64 {
        let mut known = self.known.lock();
        self.measure(&mut known, replica);
        known.ranges.get(&replica.range_id()).map_or(0, |known| known.size_bytes)
    }

    /// Estimates one range. Returns true if the size has changed enough to report.
    fn measure(&self, known: &mut Known, replica: &Arc<Replica>) -> bool {
        let written_bytes = replica.written_bytes();
        let range = replica.descriptor();
        let size_bytes = size_bytes(&*self.engine, &range.span);
        let now =
            Size { size_bytes, written_bytes, look: known.looks, version: range.epoch.version };
        let before = known.ranges.insert(replica.range_id(), now).unwrap_or_default();
        before.size_bytes.abs_diff(size_bytes) >= NEWS_BYTES
    }
}

/// The placement group is not part of the key space, and an uninitialised replica has no bounds.
fn has_size(replica: &Replica) -> bool {
    replica.range_id() != RangeId::PLACEMENT && replica.is_initialised()
}

/// Chooses the ranges of one refresh: the most written ones, and a few in round-robin order.
fn due<'a>(known: &mut Known, here: &[&'a Arc<Replica>], notable: u64) -> Vec<&'a Arc<Replica>> {
    let written = |replica: &Replica| {
        let all = replica.written_bytes();
        // Skip the lookup for the many ranges with few writes in total.
        let size = if all < notable { None } else { known.ranges.get(&replica.range_id()) };
        all.saturating_sub(size.map_or(0, |size| size.written_bytes))
    };
    let mut due: Vec<_> =
        here.iter().map(|it| (written(it), *it)).filter(|(bytes, _)| *bytes >= notable).collect();
    due.sort_by_key(|(bytes, replica)| (std::cmp::Reverse(*bytes), replica.range_id()));
    due.truncate(WRITTEN_MAX);
    let after = here.partition_point(|replica| replica.range_id() <= known.turn);
    let in_turn = here.iter().cycle().skip(after).take(IN_TURN_MAX.min(here.len()));
    let mut in_turn: Vec<_> = in_turn.copied().collect();
    if let Some(last) = in_turn.last() {
        known.turn = last.range_id();
    }
    in_turn.retain(|replica| {
        let size = known.ranges.get(&replica.range_id());
        !size.is_some_and(|size| size.is_fresh(known.looks, replica.descriptor().epoch.version))
    });
    due.into_iter().map(|(_, replica)| replica).chain(in_turn).collect()
}

/// Estimated bytes of everything in `span`.
fn size_bytes(engine: &dyn Engine, span: &KeyRange) -> u64 {
    Cf::DATA.iter().map(|cf| engine.approximate_size_bytes(*cf, span)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_that_costs_something_lasts_for_a_while_and_for_its_bounds() {
        let size = Size { size_bytes: 1 << 20, written_bytes: 0, look: 5, version: 2 };
        assert!(size.is_fresh(14, 2) && !size.is_fresh(15, 2));
        assert!(!size.is_fresh(6, 3), "it was split or merged");
        assert!(!Size { size_bytes: 100, ..size }.is_fresh(6, 2));
    }
}
