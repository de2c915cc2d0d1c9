//! The key layout of a workload: a 4-byte tag, a 4-byte big-endian spread number, and a workload-specific suffix. The
//! tag separates workloads. The spread number determines the key's slot, the index of the workload's range that holds
//! it, so no lookup is needed.

use bytes::Bytes;
use cribwork_router::tagged_bounds;
use cribwork_types::{KeyRange, SplitMix64, key};

/// The tag and how many ranges its keys are split into.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeySpace {
    tag: [u8; 4],
    ranges: u32,
}

impl KeySpace {
    /// Length of the tag and the spread number.
    pub(crate) const PREFIX_BYTES: usize = 8;

    pub(crate) fn new(tag: [u8; 4], ranges: u32) -> Self {
        Self { tag, ranges: ranges.max(1) }
    }

    /// Number of ranges of this workload.
    pub(crate) fn slots(&self) -> usize {
        self.ranges as usize
    }

    /// The slot of a spread number: the inverse of `floor(i * 2^32 / n)`.
    pub(crate) fn slot(&self, spread: u32) -> usize {
        (((u64::from(spread) + 1) * u64::from(self.ranges) - 1) >> 32) as usize
    }

    /// `tag ++ spread`, with room for `more` bytes.
    pub(crate) fn prefix(&self, spread: u32, more: usize) -> Vec<u8> {
        let mut key = Vec::with_capacity(Self::PREFIX_BYTES + more);
        key.extend_from_slice(&self.tag);
        key.extend_from_slice(&spread.to_be_bytes());
        key
    }

    /// The encoded split bounds. The first is at the start of the tag; there are none for a single range.
    pub(crate) fn bounds(&self) -> Vec<Bytes> {
        if self.ranges == 1 {
            return Vec::new();
        }
        tagged_bounds(self.tag, self.ranges)
    }

    /// The plain keys whose encodings are [`Self::bounds`].
    pub(crate) fn split_keys(&self) -> Vec<Bytes> {
        let decode = |bound: Bytes| key::decode(&bound).expect("a bound is an encoding");
        self.bounds().into_iter().map(|bound| decode(bound).into()).collect()
    }

    /// A plain key above every one with the tag.
    pub(crate) fn end(&self) -> Bytes {
        let mut end = self.tag;
        // Tags are ASCII letters: this does not overflow.
        end[3] += 1;
        Bytes::copy_from_slice(&end)
    }

    /// From the first bound to above every key with the tag; bounds are encoded.
    pub(crate) fn span(&self) -> KeyRange {
        KeyRange::new(key::encode(&self.prefix(0, 0)), key::encode(&self.end()))
    }
}

/// `floor(index * 2^32 / count)`: spaces `count` items evenly. Unique for each `index < count`.
pub(crate) fn spread_evenly(index: u32, count: u32) -> u32 {
    ((u64::from(index) << 32) / u64::from(count)) as u32
}

/// A deterministic hash of a number.
pub(crate) fn scramble(number: u64) -> u64 {
    SplitMix64::new(number).next_u64()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A key lies at or above bound `slot` and below bound `slot + 1`, whatever the number of ranges.
    #[test]
    fn a_slot_is_the_range_between_two_bounds() {
        for ranges in [2, 3, 7, 16, 1000] {
            let space = KeySpace::new(*b"test", ranges);
            let bounds = space.bounds();
            assert_eq!(bounds.len(), space.slots());
            let edges = (0..ranges).flat_map(|i| {
                let edge = spread_evenly(i, ranges);
                [edge.saturating_sub(1), edge, edge.saturating_add(1)]
            });
            for spread in edges.chain([u32::MAX, 12_345_678]) {
                let slot = space.slot(spread);
                let encoded = key::encode(&space.prefix(spread, 0));
                assert!(bounds[slot] <= encoded, "{spread} of {ranges}");
                assert!(
                    bounds.get(slot + 1).is_none_or(|next| *next > encoded),
                    "{spread} of {ranges}"
                );
            }
        }
    }

    #[test]
    fn one_range_is_never_split() {
        let space = KeySpace::new(*b"test", 1);
        assert!(space.bounds().is_empty() && space.split_keys().is_empty());
        assert_eq!((space.slots(), space.slot(0), space.slot(u32::MAX)), (1, 0, 0));
    }

    #[test]
    fn split_keys_are_tag_and_spread() {
        let keys = KeySpace::new(*b"test", 2).split_keys();
        assert_eq!(keys, [&b"test\0\0\0\0"[..], &b"test\x80\0\0\0"[..]]);
    }

    #[test]
    fn the_span_holds_every_key_of_the_tag() {
        let space = KeySpace::new(*b"test", 4);
        let mut last = space.prefix(u32::MAX, 8);
        last.extend_from_slice(&[0xFF; 8]);
        assert!(space.span().contains(&key::encode(&space.prefix(0, 0))));
        assert!(space.span().contains(&key::encode(&last)));
        assert!(!space.span().contains(&key::encode(b"tesu")));
    }

    #[test]
    fn even_spreads_are_unique() {
        let mut spreads: Vec<_> = (0..1000).map(|i| spread_evenly(i, 1000)).collect();
        spreads.dedup();
        assert_eq!(spreads.len(), 1000);
        assert!(spreads.is_sorted());
    }
}
