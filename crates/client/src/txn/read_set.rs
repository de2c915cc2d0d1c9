//! The read set of a serializable transaction: the spans that its commit must refresh.

use bytes::Bytes;
use cribwork_types::KeyRange;

use crate::routing::pages::successor;

/// Most spans that are refreshed. Beyond this, neighbouring spans are merged with the gaps between them, which can
/// cause false conflicts.
const SPANS_MAX: usize = 1024;

/// Spans of user keys, all read at the same timestamp.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadSet {
    spans: Vec<KeyRange>,
}

impl ReadSet {
    pub(super) fn add(&mut self, span: KeyRange) {
        if span.is_empty() {
            return;
        }
        self.spans.push(span);
        if self.spans.len() > 2 * SPANS_MAX {
            self.spans = covering(std::mem::take(&mut self.spans));
        }
    }

    /// Returns the spans without the single keys that are `guarded` by a lock: sorted, disjoint, and at most
    /// [`SPANS_MAX`].
    pub(super) fn into_unguarded(self, guarded: impl Fn(&[u8]) -> bool) -> Vec<KeyRange> {
        let needs_refresh = |span: &KeyRange| !single_key(span).is_some_and(&guarded);
        covering(self.spans.into_iter().filter(needs_refresh).collect())
    }
}

/// Returns the span that contains only `key`.
pub(crate) fn point(key: Bytes) -> KeyRange {
    let end = successor(&key);
    KeyRange { start: key, end }
}

/// Returns the key of a span that contains exactly one.
fn single_key(span: &KeyRange) -> Option<&[u8]> {
    let key = span.end.strip_suffix(&[0])?;
    (span.start == key).then_some(key)
}

/// Returns the keys of `spans`, none of which is empty, as sorted and disjoint spans.
pub(crate) fn joined(mut spans: Vec<KeyRange>) -> Vec<KeyRange> {
    spans.sort_unstable_by(|a, b| a.start.cmp(&b.start));
    let mut joined: Vec<KeyRange> = Vec::with_capacity(spans.len());
    for span in spans {
        match joined.last_mut() {
            Some(last) if last.end.is_empty() => {}
            Some(last) if span.start <= last.end => {
                if span.end.is_empty() || span.end > last.end {
                    last.end = span.end;
                }
            }
            _ => joined.push(span),
        }
    }
    joined
}

/// Returns at most [`SPANS_MAX`] spans that cover `spans`.
fn covering(spans: Vec<KeyRange>) -> Vec<KeyRange> {
    let mut joined = joined(spans);
    while joined.len() > SPANS_MAX {
        let pair = |pair: &[KeyRange]| {
            let (first, last) = (pair.first()?, pair.last()?);
            Some(KeyRange { start: first.start.clone(), end: last.end.clone() })
        };
        joined = joined.chunks(2).filter_map(pair).collect();
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locked_keys_need_no_refresh() {
        let mut reads = ReadSet::default();
        for key in ["d", "a", "b", "b"] {
            reads.add(point(key.into()));
        }
        reads.add(KeyRange::new("c", "f"));
        let left = reads.clone().into_unguarded(|key| key == b"a" || key == b"c");
        assert_eq!(left, [point("b".into()), KeyRange::new("c", "f")]);
        reads.add(KeyRange::new("aa", ""));
        assert_eq!(reads.into_unguarded(|_| false), [point("a".into()), KeyRange::new("aa", "")]);
    }

    #[test]
    fn many_spans_become_few_that_hold_them_all() {
        let mut reads = ReadSet::default();
        let key = |number: usize| format!("{number:06}");
        for number in 0..5 * SPANS_MAX {
            reads.add(point(key(2 * number).into()));
            assert!(reads.spans.len() <= 2 * SPANS_MAX);
        }
        let spans = reads.into_unguarded(|_| false);
        assert!(spans.len() <= SPANS_MAX && spans.len() > SPANS_MAX / 4, "{}", spans.len());
        let holds = |number| spans.iter().any(|span| span.contains(key(number).as_bytes()));
        assert!((0..5 * SPANS_MAX).all(|number| holds(2 * number)));
        assert!(!holds(10 * SPANS_MAX));
    }
}
