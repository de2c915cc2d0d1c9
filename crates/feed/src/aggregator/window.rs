//! Sorts changes that arrive in any order, in bounded memory.
//!
//! A full window moves its changes to a run in scratch space. If that space runs out, the window keeps the earliest
//! changes and leaves out the others, which a later pass reads again.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use cribwork_proto::cribwork::feed as wire;
use cribwork_types::feed::Position;
use cribwork_types::{Timestamp, mutant};

use super::runs::{Merge, Order, Runs};
use crate::parts::CHANGE_OVERHEAD;

/// The earliest changes after a position.
pub(super) struct Window {
    after: Position,
    to: Timestamp,
    bytes_max: usize,
    runs_max: usize,
    /// The values; `None` for a deletion.
    changes: BTreeMap<Order, Option<Bytes>>,
    bytes: usize,
    runs: Option<Runs>,
    /// The earliest change that was left out. All later ones count as left out too.
    cut: Option<Order>,
}

fn bytes_of(order: &Order, value: &Option<Bytes>) -> usize {
    CHANGE_OVERHEAD + order.2.len() + value.as_ref().map_or(0, |it| it.len() - DEADLINE_BYTES)
}

/// A value is sorted with its deadline at its end.
const DEADLINE_BYTES: usize = size_of::<u64>();

fn with_deadline(value: &[u8], deadline_ms: u64) -> Bytes {
    [value, &deadline_ms.to_be_bytes()].concat().into()
}

fn without_deadline(mut sorted: Bytes) -> (Bytes, u64) {
    let deadline_ms = sorted.last_chunk().copied().map_or(0, u64::from_be_bytes);
    sorted.truncate(sorted.len().saturating_sub(DEADLINE_BYTES));
    (sorted, deadline_ms)
}

fn is_before(order: &Order, cut: &Option<Order>) -> bool {
    cut.as_ref().is_none_or(|cut| order < cut)
}

impl Window {
    /// A window for the changes after `after`, up to `to`. It always has room for one.
    pub(super) fn new(after: Position, to: Timestamp, bytes_max: usize, runs_max: usize) -> Self {
        let changes = BTreeMap::new();
        Self { after, to, bytes_max, runs_max, changes, bytes: 0, runs: None, cut: None }
    }

    /// The highest commit timestamp that may still be wanted.
    pub(super) fn wants_to(&self) -> Timestamp {
        self.cut.as_ref().map_or(self.to, |cut| Timestamp(cut.0))
    }

    /// True if [`Self::make_room`] is due.
    pub(super) fn is_full(&self) -> bool {
        self.bytes > self.bytes_max
    }

    /// True if reading the changes back may block.
    pub(super) fn has_spilled(&self) -> bool {
        self.runs.is_some()
    }

    /// Adds a change. Adding it again has no effect on the result.
    pub(super) fn add(&mut self, change: wire::Change) {
        let wire::Change { key, value, deleted, start_ts, commit_ts, deadline_ms, .. } = change;
        let position = Position::after(Timestamp(commit_ts), Timestamp(start_ts), key.clone());
        // Copied, because a slice would keep its whole response in memory.
        let order = (commit_ts, start_ts, Bytes::copy_from_slice(&key));
        if position > self.after
            && is_before(&order, &self.cut)
            && !self.changes.contains_key(&order)
        {
            let value = (!deleted).then(|| with_deadline(&value, deadline_ms));
            self.bytes += bytes_of(&order, &value);
            self.changes.insert(order, value);
        }
    }

    /// Frees memory, and may block. Unless `may_grow`, it takes no new scratch space, or first halves what it has.
    pub(super) fn make_room(
        &mut self,
        may_grow: bool,
        create: impl FnOnce() -> io::Result<Runs>,
    ) -> io::Result<()> {
        let runs = match self.runs.take() {
            Some(runs) if may_grow && runs.count() < self.runs_max => Some(runs),
            Some(runs) => Some(self.earlier_half(runs, create()?)?),
            None if may_grow => create()
                .inspect_err(|error| tracing::warn!(%error, "cannot sort a feed on disk"))
                .ok(),
            None => None,
        };
        let Some(mut runs) = runs else {
            self.trim();
            return Ok(());
        };
        let changes = std::mem::take(&mut self.changes).into_iter();
        changes.take_while(|it| is_before(&it.0, &self.cut)).try_for_each(|it| runs.push(it))?;
        runs.end_run()?;
        (self.bytes, self.runs) = (0, Some(runs));
        Ok(())
    }

    /// Moves the earlier half of `runs` to one run of `kept`, and leaves out the rest.
    fn earlier_half(&mut self, runs: Runs, mut kept: Runs) -> io::Result<Runs> {
        let (half, mut merge) = (runs.bytes() / 2, Merge::new(Some(runs), BTreeMap::new())?);
        while let Some(entry) = merge.pop()?.filter(|it| is_before(&it.0, &self.cut)) {
            if kept.bytes() >= half {
                if !mutant!("feed-passes-unsorted") {
                    self.cut = Some(entry.0);
                }
                break;
            }
            kept.push(entry)?;
        }
        kept.end_run()?;
        Ok(kept)
    }

    /// Leaves out the latest changes, until a quarter of the memory is free.
    fn trim(&mut self) {
        while self.bytes > self.bytes_max / 4 * 3
            && self.changes.len() > 1
            && let Some((order, value)) = self.changes.pop_last()
        {
            self.bytes -= bytes_of(&order, &value);
            self.cut = Some(order);
        }
    }

    pub(super) fn finish(self) -> io::Result<Sorted> {
        let Self { after, to, cut, .. } = self;
        Ok(Sorted { merge: Merge::new(self.runs, self.changes)?, reached: after, to, cut })
    }
}

/// The changes of a finished window, in order.
pub(super) struct Sorted {
    merge: Merge,
    reached: Position,
    to: Timestamp,
    cut: Option<Order>,
}

/// Consecutive changes, and the position that they reach.
pub(super) struct Batch {
    pub(super) changes: Vec<wire::Change>,
    pub(super) reached: Position,
    /// True if no batch follows.
    pub(super) is_last: bool,
}

impl Sorted {
    /// The next changes. They end at a whole timestamp once they have `bytes`, and anywhere at twice as many.
    ///
    /// The last batch ends at a whole timestamp, unless the changes of the first timestamp alone did not fit.
    pub(super) fn next(&mut self, bytes: usize) -> io::Result<Batch> {
        let (mut changes, mut taken, mut is_last) = (Vec::new(), 0, true);
        if self.cut.is_none() {
            self.reached = Position::at(self.to);
        }
        while let Some((order, value)) = self.merge.pop()?.filter(|it| is_before(&it.0, &self.cut))
        {
            taken += bytes_of(&order, &value);
            let (commit_ts, start_ts, key) = order;
            let next = self.merge.peek().into_iter().chain(&self.cut).min();
            self.reached = match next {
                None => Position::at(self.to),
                Some(next) if next.0 > commit_ts => Position::at(Timestamp(next.0).prev()),
                Some(_) => Position::after(Timestamp(commit_ts), Timestamp(start_ts), key.clone()),
            };
            let last = next.is_none_or(|next| (next.0, next.1) != (commit_ts, start_ts));
            let deleted = value.is_none();
            let (value, deadline_ms) = value.map(without_deadline).unwrap_or_default();
            changes.push(wire::Change {
                key,
                value,
                deleted,
                start_ts,
                commit_ts,
                last,
                deadline_ms,
            });
            let is_whole = self.reached.within.is_none();
            let is_at_cut = next.zip(self.cut.as_ref());
            if next.is_none() || is_at_cut.is_some_and(|(a, b)| a == b || (is_whole && a.0 == b.0))
            {
                break;
            }
            if taken >= if is_whole { bytes } else { 2 * bytes } {
                is_last = false;
                break;
            }
        }
        Ok(Batch { changes, reached: self.reached.clone(), is_last })
    }
}

#[cfg(test)]
mod tests {
    use cribwork_types::SplitMix64;
    use prometheus_client::metrics::gauge::Gauge;

    use super::*;

    fn changes() -> Vec<wire::Change> {
        let mut changes = Vec::new();
        for (commit_ts, start_ts, keys) in [(5, 1, 1), (7, 2, 9), (7, 3, 2), (8, 4, 3), (20, 6, 1)]
        {
            changes.extend((1..=keys).map(|key: u8| {
                wire::Change {
                    key: vec![key].into(),
                    deleted: key == 2,
                    last: key == keys,
                    deadline_ms: if key == 3 { 77 } else { 0 },
                    // One value is larger than a read buffer.
                    value: vec![
                        key;
                        [0, 0, 0, 1, 300_000].get(usize::from(key)).map_or(7, |it| *it)
                    ]
                    .into(),
                    start_ts,
                    commit_ts,
                }
            }));
        }
        changes
    }

    /// Sorts [`changes`], each of which arrives twice. Returns the number of passes.
    fn passes(room: usize, runs_max: usize, may_grow: impl Fn(u64) -> bool) -> usize {
        let (expected, mut random, spilled) =
            (changes(), SplitMix64::new(room as u64), Gauge::default());
        let (mut position, mut sent, mut passes) = (Position::at(Timestamp(4)), Vec::new(), 0);
        while position != Position::at(Timestamp(30)) {
            let mut arrivals = [expected.clone(), expected.clone()].concat();
            arrivals.sort_by_cached_key(|_| random.next_u64());
            let bytes = room * (CHANGE_OVERHEAD + 8);
            let mut window = Window::new(position.clone(), Timestamp(30), bytes, runs_max);
            for change in arrivals {
                if change.commit_ts <= window.wants_to().get() {
                    window.add(change);
                }
                if window.is_full() {
                    let create = || Ok(Runs::new(Box::new(Vec::new()), spilled.clone()));
                    window.make_room(may_grow(random.next_u64()), create).unwrap();
                }
                assert!(window.bytes <= bytes || window.changes.len() == 1);
                assert!(window.runs.as_ref().is_none_or(|runs| runs.count() <= runs_max));
            }
            let (mut sorted, mut is_last) = (window.finish().unwrap(), false);
            while !is_last {
                let batch = sorted.next(2 * CHANGE_OVERHEAD).unwrap();
                assert!(batch.reached > position && batch.changes.len() <= 4);
                (position, is_last) = (batch.reached, batch.is_last);
                sent.extend(batch.changes);
                let is_due = |it: &&wire::Change| {
                    Position::after(Timestamp(it.commit_ts), Timestamp(it.start_ts), it.key.clone())
                        <= position
                };
                assert!(
                    sent.iter().eq(expected.iter().filter(is_due)),
                    "a feed passed a change that it had left out"
                );
            }
            passes += 1;
        }
        assert_eq!(spilled.get(), 0);
        passes
    }

    #[test]
    fn a_backlog_of_any_size_takes_one_pass() {
        (0..20).for_each(|room| assert_eq!(passes(room, 100, |_| true), 1, "room for {room}"));
    }

    #[test]
    fn passes_with_little_space_yield_each_change_once_and_in_order() {
        for room in 0..20 {
            let counts = [
                passes(room, 2, |_| true),
                passes(room, 100, |random| random % 3 > 0),
                passes(room, 100, |_| false),
            ];
            assert!(room > 1 || counts.iter().all(|count| *count > 1), "{counts:?}");
        }
    }
}
