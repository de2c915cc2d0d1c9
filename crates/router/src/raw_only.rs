//! The rule that keeps transactional keys out of ranges that start at a raw bound (decision 0066).
//!
//! Invariant: while a raw bound exists, so does its *guard*, the lowest encoding above it. So a range that starts at a raw
//! bound is *raw-only*, and the ranges that hold transactional keys can be shown with encoded bounds.

use bytes::Bytes;
use cribwork_types::{KeyRange, key, mutant};

/// The guard of `start`, if a range from `start` to `end` would reach beyond it.
#[doc(hidden)]
pub fn missing_guard(start: &[u8], end: &[u8]) -> Option<Bytes> {
    let guard = key::is_raw_bound(start).then(|| key::ceiling(start))?;
    ((end.is_empty() || guard[..] < *end) && !mutant!("raw-bound-unguarded")).then_some(guard)
}

/// False if a merge of these neighbours would remove a guard.
#[doc(hidden)]
pub fn can_merge(left: &KeyRange, right: &KeyRange) -> bool {
    missing_guard(&left.start, &right.end).is_none()
}

/// The descending `bounds` at which to split a range that ends at `end`, with the guards that they need.
#[doc(hidden)]
pub fn with_guards(bounds: &[Bytes], end: &Bytes) -> Vec<Bytes> {
    let mut all: Vec<Bytes> = Vec::with_capacity(bounds.len() + 1);
    for bound in bounds {
        let guard = missing_guard(bound, all.last().unwrap_or(end));
        all.extend(guard.into_iter().chain([bound.clone()]));
    }
    all
}

#[cfg(test)]
mod tests {
    use cribwork_types::{RangeDescriptor, RangeEpoch, RangeId, ReplicaId, StoreId};

    use super::*;
    use crate::testing::{enc, voters};
    use crate::{merge, split};

    #[test]
    fn no_split_or_merge_puts_transactional_keys_behind_a_raw_bound() {
        let mut left = RangeDescriptor {
            id: RangeId(1),
            span: KeyRange { start: enc("m"), end: enc("z") },
            epoch: RangeEpoch::INITIAL,
            replicas: voters(&[(1, 1)]),
        };
        let cut = |range: &RangeDescriptor, bound: &Bytes, id| {
            split(range, bound, RangeId(id), &[(StoreId(1), ReplicaId(id))])
        };
        let asked = [Bytes::from("session:8"), Bytes::from("session:4")];
        assert!(cut(&left, &asked[0], 9).is_err(), "a raw-only range holds transactional keys");

        let bounds = with_guards(&asked, &left.span.end);
        assert_eq!(bounds, [enc("session:"), asked[0].clone(), asked[1].clone()]);
        let mut right = Vec::new();
        for (bound, id) in bounds.iter().zip(2..) {
            let (shrunk, made) = cut(&left, bound, id).unwrap();
            left = shrunk;
            right.insert(0, made);
        }
        assert!(merge(&right[1], &right[2]).is_err(), "a merge removed the guard");
        let raw_only = merge(&right[0], &right[1]).unwrap();
        assert!(merge(&merge(&left, &raw_only).unwrap(), &right[2]).is_ok());
    }
}
