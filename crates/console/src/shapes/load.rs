//! Joins the busiest senders, ranges and keys of the nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cribwork_auth::Space;
use cribwork_proto::cribwork::inspect::{HotKey, LoadResponse};
use cribwork_types::tuple_text;
use serde::Serialize;

use super::escape::{escaped, hex};
use super::keys::plain;

/// This many bytes count as one more request, as in the load of a range.
const REQUEST_BYTES: u64 = 4096;

/// What `cribwork top` and the console show. Each list has the busiest first.
#[doc(hidden)]
#[derive(Debug, Serialize)]
pub struct Busiest<I> {
    pub senders: Vec<SenderRow>,
    pub ranges: Vec<BusyRangeRow<I>>,
    pub keys: Vec<HotKeyRow<I>>,
}

/// A user or a client. All figures but `waiting` are per second.
#[doc(hidden)]
#[derive(Debug, Default, Serialize)]
pub struct SenderRow {
    pub name: String,
    pub requests: u64,
    pub bytes: u64,
    pub refused: u64,
    pub waiting: u64,
}

#[doc(hidden)]
#[derive(Debug, Serialize)]
pub struct BusyRangeRow<I> {
    pub range: I,
    pub store: I,
    pub load: u64,
}

#[doc(hidden)]
#[derive(Debug, Serialize)]
pub struct HotKeyRow<I> {
    /// Escaped, or a hash if the key is hidden.
    pub key: String,
    /// Null if the key is hidden.
    pub key_hex: Option<String>,
    /// Only for a tuple that is not hidden.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_tuple: Option<String>,
    pub space: &'static str,
    pub range: I,
    pub load: u64,
}

impl<I: From<u64>> Busiest<I> {
    /// Keeps `limit` rows of each list. Hides the keys that a node has hidden, and those that `may_read` rejects.
    pub fn new(
        nodes: &[&LoadResponse],
        limit: usize,
        may_read: impl Fn(Space, &[u8]) -> bool,
    ) -> Self {
        let (mut ranges, mut keys) = (Vec::new(), Vec::new());
        for node in nodes {
            for it in &node.ranges {
                let (range, store) = (I::from(it.range), I::from(node.store));
                ranges.push(BusyRangeRow { range, store, load: it.load });
                keys.extend(it.keys.iter().map(|key| key_row(key, I::from(it.range), &may_read)));
            }
        }
        Self {
            senders: highest(senders(nodes), limit, |it| it.requests + it.bytes / REQUEST_BYTES),
            ranges: highest(ranges, limit, |it| it.load),
            keys: highest(keys, limit, |it| it.load),
        }
    }
}

fn highest<T>(mut rows: Vec<T>, limit: usize, load: impl Fn(&T) -> u64) -> Vec<T> {
    rows.sort_by_key(|row| Reverse(load(row)));
    rows.truncate(limit);
    rows
}

/// Adds up each sender's figures over the nodes.
fn senders(nodes: &[&LoadResponse]) -> Vec<SenderRow> {
    let mut sums = BTreeMap::<&str, SenderRow>::new();
    for it in nodes.iter().flat_map(|node| &node.senders) {
        let sum = sums.entry(it.name.as_str()).or_default();
        sum.name = escaped(&it.name).into_owned();
        sum.requests += it.requests;
        sum.bytes += it.bytes;
        sum.refused += it.refused;
        sum.waiting += it.waiting;
    }
    sums.into_values().collect()
}

fn key_row<I>(it: &HotKey, range: I, may_read: &impl Fn(Space, &[u8]) -> bool) -> HotKeyRow<I> {
    let (space, name) = match it.raw {
        true => (Space::Raw, "raw"),
        // The hash of an etcd key starts with `NAMESPACE/`.
        false if it.hash.contains('/') => (Space::Etcd, "etcd"),
        false => (Space::Txn, "txn"),
    };
    let is_shown = !it.key.is_empty() && may_read(space, &it.key[..]);
    let text = if is_shown { plain(&it.key) } else { it.hash.clone() };
    let (key, key_hex) = (escaped(&text).into_owned(), is_shown.then(|| hex(&it.key)));
    let key_tuple = tuple_text::format(&it.key).filter(|_| is_shown);
    HotKeyRow { key, key_hex, key_tuple, space: name, range, load: it.load }
}

#[cfg(test)]
mod tests {
    use cribwork_proto::cribwork::inspect::{BusyRange, SenderLoad};

    use super::*;

    #[test]
    fn senders_are_summed_and_keys_stay_within_the_rights() {
        let node = |store: u64, other: &str, key: &'static str| {
            let sender = |name: &str, requests| SenderLoad {
                name: name.to_owned(),
                requests,
                ..SenderLoad::default()
            };
            let key = HotKey { key: key.into(), hash: "<hash>".to_owned(), raw: true, load: store };
            let ranges = vec![BusyRange { range: store, load: store, keys: vec![key] }];
            let senders = vec![sender(other, 5), sender("all\x1b", 2)];
            LoadResponse { store, time_ms: 0, senders, ranges }
        };
        let (first, second, third) =
            (node(1, "a", ""), node(2, "b", "yours"), node(3, "c", "mine\n"));
        let all = Busiest::<u64>::new(&[&first, &second, &third], 3, |_, key| key != b"yours");
        assert_eq!((all.senders.len(), all.ranges[0].store), (3, 3));
        assert_eq!((all.senders[0].name.as_str(), all.senders[0].requests), (r"all\x1b", 6));
        let keys: Vec<_> = all.keys.iter().map(|it| (&*it.key, it.key_hex.is_some())).collect();
        assert_eq!(keys, [(r"mine\n", true), ("<hash>", false), ("<hash>", false)]);
    }

    #[test]
    fn an_etcd_key_is_checked_in_its_own_space() {
        let key = HotKey { key: "a/k".into(), hash: "a/<hash>".to_owned(), raw: false, load: 1 };
        for (granted, shown) in [(Space::Etcd, "a/k"), (Space::Txn, "a/<hash>")] {
            let row = key_row(&key, 1_u64, &|space: Space, _: &[u8]| space == granted);
            assert_eq!((row.key.as_str(), row.space), (shown, "etcd"));
        }
    }

    #[test]
    fn a_tuple_is_added_unless_the_key_is_hidden() {
        let key = HotKey { key: "\x02a\0".into(), hash: "<hash>".to_owned(), raw: false, load: 1 };
        let shown = key_row(&key, 1_u64, &|_: Space, _: &[u8]| true);
        assert_eq!((&*shown.key, shown.key_tuple.as_deref()), (r"\x02a\x00", Some(r#"("a",)"#)));
        assert_eq!(key_row(&key, 1_u64, &|_: Space, _: &[u8]| false).key_tuple, None);
    }
}
