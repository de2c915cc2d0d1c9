//! Key ranges as the bounds of an ordered map.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use cribwork_types::KeyRange;

/// The lower and the upper bound of some keys.
pub(crate) type Bounds<'k> = (Bound<&'k [u8]>, Bound<&'k [u8]>);

/// The keys of `range`.
pub(crate) fn bounds(range: &KeyRange) -> Bounds<'_> {
    let end = if range.end.is_empty() { Bound::Unbounded } else { Bound::Excluded(&range.end[..]) };
    (Bound::Included(&range.start[..]), end)
}

/// The keys of `range` at or after `key`.
pub(crate) fn starting_at<'k>(range: &'k KeyRange, key: &'k [u8]) -> Bounds<'k> {
    (Bound::Included(key.max(&range.start[..])), bounds(range).1)
}

/// The keys of `range` at or before `key`.
pub(crate) fn ending_at<'k>(range: &'k KeyRange, key: &'k [u8]) -> Bounds<'k> {
    match bounds(range) {
        (start, Bound::Excluded(end)) if end <= key => (start, Bound::Excluded(end)),
        (start, _) => (start, Bound::Included(key)),
    }
}

/// The rows within `bounds`, none if they are inverted (where the map itself would panic).
pub(crate) fn within<'a, T>(
    map: &'a BTreeMap<Bytes, T>,
    bounds: Bounds<'_>,
) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a T)> {
    let is_empty = match bounds {
        (Bound::Included(start), Bound::Included(end)) => start > end,
        (Bound::Included(start) | Bound::Excluded(start), Bound::Excluded(end))
        | (Bound::Excluded(start), Bound::Included(end)) => start >= end,
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
    };
    (!is_empty).then(|| map.range::<[u8], _>(bounds)).into_iter().flatten()
}
