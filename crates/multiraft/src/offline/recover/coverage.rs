//! Keyspace coverage: whether ranges that were chosen independently cover all keys exactly once.

use std::collections::BTreeSet;

use bytes::Bytes;
use cribwork_types::{KeyRange, RangeDescriptor, RangeId, key};

/// How ranges fit together.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Coverage {
    /// Ranges that were merged into others. Only a merge takes a range's first key.
    pub(super) absorbed: BTreeSet<RangeId>,
    /// The spans that no range covers, from left to right.
    pub(super) gaps: Vec<KeyRange>,
}

/// Checks how `ranges`, in any order, cover the keyspace.
///
/// # Errors
/// Two ranges from different points in time: the second has keys that the first has not given up yet.
pub(super) fn check_coverage<'a>(
    ranges: impl IntoIterator<Item = &'a RangeDescriptor>,
) -> Result<Coverage, [RangeId; 2]> {
    let mut ranges: Vec<&RangeDescriptor> = ranges.into_iter().collect();
    // Of two with the same first key, the later one comes first.
    ranges.sort_by(|a, b| (&a.span.start, b.epoch.version).cmp(&(&b.span.start, a.epoch.version)));
    let mut coverage = Coverage::default();
    let (mut last, mut reached): (Option<&RangeDescriptor>, _) = (None, Bytes::new());
    for range in ranges {
        if let Some(last) = last
            && last.span.overlaps(&range.span)
        {
            if last.epoch.version <= range.epoch.version {
                return Err([last.id, range.id]);
            }
            coverage.absorbed.insert(range.id);
            continue;
        }
        if reached < range.span.start {
            coverage.gap(KeyRange { start: reached, end: range.span.start.clone() });
        }
        reached = range.span.end.clone();
        last = Some(range);
    }
    // An empty end bound is the end of the keyspace.
    if last.is_none_or(|last| !last.span.end.is_empty()) {
        coverage.gap(KeyRange { start: reached, end: Bytes::new() });
    }
    Ok(coverage)
}

impl Coverage {
    fn gap(&mut self, mut gap: KeyRange) {
        if let Some(guard) = cribwork_router::missing_guard(&gap.start, &gap.end) {
            self.gaps.push(KeyRange { start: gap.start, end: guard.clone() });
            gap.start = guard;
        }
        // The bound above all user keys must remain a range bound.
        let top = key::top_bound();
        if gap.start < top && gap.contains(&top) {
            self.gaps.push(KeyRange { start: gap.start, end: top.clone() });
            self.gaps.push(KeyRange { start: top, end: gap.end });
        } else {
            self.gaps.push(gap);
        }
    }
}

#[cfg(test)]
mod tests {
    use cribwork_types::RangeEpoch;

    use super::*;

    fn range(id: u64, version: u64, start: &'static str, end: &'static str) -> RangeDescriptor {
        RangeDescriptor {
            id: RangeId(id),
            span: KeyRange::new(start, end),
            epoch: RangeEpoch { conf_ver: 1, version },
            ..RangeDescriptor::default()
        }
    }

    /// Ids that were absorbed, and gaps.
    fn covered(ranges: &[RangeDescriptor]) -> Result<(Vec<u64>, Vec<KeyRange>), [u64; 2]> {
        let coverage = check_coverage(ranges).map_err(|both| both.map(RangeId::get))?;
        Ok((coverage.absorbed.iter().map(|it| it.get()).collect(), coverage.gaps))
    }

    #[test]
    fn a_gap_after_a_raw_bound_is_split_at_its_guard() {
        let ranges = [range(1, 3, "", "session:4"), range(2, 1, "t", "")];
        let guard = key::encode(b"session:");
        let gaps = vec![KeyRange::new("session:4", guard.clone()), KeyRange::new(guard, "t")];
        assert_eq!(covered(&ranges), Ok((vec![], gaps)));
    }

    #[test]
    fn gaps_are_reported_and_split_at_the_top_bound() {
        let top = key::top_bound();
        let whole = [range(2, 3, "m", ""), range(1, 3, "", "m")];
        assert_eq!(covered(&whole), Ok((vec![], vec![])));
        let (first, rest) = (KeyRange::new("", "c"), KeyRange::new("m", top.clone()));
        let above = KeyRange::new(top.clone(), "");
        let gaps = vec![first, KeyRange::new("d", "f"), rest, above.clone()];
        assert_eq!(covered(&[range(1, 3, "c", "d"), range(4, 1, "f", "m")]), Ok((vec![], gaps)));
        assert_eq!(covered(&[]), Ok((vec![], vec![KeyRange::new("", top.clone()), above.clone()])));
        let mut below = range(1, 1, "", "");
        below.span.end = top;
        assert_eq!(covered(&[below]), Ok((vec![], vec![above])));
    }

    #[test]
    fn a_range_whose_first_key_another_has_later_was_absorbed() {
        // The second was absorbed by the first, which has given away its end since.
        let ranges = [range(1, 9, "", "p"), range(2, 5, "m", ""), range(3, 9, "p", "")];
        assert_eq!(covered(&ranges), Ok((vec![2], vec![])));
        assert_eq!(
            covered(&ranges[..2]),
            Ok((
                vec![2],
                vec![KeyRange::new("p", key::top_bound()), KeyRange::new(key::top_bound(), ""),]
            ))
        );
        let same_start = [range(1, 5, "", "m"), range(2, 7, "", "")];
        assert_eq!(covered(&same_start), Ok((vec![1], vec![])));
    }

    /// The first range has missed the split that created the second.
    #[test]
    fn ranges_of_different_times_do_not_fit() {
        assert_eq!(covered(&[range(1, 1, "", ""), range(2, 2, "m", "")]), Err([1, 2]));
    }
}
