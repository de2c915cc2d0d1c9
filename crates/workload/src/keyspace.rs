//! The keys of a workload: a prefix, a 4-byte tag, a 32-bit spread number in some shape, and a workload-specific suffix.
//! The tag separates workloads. The spread number determines the key's slot, the index of the workload's range that holds
//! it, so no lookup is needed.

use bytes::Bytes;
use cribwork_types::key_shape::KeyShape;
use cribwork_types::{KeyRange, SplitMix64, key};

use crate::WorkloadError;

/// Maximum length of a prefix. It leaves room for the rest of every workload's keys.
const PREFIX_BYTES_MAX: usize = 4096;

/// How a workload's keys begin. The default has no prefix, and a binary spread number.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyLayout {
    prefix: Bytes,
    shape: KeyShape,
}

impl KeyLayout {
    /// # Errors
    /// [`WorkloadError::Invalid`] if the prefix is too long, or lies among the reserved keys.
    pub fn new(prefix: Bytes, shape: KeyShape) -> Result<Self, WorkloadError> {
        let why = match prefix.len() {
            length if length > PREFIX_BYTES_MAX => {
                format!("must have at most {PREFIX_BYTES_MAX} bytes, but has {length}")
            }
            _ if prefix.starts_with(&[0xFF; 8]) => {
                "must not begin with eight bytes 0xFF".to_owned()
            }
            _ => return Ok(Self { prefix, shape }),
        };
        Err(WorkloadError::invalid("key prefix", why))
    }
}

/// The layout, the tag, and how many ranges the keys are split into.
#[derive(Clone, Debug)]
pub(crate) struct KeySpace {
    layout: KeyLayout,
    tag: [u8; 4],
    ranges: u32,
    /// Whether ranges are split at raw keys, and not at their encodings.
    splits_raw: bool,
}

impl KeySpace {
    /// A space with the default layout.
    pub(crate) fn new(tag: [u8; 4], ranges: u32) -> Self {
        Self { layout: KeyLayout::default(), tag, ranges: ranges.max(1), splits_raw: false }
    }

    /// This space with another layout, for transactional keys.
    pub(crate) fn with(self, layout: &KeyLayout) -> Self {
        Self { layout: layout.clone(), ..self }
    }

    /// This space for raw keys. Encodings divide those of the default layout, which differ in their first eight bytes,
    /// so that layout also runs on clusters that cannot split at a raw key.
    pub(crate) fn raw(self) -> Self {
        Self { splits_raw: self.layout != KeyLayout::default(), ..self }
    }

    pub(crate) fn splits_raw(&self) -> bool {
        self.splits_raw
    }

    pub(crate) fn shape(&self) -> KeyShape {
        self.layout.shape
    }

    /// Number of ranges of this workload.
    pub(crate) fn slots(&self) -> usize {
        self.ranges as usize
    }

    /// The slot of a spread number: the inverse of `floor(i * 2^32 / n)`.
    pub(crate) fn slot(&self, spread: u32) -> usize {
        (((u64::from(spread) + 1) * u64::from(self.ranges) - 1) >> 32) as usize
    }

    /// The length of every [`Self::prefix`].
    pub(crate) fn prefix_bytes(&self) -> usize {
        self.layout.prefix.len() + self.tag.len() + self.layout.shape.width()
    }

    /// A key up to its spread number, with room for `more` bytes.
    pub(crate) fn prefix(&self, spread: u32, more: usize) -> Vec<u8> {
        let mut key = Vec::with_capacity(self.prefix_bytes() + more);
        key.extend_from_slice(&self.layout.prefix);
        key.extend_from_slice(&self.tag);
        self.layout.shape.write(spread, &mut key);
        key
    }

    /// The plain keys to split at. The first is at the start of the tag; there are none for a single range.
    pub(crate) fn split_keys(&self) -> Vec<Bytes> {
        let slots = (0..self.ranges).filter(|_| self.ranges > 1);
        slots.map(|slot| self.prefix(spread_evenly(slot, self.ranges), 0).into()).collect()
    }

    /// The range bounds that a split at [`Self::split_keys`] makes.
    pub(crate) fn bounds(&self) -> Vec<Bytes> {
        self.split_keys().into_iter().map(|key| self.bound(key)).collect()
    }

    fn bound(&self, plain: Bytes) -> Bytes {
        if self.splits_raw { plain } else { key::encode(&plain).into() }
    }

    /// A plain key above every one with the prefix and the tag.
    pub(crate) fn end(&self) -> Bytes {
        let mut end = self.tag;
        // Tags are ASCII letters: this does not overflow.
        end[3] += 1;
        [&self.layout.prefix[..], &end].concat().into()
    }

    /// From the first bound to above every key of this space, in range bounds.
    pub(crate) fn span(&self) -> KeyRange {
        KeyRange::new(self.bound(self.prefix(0, 0).into()), self.bound(self.end()))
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
    use cribwork_types::key_shape::LONG_PREFIX;

    use super::*;

    /// A key lies at or above bound `slot` and below bound `slot + 1`, whatever the number of ranges.
    #[test]
    fn a_slot_is_the_range_between_two_bounds() {
        for ranges in [2, 3, 7, 16, 1000] {
            let space = KeySpace::new(*b"test", ranges);
            let bounds = space.bounds();
            assert_eq!(bounds, cribwork_router::tagged_bounds(*b"test", ranges));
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
    fn raw_keys_of_every_shape_lie_between_their_bounds() {
        for shape in KeyShape::ALL {
            let layout = KeyLayout::new(LONG_PREFIX.into(), shape).unwrap();
            let space = KeySpace::new(*b"test", 7).with(&layout).raw();
            let bounds = space.bounds();
            for spread in (0..100).map(|number| scramble(number) as u32).chain([0, u32::MAX]) {
                let key = space.prefix(spread, 0);
                assert!(key.starts_with(LONG_PREFIX.as_bytes()) && space.span().contains(&key));
                assert_eq!(key.len(), space.prefix_bytes());
                assert_eq!(bounds.partition_point(|bound| *bound <= key), space.slot(spread) + 1);
            }
        }
        assert!(!KeySpace::new(*b"test", 7).raw().splits_raw());
    }

    #[test]
    fn a_prefix_must_leave_room_for_the_keys() {
        let is_valid = |prefix: Vec<u8>| KeyLayout::new(prefix.into(), KeyShape::Uuid).is_ok();
        assert!(is_valid(vec![b'k'; PREFIX_BYTES_MAX]) && is_valid(vec![0xFF; 7]));
        assert!(!is_valid(vec![b'k'; PREFIX_BYTES_MAX + 1]) && !is_valid(vec![0xFF; 8]));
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
