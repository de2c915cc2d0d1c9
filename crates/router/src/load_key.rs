//! Chooses the key for a load-based split: one with about half of the requests on each side.
//!
//! The caller samples the keys that requests touch, in arrival order. Most keys near the median would split the past
//! load, but the future load is what matters. If the load moves through the keys, as with sequential writes, one
//! side soon goes idle wherever the split is. A split key must therefore also divide both the earlier and the later
//! half of the samples. TiKV and CockroachDB sample keys for load-based splits too. Like CockroachDB, this rejects keys
//! that many requests span.

use bytes::Bytes;
use cribwork_types::{KeyRange, key};

use crate::split_key::{bounds_near, raw_bound_at};
use crate::{KeyForm, Separator};

/// Minimum number of samples for a meaningful result.
pub const LOAD_SAMPLES_MIN: usize = 32;
/// At least one in this many samples must lie on each side of a split key.
const SHARE_ONE_IN: usize = 4;
/// The same within the earlier half of the samples, and within the later half.
const SHARE_OF_HALF_ONE_IN: usize = 8;
/// Number of samples, spread over the middle half, near which split keys are tried.
const TRIED: usize = 24;
/// Maximum split keys returned.
const PROPOSED_MAX: usize = 8;

/// The span of keys that one request touched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadSample {
    first: Bytes,
    last: Bytes,
    form: KeyForm,
}

impl LoadSample {
    /// Builds a sample from stored keys. `None` if there are none.
    pub fn new<'k>(keys: impl IntoIterator<Item = (&'k [u8], KeyForm)>) -> Option<Self> {
        let mut found: Option<(&[u8], &[u8], KeyForm)> = None;
        for (stored, form) in keys {
            // Versions of a key are one key.
            let (stored, form) = match (form, key::split_versioned(stored)) {
                (KeyForm::Versioned, Ok((encoded, _))) => (encoded, KeyForm::Encoded),
                _ => (stored, form),
            };
            found = Some(match found {
                None => (stored, stored, form),
                Some((first, last, _)) if stored < first => (stored, last, form),
                Some((first, last, form)) => (first, last.max(stored), form),
            });
        }
        let (first, last, form) = found?;
        let copy = Bytes::copy_from_slice;
        Some(Self { first: copy(first), last: copy(last), form })
    }

    /// The lowest and the highest key, as stored but without a version, and their form.
    #[doc(hidden)]
    pub fn ends(&self) -> ([&Bytes; 2], KeyForm) {
        ([&self.first, &self.last], self.form)
    }

    /// Makes `separator` keep both ends of this sample on their sides.
    pub fn keep_in(&self, separator: &mut Separator) {
        separator.keep(&self.first, self.form);
        separator.keep(&self.last, self.form);
    }
}

/// Why no split key divides a range's load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadUnsplittable {
    /// Most requests go to one key, go to keys that no bound can separate, or span many keys.
    OnePlace,
    /// The load moves through the keys, as with sequential writes.
    Moves,
}

impl LoadUnsplittable {
    /// The reason, for users.
    pub const fn why(self) -> &'static str {
        match self {
            LoadUnsplittable::OnePlace => {
                "most requests are for one key, for keys that no split can separate, or for many keys at once"
            }
            LoadUnsplittable::Moves => {
                "requests move through the keys, so one side of a split would soon be idle"
            }
        }
    }
}

/// The sorted first keys and the sorted last keys of some samples.
struct Edges<'s> {
    firsts: Vec<&'s [u8]>,
    lasts: Vec<&'s [u8]>,
}

impl<'s> Edges<'s> {
    fn of(samples: &'s [LoadSample]) -> Self {
        let mut firsts: Vec<&[u8]> = samples.iter().map(|sample| &sample.first[..]).collect();
        let mut lasts: Vec<&[u8]> = samples.iter().map(|sample| &sample.last[..]).collect();
        firsts.sort_unstable();
        lasts.sort_unstable();
        Self { firsts, lasts }
    }

    /// Samples that lie wholly to the left, and to the right, of a bound.
    fn sides(&self, bound: &[u8]) -> (usize, usize) {
        let left = self.lasts.partition_point(|last| *last < bound);
        (left, self.firsts.len() - self.firsts.partition_point(|first| *first < bound))
    }

    fn are_divided(&self, bound: &[u8], one_in: usize) -> bool {
        let (left, right) = self.sides(bound);
        left.min(right) * one_in >= self.firsts.len()
    }

    /// How far a bound is from having half of the samples on either side.
    fn off_balance(&self, bound: &[u8]) -> usize {
        let (left, right) = self.sides(bound);
        left.abs_diff(right) + (self.firsts.len() - left - right)
    }
}

/// Split keys inside `span` that divide the load, best first. `samples` must be in arrival order. The caller checks
/// that there is data on both sides.
///
/// # Errors
/// [`LoadUnsplittable`] if there is none.
pub fn load_bounds(
    samples: &[LoadSample],
    span: &KeyRange,
) -> Result<Vec<Bytes>, LoadUnsplittable> {
    bounds_among(samples, span, |sample| bounds_near(&sample.first, sample.form))
}

/// As [`load_bounds`]. If `allows_raw`, raw bounds are tried where no encoding divides the load.
///
/// # Errors
/// [`LoadUnsplittable`] if there is none.
#[doc(hidden)]
pub fn load_bounds_or_raw(
    samples: &[LoadSample],
    span: &KeyRange,
    allows_raw: bool,
) -> Result<Vec<Bytes>, LoadUnsplittable> {
    match load_bounds(samples, span) {
        Err(LoadUnsplittable::OnePlace) if allows_raw => {
            bounds_among(samples, span, |it| raw_bound_at(&it.first, it.form).into_iter().collect())
        }
        outcome => outcome,
    }
}

/// The bounds that divide the load, among those that `near` proposes for samples near the middle.
fn bounds_among(
    samples: &[LoadSample],
    span: &KeyRange,
    near: impl Fn(&LoadSample) -> Vec<Bytes>,
) -> Result<Vec<Bytes>, LoadUnsplittable> {
    let all = Edges::of(samples);
    let (earlier, later) = samples.split_at(samples.len() / 2);
    let halves = [Edges::of(earlier), Edges::of(later)];
    let mut sorted: Vec<&LoadSample> = samples.iter().collect();
    sorted.sort_by(|a, b| a.first.cmp(&b.first));
    let middle = &sorted[sorted.len() / 4..sorted.len() - sorted.len() / 4];
    let tried = middle.iter().step_by(middle.len().div_ceil(TRIED).max(1));
    let mut bounds: Vec<Bytes> = tried.flat_map(|sample| near(sample)).collect();
    bounds.retain(|bound| {
        span.contains(bound) && *bound != span.start && all.are_divided(bound, SHARE_ONE_IN)
    });
    if bounds.is_empty() {
        return Err(LoadUnsplittable::OnePlace);
    }
    bounds.retain(|bound| halves.iter().all(|half| half.are_divided(bound, SHARE_OF_HALF_ONE_IN)));
    bounds.sort_by_cached_key(|bound| (all.off_balance(bound), bound.clone()));
    bounds.dedup();
    bounds.truncate(PROPOSED_MAX);
    if bounds.is_empty() { Err(LoadUnsplittable::Moves) } else { Ok(bounds) }
}

#[cfg(test)]
mod tests {
    use cribwork_types::Timestamp;
    use proptest::prelude::*;

    use super::*;

    fn plain(key: &[u8]) -> LoadSample {
        LoadSample::new([(key, KeyForm::Plain)]).unwrap()
    }

    fn txn(key: &[u8]) -> LoadSample {
        LoadSample::new([(&key::encode(key)[..], KeyForm::Encoded)]).unwrap()
    }

    #[test]
    fn load_under_one_prefix_is_divided_by_a_raw_bound() {
        let samples: Vec<_> =
            anywhere(200).map(|number| plain(format!("session:{number}").as_bytes())).collect();
        let bounds = |allows_raw| load_bounds_or_raw(&samples, &KeyRange::all(), allows_raw);
        assert_eq!(bounds(false), Err(LoadUnsplittable::OnePlace));
        let best = bounds(true).unwrap().swap_remove(0);
        let left = samples.iter().filter(|sample| sample.first < best).count();
        assert!(key::is_raw_bound(&best) && (90..=110).contains(&left), "{left}");
    }

    /// Numbers from 0 to 999 in no order.
    fn anywhere(count: u64) -> impl Iterator<Item = String> {
        (0..count).map(|n| format!("{:03}", n * 617 % 1000))
    }

    fn sides(samples: &[LoadSample], bound: &[u8]) -> (usize, usize) {
        Edges::of(samples).sides(bound)
    }

    #[test]
    fn a_load_that_is_spread_is_halved() {
        for sample in [plain, txn] {
            let samples: Vec<_> = anywhere(500).map(|key| sample(key.as_bytes())).collect();
            let bounds = load_bounds(&samples, &KeyRange::all()).unwrap();
            let (left, right) = sides(&samples, &bounds[0]);
            assert!(left.abs_diff(right) < 50 && left + right == 500, "{left} and {right}");
        }
    }

    #[test]
    fn one_hot_key_is_not_divided_but_cut_off() {
        let mut samples = vec![plain(b"hot"); 100];
        assert_eq!(load_bounds(&samples, &KeyRange::all()), Err(LoadUnsplittable::OnePlace));
        samples.extend((0..20).map(|n| plain(format!("warm{n}").as_bytes())));
        assert_eq!(load_bounds(&samples, &KeyRange::all()), Err(LoadUnsplittable::OnePlace));
        // Two hot keys can be separated.
        let two: Vec<_> = (0..100).map(|n| plain([&b"hot"[..], b"warm"][n % 2])).collect();
        assert_eq!(sides(&two, &load_bounds(&two, &KeyRange::all()).unwrap()[0]), (50, 50));
    }

    #[test]
    fn keys_in_order_are_not_divided() {
        let samples: Vec<_> = (0..300).map(|n| txn(format!("{n:03}").as_bytes())).collect();
        assert_eq!(load_bounds(&samples, &KeyRange::all()), Err(LoadUnsplittable::Moves));
        // With as many requests spread over other keys, a split is worthwhile.
        let both = samples
            .into_iter()
            .zip(anywhere(300))
            .flat_map(|(next, other)| [next, txn(other.as_bytes())]);
        assert!(load_bounds(&both.collect::<Vec<_>>(), &KeyRange::all()).is_ok());
    }

    #[test]
    fn requests_that_touch_everything_are_not_divided() {
        let all = [(&b"000"[..], KeyForm::Plain), (&b"999"[..], KeyForm::Plain)];
        let mut samples = vec![LoadSample::new(all).unwrap(); 200];
        samples.extend(anywhere(100).map(|key| plain(key.as_bytes())));
        assert_eq!(load_bounds(&samples, &KeyRange::all()), Err(LoadUnsplittable::OnePlace));
    }

    #[test]
    fn a_sample_spans_what_was_touched_and_knows_no_versions() {
        let version = |key: &[u8]| key::encode_versioned(key, Timestamp(5));
        let (b, a) = (version(b"b"), version(b"a"));
        let keys = [(&b[..], KeyForm::Versioned), (&a[..], KeyForm::Versioned)];
        let sample = LoadSample::new(keys).unwrap();
        assert_eq!(
            (&sample.first[..], &sample.last[..]),
            (&key::encode(b"a")[..], &key::encode(b"b")[..])
        );
        assert_eq!(LoadSample::new([]), None);
    }

    proptest! {
        #[test]
        fn proposed_keys_divide_the_load(
            keys in prop::collection::vec((prop::collection::vec(0u8..5, 1..11), any::<bool>()), 0..200),
            from in 0u8..3,
        ) {
            let span = KeyRange::new(key::encode(&[from]), key::encode(&[4]));
            let samples: Vec<_> =
                keys.iter().map(|(key, raw)| if *raw { plain(key) } else { txn(key) }).collect();
            for bound in load_bounds(&samples, &span).unwrap_or_default() {
                prop_assert!(key::is_bound(&bound) && span.contains(&bound) && bound != span.start);
                let (left, right) = sides(&samples, &bound);
                prop_assert!(left.min(right) * SHARE_ONE_IN >= samples.len());
                let (earlier, later) = samples.split_at(samples.len() / 2);
                for half in [earlier, later] {
                    let (left, right) = sides(half, &bound);
                    prop_assert!(left.min(right) * SHARE_OF_HALF_ONE_IN >= half.len());
                }
            }
        }
    }
}
