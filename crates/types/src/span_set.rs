//! A set of keys, as disjoint intervals.

use crate::KeyRange;

/// Non-empty intervals in key order that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpanSet(Vec<KeyRange>);

impl FromIterator<KeyRange> for SpanSet {
    /// The union of any intervals.
    fn from_iter<I: IntoIterator<Item = KeyRange>>(spans: I) -> Self {
        let mut spans: Vec<KeyRange> = spans.into_iter().filter(|it| !it.is_empty()).collect();
        spans.sort_by(|a, b| a.start.cmp(&b.start));
        spans.dedup_by(|next, last| {
            let joins = last.end.is_empty() || next.start <= last.end;
            if joins && !last.end.is_empty() && (next.end.is_empty() || next.end > last.end) {
                last.end = next.end.clone();
            }
            joins
        });
        Self(spans)
    }
}

impl SpanSet {
    /// The intervals, in key order.
    pub fn spans(&self) -> &[KeyRange] {
        &self.0
    }

    /// True if the set has no key.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The intervals from the first one that ends after `key`.
    fn ending_after(&self, key: &[u8]) -> &[KeyRange] {
        &self.0[self.0.partition_point(|it| !it.end.is_empty() && &it.end[..] <= key)..]
    }

    /// True if `key` is in the set.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.ending_after(key).first().is_some_and(|span| &span.start[..] <= key)
    }

    /// The intervals that overlap `bounds`, unclipped.
    fn overlapping<'s>(&'s self, bounds: &'s KeyRange) -> impl Iterator<Item = &'s KeyRange> {
        let rest = if bounds.is_empty() { &[] } else { self.ending_after(&bounds.start) };
        rest.iter().take_while(|span| bounds.end.is_empty() || span.start < bounds.end)
    }

    /// True if the set has a key within `bounds`.
    pub fn overlaps(&self, bounds: &KeyRange) -> bool {
        self.overlapping(bounds).next().is_some()
    }

    /// The part of the set that lies within `bounds`, in key order.
    pub fn clip<'s>(&'s self, bounds: &'s KeyRange) -> impl Iterator<Item = KeyRange> {
        self.overlapping(bounds).map(|span| span.intersection(bounds))
    }

    /// The keys that are not in `other`.
    pub fn without(&self, other: &Self) -> Self {
        let mut left = Vec::new();
        for span in &self.0 {
            let mut start = Some(&span.start);
            for hole in other.overlapping(span) {
                if let Some(start) = start.filter(|start| **start < hole.start) {
                    left.push(KeyRange::new(start.clone(), hole.start.clone()));
                }
                start = Some(&hole.end).filter(|end| !end.is_empty());
            }
            let rest = start.map(|start| KeyRange::new(start.clone(), span.end.clone()));
            left.extend(rest.filter(|rest| !rest.is_empty()));
        }
        Self(left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SplitMix64;

    /// Intervals over the one-byte keys 1 to 8. Bound 0 stands for the empty one.
    fn random_spans(random: &mut SplitMix64) -> Vec<KeyRange> {
        let count = random.next_u64() % 4;
        let mut bound =
            || Vec::from_iter([(random.next_u64() % 9) as u8].into_iter().filter(|it| *it > 0));
        (0..count).map(|_| KeyRange::new(bound(), bound())).collect()
    }

    #[test]
    fn operations_agree_with_sets_of_single_keys() {
        let mut random = SplitMix64::new(1);
        for _ in 0..2000 {
            let (a, b) = (random_spans(&mut random), random_spans(&mut random));
            let (set_a, set_b) = (SpanSet::from_iter(a.clone()), SpanSet::from_iter(b.clone()));
            let rest = set_a.without(&set_b);
            assert_eq!(rest, SpanSet::from_iter(rest.spans().to_vec()), "stays normalised");
            let common: SpanSet = b.iter().flat_map(|bounds| set_a.clip(bounds)).collect();
            assert_eq!(b.iter().any(|bounds| set_a.overlaps(bounds)), !common.is_empty());
            for key in (0..10).map(|key| [key]) {
                let has = |spans: &[KeyRange]| spans.iter().any(|span| span.contains(&key));
                assert_eq!(set_a.contains(&key), has(&a));
                assert_eq!(rest.contains(&key), has(&a) && !has(&b));
                assert_eq!(common.contains(&key), has(&a) && has(&b));
            }
        }
    }
}
