//! [`SpanMarks`]: when something last happened to each key, in bounded space.
//!
//! Replicas compute these while they apply their logs, so no result may differ between releases.

use std::cmp::Reverse;

use cribwork_types::{KeyRange, SpanSet, Timestamp};

/// The newest event of some keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpanMark {
    /// The keys.
    pub span: KeyRange,
    /// The time of the event.
    pub ts: Timestamp,
}

/// Disjoint marks in key order: at most `COUNT_MAX`, whose bounds have at most `BYTES_MAX` bytes. A key's timestamp
/// never decreases, and rises without an event only if a limit is exceeded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpanMarks<const COUNT_MAX: usize, const BYTES_MAX: usize>(pub Vec<SpanMark>);

impl<const COUNT_MAX: usize, const BYTES_MAX: usize> SpanMarks<COUNT_MAX, BYTES_MAX> {
    /// The newest event of any key in `spans`.
    pub fn newest(&self, spans: &SpanSet) -> Option<&SpanMark> {
        self.0.iter().filter(|mark| spans.overlaps(&mark.span)).max_by_key(|mark| mark.ts)
    }

    /// These marks, and an event of `spans` at `ts`.
    #[must_use]
    pub fn with(&self, spans: &SpanSet, ts: Timestamp) -> Self {
        let later = self.0.iter().filter(|mark| mark.ts >= ts).map(|mark| mark.span.clone());
        let spans = spans.without(&later.collect());
        let mut marks = Vec::new();
        let mut add = |spans: &SpanSet, ts| {
            marks.extend(spans.spans().iter().map(|span| SpanMark { span: span.clone(), ts }));
        };
        for old in &self.0 {
            add(&SpanSet::from_iter([old.span.clone()]).without(&spans), old.ts);
        }
        add(&spans, ts);
        marks.sort_by(|a, b| a.span.start.cmp(&b.span.start));
        let mut marks = Self(marks);
        while marks.0.len() > 1 && marks.exceeds_share(1) {
            marks.join_closest();
        }
        marks
    }

    /// True if they take more than one of so many equal `parts` of a limit.
    pub fn exceeds_share(&self, parts: usize) -> bool {
        let bytes: usize = self.0.iter().map(|it| it.span.start.len() + it.span.end.len()).sum();
        self.0.len() > COUNT_MAX / parts || bytes > BYTES_MAX / parts
    }

    /// Joins the eighth of all neighbours that share the longest prefixes. That forgets no event, and the many marks of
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

    type Restores = SpanMarks<2048, { 128 << 10 }>;

    fn span(start: &str, end: &str) -> SpanSet {
        SpanSet::from_iter([KeyRange::new(start.to_owned(), end.to_owned())])
    }

    fn newest(restores: &Restores, start: &str, end: &str) -> u64 {
        restores.newest(&span(start, end)).map_or(0, |mark| mark.ts.get())
    }

    #[test]
    fn each_key_has_the_time_of_its_newest_restore() {
        let first = Restores::default().with(&span("b", ""), Timestamp(5));
        let both = first.with(&span("d", "e"), Timestamp(7));
        let times = [("a", "b"), ("a", "d"), ("d", "d0"), ("e", ""), ("", "")];
        assert_eq!(times.map(|(start, end)| newest(&both, start, end)), [0, 5, 7, 5, 7]);
        assert_eq!(both.with(&span("d", "e"), Timestamp(6)), both, "a mark went back");
        let around = both.with(&span("c", "f"), Timestamp(6));
        assert_eq!(times.map(|(start, end)| newest(&around, start, end)), [0, 6, 7, 6, 7]);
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
                assert!(!restores.exceeds_share(1));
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
