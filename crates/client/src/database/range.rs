//! Conversions to a [`KeyRange`].

use std::ops::{
    Bound, Range, RangeBounds, RangeFrom, RangeFull, RangeInclusive, RangeTo, RangeToInclusive,
};

use bytes::Bytes;
use cribwork_types::KeyRange;

use crate::routing::pages::successor;
use crate::tuple::Subspace;
use crate::validate::copied;

/// A range of keys: any of Rust's ranges, a pair of [`Bound`]s, a [`Subspace`], or a [`KeyRange`] such as
/// [`KeyRange::prefix`] and [`KeyRange::single`].
pub trait IntoKeyRange {
    /// Returns the same keys as a half-open interval.
    fn into_key_range(self) -> KeyRange;
}

impl IntoKeyRange for KeyRange {
    fn into_key_range(self) -> KeyRange {
        self
    }
}

/// All tuples in the subspace. As in FoundationDB, the key that is only the prefix is not among them.
impl IntoKeyRange for Subspace {
    fn into_key_range(self) -> KeyRange {
        let (start, end) = self.range();
        KeyRange::new(start, end)
    }
}

impl<R: IntoKeyRange + Clone> IntoKeyRange for &R {
    fn into_key_range(self) -> KeyRange {
        R::into_key_range(self.clone())
    }
}

impl IntoKeyRange for RangeFull {
    fn into_key_range(self) -> KeyRange {
        KeyRange::all()
    }
}

macro_rules! from_bounds {
    ($($range:ty),*) => {$(
        impl<K: AsRef<[u8]>> IntoKeyRange for $range {
            fn into_key_range(self) -> KeyRange {
                between(self.start_bound().map(K::as_ref), self.end_bound().map(K::as_ref))
            }
        }
    )*};
}

from_bounds!(Range<K>, RangeFrom<K>, RangeInclusive<K>, RangeTo<K>, RangeToInclusive<K>);
from_bounds!((Bound<K>, Bound<K>));

fn between(start: Bound<&[u8]>, end: Bound<&[u8]>) -> KeyRange {
    let start = match start {
        Bound::Included(key) => copied(key),
        Bound::Excluded(key) => successor(key),
        Bound::Unbounded => Bytes::new(),
    };
    let end = match end {
        Bound::Included(key) => successor(key),
        // No key is below the empty one, but an empty end would mean all keys.
        Bound::Excluded([]) => return KeyRange::new("\0", "\0"),
        Bound::Excluded(key) => copied(key),
        Bound::Unbounded => Bytes::new(),
    };
    KeyRange { start, end }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [&str; 6] = ["", "\0", "a", "a\0", "ab", "b"];

    fn check(range: impl RangeBounds<&'static str> + IntoKeyRange) {
        let expected = KEYS.map(|key| range.contains(&key));
        let converted = range.into_key_range();
        assert_eq!(KEYS.map(|key| converted.contains(key.as_bytes())), expected, "{converted}");
    }

    #[test]
    fn a_range_keeps_exactly_its_keys() {
        check(..);
        for a in KEYS {
            check(a..);
            check(..a);
            check(..=a);
            for b in KEYS {
                check(a..b);
                check(a..=b);
                check((Bound::Excluded(a), Bound::Included(b)));
            }
        }
    }

    #[test]
    fn a_subspace_excludes_longer_names() {
        let range = Subspace::from("ada").into_key_range();
        let has = |name: &str| range.contains(&crate::tuple::pack(&(name, 1)));
        assert_eq!(["ada", "adam", "ada\0"].map(has), [true, false, false]);
    }
}
