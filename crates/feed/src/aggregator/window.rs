//! Sorts changes that arrive in any order, in bounded memory: a window keeps the earliest ones that fit.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_proto::cribwork::feed as wire;
use cribwork_types::Timestamp;
use cribwork_types::feed::Position;

use crate::parts::CHANGE_OVERHEAD;

/// The commit timestamp, start timestamp and key of a change.
type Order = (u64, u64, Bytes);

/// The earliest changes after a position.
pub(super) struct Window {
    after: Position,
    to: Timestamp,
    bytes_max: usize,
    /// The values; `None` for a deletion.
    changes: BTreeMap<Order, Option<Bytes>>,
    bytes: usize,
    /// The earliest change that did not fit. All later ones are left out too.
    cut: Option<Order>,
}

fn bytes_of(order: &Order, value: &Option<Bytes>) -> usize {
    CHANGE_OVERHEAD + order.2.len() + value.as_ref().map_or(0, Bytes::len)
}

impl Window {
    /// A window for the changes after `after`, up to `to`. It always has room for one.
    pub(super) fn new(after: Position, to: Timestamp, bytes_max: usize) -> Self {
        Self { after, to, bytes_max, changes: BTreeMap::new(), bytes: 0, cut: None }
    }

    /// The highest commit timestamp that may still be wanted.
    pub(super) fn wants_to(&self) -> Timestamp {
        self.cut.as_ref().map_or(self.to, |cut| Timestamp(cut.0))
    }

    /// Adds a change. Adding it again has no effect.
    pub(super) fn add(&mut self, change: wire::Change) {
        let wire::Change { key, value, deleted, start_ts, commit_ts, .. } = change;
        let position = Position::after(Timestamp(commit_ts), Timestamp(start_ts), key.clone());
        // Copied, because a slice would keep its whole response in memory.
        let order = (commit_ts, start_ts, Bytes::copy_from_slice(&key));
        if position <= self.after
            || self.cut.as_ref().is_some_and(|cut| order >= *cut)
            || self.changes.contains_key(&order)
        {
            return;
        }
        let value = (!deleted).then(|| Bytes::copy_from_slice(&value));
        self.bytes += bytes_of(&order, &value);
        self.changes.insert(order, value);
        while self.bytes > self.bytes_max
            && self.changes.len() > 1
            && let Some((order, value)) = self.changes.pop_last()
        {
            self.bytes -= bytes_of(&order, &value);
            self.cut = Some(order);
        }
    }

    /// Returns the changes in order, and the position that they reach. It is a whole timestamp, unless the changes of
    /// the first timestamp alone do not fit.
    pub(super) fn finish(mut self) -> (Vec<wire::Change>, Position) {
        let first_ts = self.changes.first_key_value().map(|(order, _)| order.0);
        let reached = match (&self.cut, self.changes.last_key_value()) {
            (Some(cut), Some((last, _))) if first_ts == Some(cut.0) => {
                Position::after(Timestamp(last.0), Timestamp(last.1), last.2.clone())
            }
            (Some(cut), _) => {
                self.changes.split_off(&(cut.0, 0, Bytes::new()));
                Position::at(Timestamp(cut.0).prev())
            }
            (None, _) => Position::at(self.to),
        };
        let mut next = self.cut.map(|cut| (cut.0, cut.1));
        let change = |((commit_ts, start_ts, key), value): (Order, Option<Bytes>)| {
            let last = next.replace((commit_ts, start_ts)) != Some((commit_ts, start_ts));
            let deleted = value.is_none();
            wire::Change {
                key,
                value: value.unwrap_or_default(),
                deleted,
                start_ts,
                commit_ts,
                last,
            }
        };
        let mut changes: Vec<_> = self.changes.into_iter().rev().map(change).collect();
        changes.reverse();
        (changes, reached)
    }
}

#[cfg(test)]
mod tests {
    use cribwork_types::SplitMix64;

    use super::*;

    /// Whatever the size of the window and the order of arrival, the passes add up to the same stream.
    #[test]
    fn passes_of_any_size_yield_each_change_once_and_in_order() {
        let mut expected = Vec::new();
        for (commit_ts, start_ts, keys) in [(5, 1, 1), (7, 2, 9), (7, 3, 2), (8, 4, 3), (20, 6, 1)]
        {
            expected.extend((1..=keys).map(|key: u8| wire::Change {
                key: vec![key].into(),
                deleted: key == 2,
                last: key == keys,
                value: Bytes::new(),
                start_ts,
                commit_ts,
            }));
        }
        let mut random = SplitMix64::new(3);
        for room in 0..20 {
            let (mut position, mut sent) = (Position::at(Timestamp(4)), Vec::new());
            while position != Position::at(Timestamp(30)) {
                let mut arrivals = [expected.clone(), expected.clone()].concat();
                arrivals.sort_by_cached_key(|_| random.next_u64());
                let mut window =
                    Window::new(position.clone(), Timestamp(30), room * (CHANGE_OVERHEAD + 1));
                for change in arrivals {
                    if change.commit_ts <= window.wants_to().get() {
                        window.add(change);
                    }
                }
                let (changes, reached) = window.finish();
                assert!(reached > position && changes.len() <= room.max(1));
                assert!(changes.iter().all(|change| change.commit_ts <= reached.ts.get()));
                position = reached;
                sent.extend(changes);
            }
            assert_eq!(sent, expected, "room for {room}");
        }
    }
}
