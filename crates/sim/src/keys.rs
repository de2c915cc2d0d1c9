//! The layout of the workloads' keys: short names, or a shared prefix with counters, times or UUIDs.

use std::cell::Cell;

use bytes::Bytes;
use cribwork_types::key_shape::{KeyShape, LONG_PREFIX};

use crate::random::Random;

/// The prefixes that a seed chooses from. None begins like the keys of the tenants or of the feeds' probes.
const PREFIXES: [&[u8]; 8] = [
    LONG_PREFIX.as_bytes(),
    LONG_PREFIX.as_bytes(),
    LONG_PREFIX.as_bytes(),
    // Exactly the first group of an encoding.
    b"session:",
    // Some keys differ before the ninth byte, and some after it.
    b"id:",
    // Raw keys begin like the encoding of a longer key.
    b"tenant/0\xFFsessions\xFFeu/",
    // The same, up to a marker that is wrong for the padding before it.
    b"tenant/0\xFFsession\xFF\xFA",
    // Raw keys begin with a whole encoding, so they lie among the versions of the key `t`.
    b"t\0\0\0\0\0\0\0\xF8/",
];

/// Percentage of the seeds with a theme whose keys share a prefix.
const PREFIXED_PERCENT: u64 = 65;

/// The distance between the positions of two keys. Times and UUIDs then differ well before their last byte.
const STRIDE: u32 = 0x0123_4567;

thread_local! {
    /// The layout of the current run. All hosts of a run share one thread.
    static CURRENT: Cell<Layout> = const { Cell::new(Layout::SHORT) };
}

/// How the keys of one run are spelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    prefix: &'static [u8],
    /// `None` for two digits.
    shape: Option<KeyShape>,
}

impl Layout {
    /// Keys such as `raw07`, which differ within their first eight bytes.
    pub(crate) const SHORT: Self = Self { prefix: b"", shape: None };

    /// The layout of a seed with a theme.
    pub(crate) fn draw(seed: u64) -> Self {
        let mut random = Random::new(seed, 6);
        match random.chance(PREFIXED_PERCENT) {
            true => Self { prefix: *random.pick(&PREFIXES), ..Self::long(seed) },
            false => Self::SHORT,
        }
    }

    /// A prefix of 40 bytes, and the seed's shape.
    pub(crate) fn long(seed: u64) -> Self {
        let shape = *Random::new(seed, 7).pick(&KeyShape::ALL);
        Self { prefix: LONG_PREFIX.as_bytes(), shape: Some(shape) }
    }

    pub(crate) fn is_prefixed(self) -> bool {
        !self.prefix.is_empty()
    }

    /// Makes this the layout of all keys from now on.
    pub(crate) fn enter(self) {
        CURRENT.set(self);
    }
}

/// `name` under the prefix.
pub(crate) fn prefixed(name: &str) -> Bytes {
    [CURRENT.get().prefix, name.as_bytes()].concat().into()
}

/// The key `number`, below 100, of the group `name`. The keys of a group ascend with their numbers.
pub(crate) fn numbered(name: &str, number: u64) -> Bytes {
    let mut key = prefixed(name).to_vec();
    match CURRENT.get().shape {
        None => key.extend_from_slice(format!("{number:02}").as_bytes()),
        Some(KeyShape::Counter) => KeyShape::Counter.write(number as u32, &mut key),
        Some(shape) => shape.write(number as u32 * STRIDE, &mut key),
    }
    key.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_choose_every_layout_and_each_keeps_the_order() {
        let layouts: Vec<Layout> = (0..200).map(Layout::draw).collect();
        assert!(layouts.contains(&Layout::SHORT));
        assert!(PREFIXES.iter().all(|prefix| layouts.iter().any(|it| it.prefix == *prefix)));
        assert!(
            KeyShape::ALL.iter().all(|shape| layouts.iter().any(|it| it.shape == Some(*shape)))
        );
        for layout in layouts {
            layout.enter();
            assert!((0..100).map(|number| numbered("raw", number)).is_sorted_by(|a, b| a < b));
        }
        Layout::SHORT.enter();
        assert_eq!(numbered("raw", 7), "raw07");
    }
}
