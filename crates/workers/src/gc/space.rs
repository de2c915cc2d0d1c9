//! Chooses which spans of keys to check for reclaimable space, and when.
//!
//! The keys are divided into *parts* at the bounds of the local replicas. A part between two replicas belongs to
//! neither, and holds whatever replicas that moved away left in the table files.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::{Cf, KeyRange};

/// A part is checked this long after the last deletion in it.
const QUIET: Duration = Duration::from_secs(10);
/// If deletions go on, it is checked this long after the first one.
const WAIT_MAX: Duration = Duration::from_secs(300);
/// Both times are divided by this while the disk is full, because writes are waiting for the space.
const URGENT_DIVISOR: u32 = 10;
/// A part below this size can be a quarter garbage and still miss the 1 MiB that a compaction needs, so it is
/// checked together with its small neighbours.
const SMALL_BYTES: u64 = 4 << 20;
/// A group takes no further part once it has this size, or this many parts.
const GROUP_BYTES_MAX: u64 = 32 << 20;
const GROUP_PARTS_MAX: usize = 1024;

/// Parts with deletions that have not been checked: at most one entry for each family and part.
#[derive(Default)]
pub(super) struct Unchecked {
    /// By family and start.
    parts: BTreeMap<(Cf, Bytes), Part>,
    /// Whether the last group was chosen for having the latest deletion.
    took_latest: bool,
    /// Whether the disk is full.
    pub(super) is_urgent: bool,
}

/// Adjacent parts of one family that are checked together.
pub(super) struct Group {
    pub(super) cf: Cf,
    /// Covers all parts.
    pub(super) span: KeyRange,
    pub(super) parts: Vec<KeyRange>,
}

struct Part {
    end: Bytes,
    /// Times of the first and the last deletion, by the runtime clock.
    first: Duration,
    last: Duration,
}

impl Part {
    fn is_due(&self, now: Duration, is_urgent: bool) -> bool {
        let divisor = if is_urgent { URGENT_DIVISOR } else { 1 };
        now >= self.last + QUIET / divisor || now >= self.first + WAIT_MAX / divisor
    }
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

    /// Removes and returns the next parts to check, if any is due. `size` gives the bytes that a span takes.
    ///
    /// Calls alternate between the part with the latest deletion and the one with the earliest. So a backlog,
    /// such as the one after a restart, and new deletions do not hold each other up.
    pub(super) fn take_due(
        &mut self,
        now: Duration,
        size: impl Fn(Cf, &KeyRange) -> u64,
    ) -> Option<Group> {
        let due = self.parts.iter().filter(|(_, part)| part.is_due(now, self.is_urgent));
        let ((cf, start), part) = match self.took_latest {
            true => due.min_by_key(|(_, part)| part.last),
            false => due.min_by_key(|(_, part)| Reverse(part.last)),
        }?;
        let (cf, span) = (*cf, KeyRange { start: start.clone(), end: part.end.clone() });
        self.took_latest = !self.took_latest;
        self.parts.remove(&(cf, span.start.clone()));
        let mut bytes = size(cf, &span);
        let is_small = bytes < SMALL_BYTES;
        let mut group = Group { cf, span: span.clone(), parts: vec![span] };
        for side in [Self::part_before, Self::part_after] {
            while is_small
                && bytes < GROUP_BYTES_MAX
                && group.parts.len() < GROUP_PARTS_MAX
                && let Some((start, part)) = side(self, &group)
                && part.is_due(now, self.is_urgent)
            {
                let span = KeyRange { start: start.clone(), end: part.end.clone() };
                let more = size(cf, &span);
                if more >= SMALL_BYTES {
                    break;
                }
                bytes += more;
                self.parts.remove(&(cf, span.start.clone()));
                match span.start < group.span.start {
                    true => group.span.start = span.start.clone(),
                    false => group.span.end = span.end.clone(),
                }
                group.parts.push(span);
            }
        }
        Some(group)
    }

    /// The part that ends where `group` starts, and its start.
    fn part_before(&self, group: &Group) -> Option<(&Bytes, &Part)> {
        let below = (group.cf, Bytes::new())..(group.cf, group.span.start.clone());
        let ((_, start), part) = self.parts.range(below).next_back()?;
        (part.end == group.span.start).then_some((start, part))
    }

    /// The part that starts where `group` ends, and its start.
    fn part_after(&self, group: &Group) -> Option<(&Bytes, &Part)> {
        let ((_, start), part) = self.parts.get_key_value(&(group.cf, group.span.end.clone()))?;
        (!start.is_empty()).then_some((start, part))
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

    /// Takes all that is due, with every part too large for a group.
    fn all_due(unchecked: &mut Unchecked, now: Duration) -> Vec<(Cf, KeyRange)> {
        let groups = std::iter::from_fn(|| unchecked.take_due(now, |_, _| SMALL_BYTES));
        groups.map(|group| (group.cf, group.span)).collect()
    }

    fn numbered(start: u8, end: u8) -> KeyRange {
        KeyRange::new(vec![start], vec![end])
    }

    #[test]
    fn new_deletions_and_a_backlog_take_turns() {
        let starts = part_starts((0..100).map(|start| numbered(start, start + 1)));
        let mut unchecked = Unchecked::default();
        unchecked.note(Cf::Raw, &[numbered(0, 100)], &starts, at(0));
        unchecked.note(Cf::Raw, &[numbered(90, 92)], &starts, at(20));
        let order: Vec<u8> =
            all_due(&mut unchecked, at(30)).iter().map(|(_, span)| span.start[0]).collect();
        assert_eq!((&order[..5], order.len()), (&[90, 0, 91, 1, 2][..], 100));
    }

    #[test]
    fn small_adjacent_parts_are_checked_together() {
        let starts = part_starts((0..100).map(|start| numbered(start, start + 1)));
        let mut unchecked = Unchecked::default();
        unchecked.note(Cf::Raw, &[numbered(0, 60), numbered(61, 70)], &starts, at(0));
        unchecked.note(Cf::Raw, &[numbered(5, 6)], &starts, at(1));
        unchecked.note(Cf::Raw, &[numbered(69, 70)], &starts, at(15));
        let size = |_, span: &KeyRange| if span.start[0] == 50 { SMALL_BYTES } else { 1 << 20 };
        let groups = std::iter::from_fn(|| unchecked.take_due(at(20), size));
        let spans: Vec<KeyRange> = groups.map(|group| group.span).collect();
        let expected = [(0, 32), (32, 50), (50, 51), (51, 60), (61, 69)];
        assert_eq!(spans, expected.map(|(start, end)| numbered(start, end)));
    }

    #[test]
    fn deletions_mark_replicas_and_the_gaps_between_them() {
        let starts = part_starts([span("b", "d"), span("m", "p"), span("d", "f")].into_iter());
        let mut unchecked = Unchecked::default();
        let deleted = [span("x", "y"), span("c", "d"), span("g", "n"), span("h", "i")];
        unchecked.note(Cf::Raw, &deleted, &starts, at(0));
        assert_eq!(all_due(&mut unchecked, at(9)), []);
        let parts = [span("b", "d"), span("f", "m"), span("m", "p"), span("p", "")];
        assert_eq!(all_due(&mut unchecked, at(10)), parts.map(|part| (Cf::Raw, part)));
        assert_eq!(all_due(&mut unchecked, at(999)), []);
    }

    #[test]
    fn a_full_disk_shortens_the_wait() {
        let mut unchecked = Unchecked::default();
        let starts = part_starts([span("a", "z")].into_iter());
        unchecked.note(Cf::Raw, &[span("b", "c")], &starts, at(0));
        assert_eq!(all_due(&mut unchecked, at(1)), []);
        unchecked.is_urgent = true;
        assert_eq!(all_due(&mut unchecked, at(1)), [(Cf::Raw, span("a", "z"))]);
    }

    #[test]
    fn neither_steady_deletions_nor_a_split_hide_a_part() {
        let mut unchecked = Unchecked::default();
        let whole = part_starts([span("a", "z")].into_iter());
        unchecked.note(Cf::Raw, &[span("x", "y")], &whole, at(0));
        let split = part_starts([span("a", "m"), span("m", "z")].into_iter());
        for second in (5..300).step_by(5) {
            unchecked.note(Cf::Raw, &[span("b", "c")], &split, at(second));
            assert_eq!(all_due(&mut unchecked, at(second)), []);
        }
        assert_eq!(all_due(&mut unchecked, WAIT_MAX), [(Cf::Raw, span("a", "z"))]);
    }
}
