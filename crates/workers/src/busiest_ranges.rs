//! The busiest ranges that this store leads, and their hot keys. The load splitter feeds it with its samples.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_router::{KeyForm, LoadSample};
use cribwork_types::RangeId;
use cribwork_types::namespace::Name;
use cribwork_types::ring::Ring;

const RANGES_MAX: usize = 16;
/// Samples kept of each range: about four seconds of them.
const SAMPLES_MAX: usize = 128;
/// A key is hot if this many samples name it. Fewer are often chance.
const HOT_SAMPLES_MIN: u64 = 4;
const HOT_KEYS_MAX: usize = 4;
/// Longer keys are not kept.
const KEY_BYTES_MAX: usize = 1024;

/// A key as it is stored, without a version. That of an etcd namespace is `NAMESPACE/KEY`.
pub type StoredKey = (Bytes, KeyForm);

/// A range and its hot keys, each with its requests per second.
#[derive(Debug, PartialEq, Eq)]
pub struct BusiestRange {
    pub range: RangeId,
    /// The etcd namespace whose head it is.
    pub namespace: Option<Name>,
    pub load: u64,
    /// Busiest first.
    pub keys: Vec<(StoredKey, u64)>,
}

#[derive(Default)]
struct Tracked {
    namespace: Option<Name>,
    load: u64,
    /// The lowest and the highest key of each sampled request.
    samples: Ring<Vec<StoredKey>, SAMPLES_MAX>,
}

impl Tracked {
    fn hot_keys(&self) -> Vec<(StoredKey, u64)> {
        let mut counts = BTreeMap::<&StoredKey, u64>::new();
        for key in self.samples.iter().flatten() {
            *counts.entry(key).or_default() += 1;
        }
        let mut hot: Vec<_> = counts.into_iter().filter(|it| it.1 >= HOT_SAMPLES_MIN).collect();
        hot.sort_by_key(|it| Reverse(it.1));
        let load = |count: u64| (self.load * count).div_ceil(self.samples.len() as u64);
        hot.into_iter().take(HOT_KEYS_MAX).map(|(key, count)| (key.clone(), load(count))).collect()
    }
}

#[derive(Default)]
pub(super) struct BusiestRanges(BTreeMap<RangeId, Tracked>);

impl BusiestRanges {
    /// Tracks the ranges with the highest of `loads` from now on. Returns those that it no longer tracks.
    pub(super) fn select(&mut self, mut loads: Vec<(RangeId, u64)>) -> Vec<RangeId> {
        loads.sort_by_key(|it| Reverse(it.1));
        let mut before = std::mem::take(&mut self.0);
        for (range, load) in loads.into_iter().take(RANGES_MAX) {
            self.0.insert(range, Tracked { load, ..before.remove(&range).unwrap_or_default() });
        }
        before.into_keys().collect()
    }

    pub(super) fn tracks(&self, range: RangeId) -> bool {
        self.0.contains_key(&range)
    }

    /// Adds samples of a range, if it is tracked. `namespace` is the one whose head it is.
    pub(super) fn add(&mut self, range: RangeId, namespace: Option<Name>, samples: &[LoadSample]) {
        let Some(tracked) = self.0.get_mut(&range) else { return };
        tracked.namespace = namespace;
        for sample in samples {
            let (ends, form) = sample.ends();
            let short = ends.into_iter().filter(|key| key.len() <= KEY_BYTES_MAX);
            let mut keys: Vec<StoredKey> = short.map(|key| (key.clone(), form)).collect();
            keys.dedup();
            tracked.samples.push(keys);
        }
    }

    /// The tracked ranges, busiest first.
    pub(super) fn report(&self) -> Vec<BusiestRange> {
        let mut all = Vec::new();
        for (range, it) in &self.0 {
            let (namespace, keys) = (it.namespace.clone(), it.hot_keys());
            all.push(BusiestRange { range: *range, namespace, load: it.load, keys });
        }
        all.sort_by_key(|it| Reverse(it.load));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hot_key_gets_its_share_of_a_busy_range() {
        let (mut busiest, range) = (BusiestRanges::default(), RangeId(100));
        let loads: Vec<_> = (1..=100).map(|id| (RangeId(id), 8 * id)).collect();
        assert!(busiest.select(loads.clone()).is_empty());
        // A quarter of the requests touch only the hot key, and another quarter touch it together with another.
        let sample = |number: usize| {
            let other = format!("{}{number}", ["a", "z"][number / 4 % 2]);
            let keys = match number % 4 {
                0 => vec!["hot"],
                1 => vec!["hot", other.as_str()],
                _ => vec![other.as_str()],
            };
            LoadSample::new(keys.iter().map(|key| (key.as_bytes(), KeyForm::Plain))).unwrap()
        };
        let namespace = Some("test".parse::<Name>().unwrap());
        busiest.add(range, namespace.clone(), &(0..1000).map(sample).collect::<Vec<_>>());
        assert!(busiest.select(loads).is_empty());
        let (report, keys) = (busiest.report(), vec![((Bytes::from("hot"), KeyForm::Plain), 400)]);
        assert_eq!(report.len(), RANGES_MAX);
        assert_eq!(report[0], BusiestRange { range, namespace, load: 800, keys });
        assert!(busiest.select(Vec::new()).contains(&range) && !busiest.tracks(range));
    }
}
