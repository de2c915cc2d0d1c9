//! [`IntervalMap`]: finds the intervals that contain a key, without visiting the others. Pure.
//!
//! Every key of an interval starts with the common prefix of the interval's bounds, its *anchor*. So a lookup visits
//! only the intervals whose anchors are prefixes of the key.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_types::KeyRange;

/// An interval's start and end, in a form that is ordered.
pub(crate) type Interval = (Bytes, Bytes);

pub(crate) fn bounds(keys: &KeyRange) -> Interval {
    (keys.start.clone(), keys.end.clone())
}

fn anchor(KeyRange { start, end }: &KeyRange) -> Bytes {
    let common = start.iter().zip(end).take_while(|(a, b)| a == b).count();
    // A watch of a prefix ends at the prefix with its last byte raised, which none of its keys has.
    let is_prefix = end.len() == common + 1
        && start.get(common).is_some_and(|byte| byte.checked_add(1) == Some(end[common]));
    start.slice(..common + usize::from(is_prefix))
}

#[derive(Default)]
pub(crate) struct IntervalMap<V> {
    /// By anchor and interval.
    entries: BTreeMap<(Bytes, Interval), V>,
    /// The number of entries for each length of an anchor.
    lengths: BTreeMap<usize, usize>,
}

impl<V: Default> IntervalMap<V> {
    /// Changes the value of `keys`, which starts as the default. The entry stays if `change` returns true.
    pub(crate) fn update(&mut self, keys: &KeyRange, change: impl FnOnce(&mut V) -> bool) {
        let key = (anchor(keys), bounds(keys));
        let (length, before) = (key.0.len(), self.entries.len());
        if !change(self.entries.entry(key.clone()).or_default()) {
            self.entries.remove(&key);
        }
        let count = self.lengths.remove(&length).unwrap_or(0) + self.entries.len() - before;
        if count > 0 {
            self.lengths.insert(length, count);
        }
    }

    /// The entries whose intervals contain `key`.
    pub(crate) fn containing(&self, key: &Bytes) -> impl Iterator<Item = (&Interval, &V)> {
        self.candidates(key).filter(move |((_, end), _)| end.is_empty() || key < end)
    }

    /// The entries that start at or before `key`, and whose anchors are prefixes of it.
    fn candidates(&self, key: &Bytes) -> impl Iterator<Item = (&Interval, &V)> {
        self.lengths.range(..=key.len()).flat_map(move |(&length, _)| {
            let entries = self.entries.range((key.slice(..length), Interval::default())..);
            entries
                .take_while(move |((anchor, (start, _)), _)| {
                    anchor[..] == key[..length] && start <= key
                })
                .map(|((_, interval), value)| (interval, value))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lookup_finds_exactly_the_intervals_that_contain_its_key() {
        let words: [&[u8]; 10] =
            [b"", b"\0", b"a", b"a\0", b"aa", b"ab", b"a\xff", b"b", b"ba", b"\xff"];
        let words = words.map(Bytes::from_static);
        let pairs = words.iter().flat_map(|a| words.iter().map(|b| (a.clone(), b.clone())));
        let mut all: Vec<_> = pairs.map(|(start, end)| KeyRange::new(start, end)).collect();
        all.retain(|keys| !keys.is_empty());
        let mut map = IntervalMap::<()>::default();
        all.iter().for_each(|keys| map.update(keys, |()| true));
        for key in &words {
            let mut found: Vec<_> = map.containing(key).map(|(it, ())| it.clone()).collect();
            found.sort();
            let expected: Vec<_> = all.iter().filter(|it| it.contains(key)).map(bounds).collect();
            assert_eq!(found, expected, "{key:?}");
        }
        all.iter().for_each(|keys| map.update(keys, |()| false));
        assert!(map.entries.is_empty() && map.lengths.is_empty());
    }

    #[test]
    fn a_lookup_does_not_visit_the_watchers_of_other_keys_and_prefixes() {
        let mut map = IntervalMap::<()>::default();
        for n in 0..1000 {
            map.update(&KeyRange::new(format!("/pods/{n}/"), format!("/pods/{n}0")), |()| true);
            map.update(&KeyRange::new(format!("/pods/{n}/a"), format!("/pods/{n}/a\0")), |()| true);
        }
        assert_eq!(map.candidates(&"/pods/500/a".into()).count(), 2);
    }
}
