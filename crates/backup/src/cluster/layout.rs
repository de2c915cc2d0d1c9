//! Where a cluster's ranges are, and so how many files a command handles at a time, and in which order.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_client::ClientError;
use cribwork_types::limits::KEY_BYTES_MAX;
use cribwork_types::{KeyRange, StoreId, key};

use super::Cluster;
use crate::format::{KeyKind, spans};

/// The memory for all files that a backup or a restore has in progress.
const FILES_MEMORY_MAX: usize = 2 << 30;
/// The memory of one such file: its stored bytes, its rows, and the requests for them.
const FILE_MEMORY: usize = 64 << 20;
/// A small cluster is still busy with this many files.
const FILES_MIN: usize = 4;
/// A backup divides a keyspace into this many groups of ranges for each file in progress, because their sizes differ.
const GROUPS_PER_FILE: usize = 4;
/// The limit of ranges in one group, so that the last groups do not run alone for long.
const GROUP_RANGES_MAX: usize = 64;

/// The ranges at one moment. It affects only the speed, so it may be out of date.
pub(crate) struct Layout {
    /// The start of each range, ascending, and its leader's store.
    ranges: Vec<(Bytes, Option<StoreId>)>,
    stores: usize,
    /// True if every store has a replica of every range.
    is_fully_replicated: bool,
}

impl Cluster {
    pub(crate) async fn layout(&self) -> Result<Layout, ClientError> {
        let stores = self.retry(|| self.client.store_count()).await?;
        let ranges = self.retry(|| self.client.ranges(KeyRange::all(), 0)).await?;
        let is_fully_replicated = ranges.iter().all(|it| it.range.replicas.len() >= stores);
        let ranges = ranges
            .into_iter()
            .map(|it| (it.range.span.start, it.leader.map(|leader| leader.store)));
        Ok(Layout { ranges: ranges.collect(), stores, is_fully_replicated })
    }
}

impl KeyKind {
    /// A user key in the form that is compared with range bounds.
    pub(crate) fn route_key(self, user_key: &Bytes) -> Bytes {
        match self {
            Self::Txn if !user_key.is_empty() => key::encode(user_key).into(),
            _ => user_key.clone(),
        }
    }
}

impl Layout {
    /// How many files to handle at a time: one for each store, and one that is on its way to or from the storage.
    pub(crate) fn files(&self) -> usize {
        (self.stores + 1).clamp(FILES_MIN, FILES_MEMORY_MAX / FILE_MEMORY)
    }

    /// Ascending keys of `keyspace` that divide the ranges of the normalized `spans` into groups.
    pub(crate) fn group_bounds(&self, keyspace: KeyKind, spans: &[KeyRange]) -> Vec<Bytes> {
        let (mut encoded, mut raw) = (Vec::new(), Vec::new());
        for (start, _) in &self.ranges {
            let (list, key) = match (keyspace, key::is_raw_bound(start)) {
                // Such a range has no transactional key.
                (KeyKind::Txn, true) => continue,
                (KeyKind::Txn, false) => (&mut encoded, key::user_bound(start)),
                (_, true) => (&mut raw, start.clone()),
                (_, false) => (&mut encoded, start.slice(..start.len().min(KEY_BYTES_MAX))),
            };
            list.extend(Some(key).filter(|key| !key.is_empty() && spans::contains(spans, key)));
        }
        // Raw-only ranges get their own groups, because the other ranges may hold no raw key at all.
        let mut bounds = Vec::new();
        for starts in [encoded, raw] {
            let groups = GROUPS_PER_FILE * self.files();
            let step = starts.len().div_ceil(groups).clamp(1, GROUP_RANGES_MAX);
            bounds.extend(starts.into_iter().skip(step - 1).step_by(step));
        }
        bounds.sort_unstable();
        bounds.dedup();
        bounds
    }

    fn store_of(&self, keyspace: KeyKind, user_key: &Bytes) -> Option<StoreId> {
        let key = keyspace.route_key(user_key);
        self.ranges[..self.ranges.partition_point(|(start, _)| *start <= key)].last()?.1
    }

    /// As [`Self::spread`], for writes. If every store applies all of them anyway, they stay in key order. Its files then
    /// hardly overlap, so compactions need not rewrite them.
    pub(crate) fn write_order<'i, T>(
        &self,
        items: &'i [T],
        start: impl Fn(&T) -> (KeyKind, &Bytes),
    ) -> Vec<&'i T> {
        if self.is_fully_replicated { items.iter().collect() } else { self.spread(items, start) }
    }

    /// Orders `items`, which are in key order, so that those that run at the same time start on different stores, and
    /// otherwise far apart. `start` gives the first key of an item.
    pub(crate) fn spread<'i, T>(
        &self,
        items: &'i [T],
        start: impl Fn(&T) -> (KeyKind, &Bytes),
    ) -> Vec<&'i T> {
        let mut by_store = BTreeMap::<_, Vec<&T>>::new();
        for item in items {
            let (keyspace, key) = start(item);
            by_store.entry(self.store_of(keyspace, key)).or_default().push(item);
        }
        // Each store's items are spaced evenly, so that a store with more of them does not finish alone.
        let mut placed = Vec::with_capacity(items.len());
        for own in by_store.values() {
            let stripe = own.len().div_ceil(self.files());
            let striped = (0..stripe).flat_map(|offset| own.iter().skip(offset).step_by(stripe));
            placed.extend(striped.enumerate().map(|(at, it)| (at * items.len() / own.len(), *it)));
        }
        placed.sort_by_key(|(position, _)| *position);
        placed.into_iter().map(|(_, item)| item).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn session(number: usize) -> Bytes {
        format!("session:{number:05}").into()
    }

    /// Raw-only ranges, of which each store leads 100 neighbours.
    fn layout(stores: usize) -> Layout {
        let range = |number| (session(number), Some(StoreId(1 + number as u64 / 100)));
        let first = (Bytes::new(), Some(StoreId(1)));
        let last = (key::encode(b"session:").into(), Some(StoreId(1)));
        let ranges = [first].into_iter().chain((1..stores * 100).map(range)).chain([last]);
        Layout { ranges: ranges.collect(), stores, is_fully_replicated: stores <= 3 }
    }

    #[test]
    fn the_files_follow_the_stores_within_the_memory_bound() {
        assert_eq!([1, 3, 9, 30, 200].map(|stores| layout(stores).files()), [4, 4, 10, 31, 32]);
    }

    #[test]
    fn raw_only_ranges_divide_only_raw_keys() {
        let bounds = |keyspace, stores| layout(stores).group_bounds(keyspace, &[KeyRange::all()]);
        assert_eq!(bounds(KeyKind::Txn, 3), ["session:"]);
        let raw = bounds(KeyKind::RawDefault, 3);
        assert_eq!((raw.len(), &raw[0]), (16, &session(19)));
        assert!(bounds(KeyKind::RawDefault, 30).len() >= 3 * 31);
    }

    #[test]
    fn neighbours_in_the_order_are_on_different_stores() {
        let (layout, keys) = (layout(30), (0..3000).map(session).collect::<Vec<_>>());
        let order = layout.spread(&keys, |key| (KeyKind::RawDefault, key));
        assert_eq!(order.iter().collect::<BTreeSet<_>>().len(), keys.len());
        for running in order.windows(30) {
            let stores = running.iter().map(|key| layout.store_of(KeyKind::RawDefault, key));
            assert_eq!(stores.collect::<BTreeSet<_>>().len(), 30);
        }
    }

    #[test]
    fn writes_are_spread_only_if_the_stores_hold_different_ranges() {
        let keys: Vec<_> = (0..400).map(session).collect();
        let order = |stores| layout(stores).write_order(&keys, |key| (KeyKind::RawDefault, key));
        assert!(order(3).is_sorted());
        assert_eq!(order(4)[..4], [0, 100, 200, 300].map(|at| &keys[at]));
    }

    #[test]
    fn on_one_store_they_are_far_apart() {
        let keys: Vec<_> = (0..7).map(session).collect();
        let order = layout(1).spread(&keys, |key| (KeyKind::RawDefault, key));
        assert_eq!(order, [0, 2, 4, 6, 1, 3, 5].map(|at| &keys[at]));
    }
}
