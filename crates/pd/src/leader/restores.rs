//! When keys were last restored from another cluster's backup.
//!
//! A consumer of that cluster's feed may hold changes that the backup lacks. Its position is a timestamp, which this
//! cluster would accept as its own, so `cursors` refuses the positions from before such a restore.

use std::cmp::Reverse;

use cribwork_types::{KeyRange, SpanSet, Timestamp};

/// Maximum number of marks.
const MARKS_MAX: usize = 2048;
/// Maximum bytes of all their bounds.
const MARK_BYTES_MAX: usize = 128 << 10;

/// The newest restore of some user keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RestoreMark {
    pub(super) span: KeyRange,
    pub(super) ts: Timestamp,
}

/// Disjoint marks in key order. A key's timestamp never decreases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Restores(pub(super) Vec<RestoreMark>);

impl Restores {
    /// The newest restore of any key in `spans`, if it is after `ts`.
    pub(super) fn after(&self, ts: Timestamp, spans: &SpanSet) -> Option<Timestamp> {
        let later = self.0.iter().filter(|mark| mark.ts > ts && spans.overlaps(&mark.span));
        later.map(|mark| mark.ts).max()
    }

    /// These marks, and a restore of `spans` at `ts`.
    pub(super) fn with(&self, spans: &SpanSet, ts: Timestamp) -> Self {
        // A concurrent call may have stored a later timestamp.
        let ts = self.after(ts, spans).unwrap_or(ts);
        let mut marks = Vec::new();
        let mut add = |spans: &SpanSet, ts| {
            marks.extend(spans.spans().iter().map(|span| RestoreMark { span: span.clone(), ts }));
        };
        for old in &self.0 {
            add(&SpanSet::from_iter([old.span.clone()]).without(spans), old.ts);
        }
        add(spans, ts);
        marks.sort_by(|a, b| a.span.start.cmp(&b.span.start));
        let mut restores = Self(marks);
        while restores.0.len() > MARKS_MAX || restores.bytes() > MARK_BYTES_MAX {
            restores.join_closest();
        }
        restores
    }

    fn bytes(&self) -> usize {
        self.0.iter().map(|mark| mark.span.start.len() + mark.span.end.len()).sum()
    }

    /// Joins the eighth of all neighbours that share the longest prefixes. That forgets no restore, and the many marks of
    /// one tenant are joined within its own prefix.
    fn join_closest(&mut self) {
        let marks = std::mem::take(&mut self.0);
        let shared = |right: usize| {
            let (start, end) = (&marks[right - 1].span.start, &marks[right].span.end);
            start.iter().zip(end.iter()).take_while(|(a, b)| a == b).count()
        };
        let mut joined: Vec<usize> = (1..marks.len()).collect();
        joined.sort_by_cached_key(|right| Reverse(shared(*right)));
        joined.truncate(marks.len().div_ceil(8));
        joined.sort_unstable();
        for (place, mark) in marks.into_iter().enumerate() {
            match self.0.last_mut().filter(|_| joined.binary_search(&place).is_ok()) {
                Some(left) => (left.span.end, left.ts) = (mark.span.end, left.ts.max(mark.ts)),
                None => self.0.push(mark),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(start: &str, end: &str) -> SpanSet {
        SpanSet::from_iter([KeyRange::new(start.to_owned(), end.to_owned())])
    }

    fn newest(restores: &Restores, start: &str, end: &str) -> u64 {
        restores.after(Timestamp::ZERO, &span(start, end)).unwrap_or_default().get()
    }

    #[test]
    fn each_key_has_the_time_of_its_newest_restore() {
        let first = Restores::default().with(&span("b", ""), Timestamp(5));
        let both = first.with(&span("d", "e"), Timestamp(7));
        let times = [("a", "b"), ("a", "d"), ("d", "d0"), ("e", ""), ("", "")];
        assert_eq!(times.map(|(start, end)| newest(&both, start, end)), [0, 5, 7, 5, 7]);
        assert_eq!(both.after(Timestamp(7), &span("", "")), None);
        assert_eq!(both.with(&span("d", "e"), Timestamp(6)), both, "a mark went back");
        assert_eq!(both.with(&span("", ""), Timestamp(8)).0.len(), 1);
    }

    #[test]
    fn many_restores_of_one_tenant_are_bounded_and_leave_other_keys_alone() {
        for padding in [0, 4000] {
            let mut restores = Restores::default().with(&span("", ""), Timestamp(1));
            let key = |n: u64, last| format!("tenant/{n:05}{}{last}", "x".repeat(padding));
            let per_call = if padding == 0 { 500 } else { 4 };
            for call in 0..20 {
                let numbers = call * per_call..(call + 1) * per_call;
                let spans = numbers.map(|n| KeyRange::new(key(n, 'a'), key(n, 'b'))).collect();
                restores = restores.with(&spans, Timestamp(2 + call));
                assert!(restores.0.len() <= MARKS_MAX && restores.bytes() <= MARK_BYTES_MAX);
            }
            for n in 0..20 * per_call {
                assert!(newest(&restores, &key(n, 'a'), &key(n, 'b')) >= 2 + n / per_call);
            }
            assert_eq!(
                (newest(&restores, "", "tenant/"), newest(&restores, "tenant0", "")),
                (1, 1)
            );
        }
    }
}
