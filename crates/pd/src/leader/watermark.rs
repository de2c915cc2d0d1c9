//! A timestamp that every range has reached, computed from the reports of the ranges' leaders.
//!
//! A report states something about the range's keys that stays true, such as "no lock up to this timestamp". So the
//! minimum need not be taken at one instant: the placement leader walks the ranges in steps, and waits at a range
//! that has yet to report more.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_router::RangeMap;
use cribwork_types::{RangeDescriptor, RangeId, Timestamp};

/// Maximum number of ranges that one call visits, because the caller holds the leader's state.
const STEP_RANGES_MAX: usize = 4096;

/// The minimum of the ranges' reports. The reports are kept in memory only: a new placement leader collects them again.
pub(super) struct Watermark {
    /// The range's epoch version at the time of the report, and the timestamp. A report covers only the keys of that
    /// version.
    ranges: BTreeMap<RangeId, (u64, Timestamp)>,
    ts: Timestamp,
    /// The key at which the walk continues, and the lowest report for the keys below it.
    walk: (Bytes, Timestamp),
}

impl Watermark {
    /// Starts at `ts`, which every range has reached.
    pub(super) fn at(ts: Timestamp) -> Self {
        Self { ranges: BTreeMap::new(), ts, walk: (Bytes::new(), Timestamp::MAX) }
    }

    /// Records that a range has reached `ts`. A higher report of an earlier leader remains valid.
    pub(super) fn report(&mut self, range: RangeId, version: u64, ts: Timestamp) {
        let known = self.ranges.entry(range).or_insert((version, ts));
        match version.cmp(&known.0) {
            std::cmp::Ordering::Less => {}
            std::cmp::Ordering::Equal => known.1 = known.1.max(ts),
            std::cmp::Ordering::Greater => *known = (version, ts),
        }
    }

    /// Drops the report of a range that was merged away.
    pub(super) fn forget(&mut self, range: RangeId) {
        self.ranges.remove(&range);
    }

    /// The timestamp that every range has reached.
    pub(super) fn ts(&self) -> Timestamp {
        self.ts
    }

    fn of(&self, range: &RangeDescriptor) -> Timestamp {
        let known = self.ranges.get(&range.id).filter(|it| it.0 == range.epoch.version);
        known.map_or(Timestamp::ZERO, |it| it.1)
    }

    /// The ids of at most `count` ranges that have not reached `target`, from the one at which the walk waits.
    pub(super) fn behind(&self, map: &RangeMap, target: Timestamp, count: usize) -> Vec<u64> {
        if self.ts >= target {
            return Vec::new();
        }
        let next = |range: &&RangeDescriptor| {
            let end = Some(&range.span.end).filter(|end| !end.is_empty())?;
            map.get(end).map(|entry| &*entry.descriptor)
        };
        let first = map.get(&self.walk.0).map(|entry| &*entry.descriptor);
        let ranges = std::iter::successors(first, next).take(STEP_RANGES_MAX);
        ranges.filter(|range| self.of(range) < target).map(|it| it.id.get()).take(count).collect()
    }

    /// Continues the walk, and advances the watermark whenever reports have covered all keys.
    pub(super) fn advance(&mut self, map: &RangeMap) {
        for _ in 0..STEP_RANGES_MAX {
            // The directory has a gap until the leaders have reported both halves of a split.
            let Some(entry) = map.get(&self.walk.0) else { return };
            let reported = self.of(&entry.descriptor);
            if reported <= self.ts {
                return;
            }
            self.walk = (entry.descriptor.span.end.clone(), self.walk.1.min(reported));
            if self.walk.0.is_empty() {
                self.ts = std::mem::replace(&mut self.walk.1, Timestamp::MAX);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cribwork_types::{KeyRange, RangeEpoch, key};

    use super::*;

    fn range(id: u64, version: u64, start: &str, end: &str) -> RangeDescriptor {
        let bound = |plain: &str| match plain {
            "" => Bytes::new(),
            plain => Bytes::from(key::encode(plain.as_bytes())),
        };
        RangeDescriptor {
            id: RangeId(id),
            span: KeyRange { start: bound(start), end: bound(end) },
            epoch: RangeEpoch { conf_ver: 1, version },
            ..RangeDescriptor::default()
        }
    }

    #[test]
    fn versions_are_collected_only_after_every_range_has_reported() {
        let (mut map, mut mark) = (RangeMap::new(), Watermark::at(Timestamp::ZERO));
        let mut ts = |mark: &mut Watermark, changed: Option<RangeDescriptor>| {
            changed.into_iter().for_each(|range| drop(map.insert(Arc::new(range))));
            mark.advance(&map);
            mark.ts().get()
        };
        mark.report(RangeId(1), 1, Timestamp(50));
        assert_eq!(ts(&mut mark, Some(range(1, 1, "", "m"))), 0, "a gap at the end");
        assert_eq!(ts(&mut mark, Some(range(2, 1, "m", ""))), 0, "2 has not reported");
        mark.report(RangeId(2), 1, Timestamp(40));
        assert_eq!(ts(&mut mark, None), 40);
        // A new leader that has not scanned for locks yet does not undo the earlier report.
        mark.report(RangeId(2), 1, Timestamp::ZERO);
        mark.report(RangeId(1), 1, Timestamp(60));
        mark.report(RangeId(2), 1, Timestamp(60));
        // But the reports do not cover the keys that range 1 gains, or those of a new range.
        assert_eq!(ts(&mut mark, Some(range(1, 2, "", "t"))), 40);
        mark.report(RangeId(1), 2, Timestamp(70));
        assert_eq!(ts(&mut mark, None), 40, "range 2 has changed too");
        assert_eq!(ts(&mut mark, Some(range(3, 3, "t", ""))), 40);
        mark.report(RangeId(3), 3, Timestamp(65));
        assert!((60..=65).contains(&ts(&mut mark, None)));
    }

    #[test]
    fn a_large_directory_is_walked_in_steps() {
        let (mut map, mut mark) = (RangeMap::new(), Watermark::at(Timestamp::ZERO));
        let count = 2 * STEP_RANGES_MAX as u64 + 1;
        let bound =
            |at: u64| if at.is_multiple_of(count) { String::new() } else { format!("{at:06}") };
        for at in 0..count {
            drop(map.insert(Arc::new(range(at + 1, 1, &bound(at), &bound(at + 1)))));
            mark.report(RangeId(at + 1), 1, Timestamp(if at == 5000 { 7 } else { 9 }));
        }
        let mut step = || {
            mark.advance(&map);
            mark.ts().get()
        };
        assert_eq!([step(), step(), step(), step(), step()], [0, 0, 7, 7, 7]);
        assert_eq!(mark.behind(&map, Timestamp(9), 32), [5001]);
    }
}
