//! Which parts of the key space to check for the space of deleted values, and when.
//!
//! The key space is cut into *parts* at the bounds of the local replicas. A part between two replicas belongs
//! to no replica, and holds whatever those that moved away left in the table files.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::{Cf, KeyRange};

/// A part is checked this long after the last deletion in it.
const QUIET: Duration = Duration::from_secs(10);
/// If deletions go on, it is checked this long after the first one.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// Parts with deletions that have not been checked: at most one entry for each family and part.
#[derive(Default)]
pub(super) struct Unchecked {
    /// By family and start.
    parts: BTreeMap<(Cf, Bytes), Part>,
}

struct Part {
    end: Bytes,
    /// When the first and the last deletion were noted: runtime clock.
    first: Duration,
    last: Duration,
}

/// The start of every part, in order, given the spans of the local replicas.
pub(super) fn part_starts(replicas: impl Iterator<Item = KeyRange>) -> Vec<Bytes> {
    let bounds = replicas.flat_map(|span| [span.start, span.end]);
    let mut starts: Vec<Bytes> = bounds.chain([Bytes::new()]).collect();
    starts.sort_unstable();
    starts.dedup();
    starts
}

impl Unchecked {
    /// Notes deletions in `spans` of `cf`. `starts` comes from [`part_starts`].
    pub(super) fn note(&mut self, cf: Cf, spans: &[KeyRange], starts: &[Bytes], now: Duration) {
        let mut spans: Vec<&KeyRange> = spans.iter().filter(|span| !span.is_empty()).collect();
        spans.sort_unstable_by_key(|span| &span.start);
        // Parts before this index are noted already.
        let mut next = 0;
        for span in spans {
            let first = starts.partition_point(|start| *start <= span.start).saturating_sub(1);
            next = next.max(first);
            while let Some(start) = starts.get(next)
                && (span.end.is_empty() || *start < span.end)
            {
                next += 1;
                let end = starts.get(next).cloned().unwrap_or_default();
                let new = Part { end: end.clone(), first: now, last: now };
                let part = self.parts.entry((cf, start.clone())).or_insert(new);
                part.last = now;
                // A part only grows here: after a split, earlier deletions lie on both sides.
                if !part.end.is_empty() && (end.is_empty() || end > part.end) {
                    part.end = end;
                }
            }
        }
    }

    /// Removes and returns the parts whose check is due.
    pub(super) fn take_due(&mut self, now: Duration) -> Vec<(Cf, KeyRange)> {
        let is_due = |part: &Part| now >= part.last + QUIET || now >= part.first + WAIT_MAX;
        let due = self.parts.extract_if(.., |_, part| is_due(part));
        due.map(|((cf, start), part)| (cf, KeyRange { start, end: part.end })).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange::new(start, end)
    }

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn deletions_mark_replicas_and_the_gaps_between_them() {
        let starts = part_starts([span("b", "d"), span("m", "p"), span("d", "f")].into_iter());
        let mut unchecked = Unchecked::default();
        let deleted = [span("x", "y"), span("c", "d"), span("g", "n"), span("h", "i")];
        unchecked.note(Cf::Raw, &deleted, &starts, at(0));
        assert_eq!(unchecked.take_due(at(9)), []);
        let parts = [span("b", "d"), span("f", "m"), span("m", "p"), span("p", "")];
        assert_eq!(unchecked.take_due(at(10)), parts.map(|part| (Cf::Raw, part)));
        assert_eq!(unchecked.take_due(at(999)), []);
    }

    #[test]
    fn neither_steady_deletions_nor_a_split_hide_a_part() {
        let mut unchecked = Unchecked::default();
        let whole = part_starts([span("a", "z")].into_iter());
        unchecked.note(Cf::Raw, &[span("x", "y")], &whole, at(0));
        let split = part_starts([span("a", "m"), span("m", "z")].into_iter());
        for second in (5..300).step_by(5) {
            unchecked.note(Cf::Raw, &[span("b", "c")], &split, at(second));
            assert_eq!(unchecked.take_due(at(second)), []);
        }
        assert_eq!(unchecked.take_due(WAIT_MAX), [(Cf::Raw, span("a", "z"))]);
    }
}
