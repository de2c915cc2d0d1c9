//! About how many bytes each local range takes: looked at now and then, those that were written to first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cribwork_engine::Engine;
use cribwork_multiraft::Replica;
use cribwork_types::{Cf, KeyRange, RangeId};
use parking_lot::Mutex;

/// Time between two looks.
const PERIOD: Duration = Duration::from_secs(1);
/// Looks between two that list the store's files, and forget ranges that are gone.
const DISK_EVERY: u64 = 10;
/// Ranges that one look estimates whether they were written to or not, in turns.
const IN_TURN_MAX: usize = 8;
/// Looks for which a range lets its turns pass. An estimate walks all its rows in memtables: with few ranges, whose turn
/// comes every second, that would take a twentieth of a busy node.
const FRESH_LOOKS: u64 = 10;
/// Not one that is smaller than this.
const SMALL_BYTES: u64 = 64 << 10;
/// Ranges that one look estimates because they were written to, the most written first.
const WRITTEN_MAX: usize = 8;
/// A range is reported again if its size moved by so much.
const NEWS_BYTES: u64 = 1 << 20;

/// Sizes of a store's ranges, and of its disk.
pub(crate) struct RangeSizes {
    engine: Arc<dyn Engine>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    looked: Option<Duration>,
    looks: u64,
    /// Of the store's files.
    used_bytes: u64,
    ranges: BTreeMap<RangeId, Size>,
    /// The range whose turn came last.
    turn: RangeId,
}

/// What is known of one range.
#[derive(Clone, Copy, Default)]
struct Size {
    size_bytes: u64,
    /// [`Replica::written_bytes`] at the last look.
    written_bytes: u64,
    /// Which look that was, and the version of the range then.
    look: u64,
    version: u64,
}

impl Size {
    /// True if look number `look` need not estimate it again, at a range of that `version`.
    fn is_fresh(&self, look: u64, version: u64) -> bool {
        self.size_bytes >= SMALL_BYTES && self.version == version && look < self.look + FRESH_LOOKS
    }
}

impl RangeSizes {
    pub(crate) fn new(engine: Arc<dyn Engine>) -> Arc<Self> {
        Arc::new(Self { engine, known: Mutex::default() })
    }

    /// Bytes of the store's files at the last look.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.known.lock().used_bytes
    }

    /// Bytes of `range` at the last look; 0 before the first.
    pub(crate) fn of(&self, range: RangeId) -> u64 {
        self.known.lock().ranges.get(&range).map_or(0, |known| known.size_bytes)
    }

    /// The ranges that took more than `bytes` at the last look, in order.
    pub(crate) fn above(&self, bytes: u64) -> Vec<RangeId> {
        let known = self.known.lock();
        let large = known.ranges.iter().filter(|(_, size)| size.size_bytes > bytes);
        large.map(|(range, _)| *range).collect()
    }

    /// Looks at some of `replicas`, which are in order, and at the disk, once a period. A range that
    /// `notable_bytes` were written to is looked at before its turn: not with every byte, because the
    /// estimate walks memtables. The ranges whose size moved.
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

    /// Looks at one range at once; its bytes.
    pub(crate) fn look_at(&self, replica: &Arc<Replica>) -> u64 {
        let mut known = self.known.lock();
        self.measure(&mut known, replica);
        known.ranges.get(&replica.range_id()).map_or(0, |known| known.size_bytes)
    }

    /// True if the size moved by much.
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

/// The placement group is no part of the key space; a replica without data has no bounds.
fn has_size(replica: &Replica) -> bool {
    replica.range_id() != RangeId::PLACEMENT && replica.is_initialised()
}

/// What one look estimates: what was written to most, and a few in turn.
fn due<'a>(known: &mut Known, here: &[&'a Arc<Replica>], notable: u64) -> Vec<&'a Arc<Replica>> {
    let written = |replica: &Replica| {
        let all = replica.written_bytes();
        // To most ranges little was ever written.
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
