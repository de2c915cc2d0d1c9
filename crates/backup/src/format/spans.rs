//! Sets of keys, as sorted lists of disjoint spans.

use bytes::Bytes;
use cribwork_types::KeyRange;
use serde::{Deserialize, Serialize};

/// Sorts `spans`, drops empty ones, and joins those that overlap or touch.
pub(crate) fn normalize(spans: &[KeyRange]) -> Vec<KeyRange> {
    let mut sorted: Vec<&KeyRange> = spans.iter().filter(|span| !span.is_empty()).collect();
    sorted.sort_by(|a, b| a.start.cmp(&b.start));
    let mut joined: Vec<KeyRange> = Vec::new();
    for span in sorted {
        match joined.last_mut() {
            Some(last) if last.end.is_empty() => {}
            Some(last) if span.start <= last.end => {
                if span.end.is_empty() || span.end > last.end {
                    last.end = span.end.clone();
                }
            }
            _ => joined.push(span.clone()),
        }
    }
    joined
}

/// True if one of the normalized `spans` has `key`.
pub(crate) fn contains(spans: &[KeyRange], key: &[u8]) -> bool {
    spans[..spans.partition_point(|span| span.start <= key)]
        .last()
        .is_some_and(|it| it.contains(key))
}

/// Divides `span` at those of the ascending `keys` that lie inside it.
pub(crate) fn divide(span: &KeyRange, keys: &[Bytes]) -> Vec<KeyRange> {
    let above = &keys[keys.partition_point(|key| *key <= span.start)..];
    let inner = || above.iter().take_while(|key| span.contains(key));
    let starts = std::iter::once(&span.start).chain(inner());
    let ends = inner().chain([&span.end]);
    starts.zip(ends).map(|(start, end)| KeyRange::new(start.clone(), end.clone())).collect()
}

/// What remains of the normalized `spans` without `taken`, which are ascending and disjoint, and each within one span.
pub(crate) fn without<'t>(
    spans: &[KeyRange],
    taken: impl Iterator<Item = &'t KeyRange>,
) -> Vec<KeyRange> {
    let (mut taken, mut rest) = (taken.peekable(), Vec::new());
    for span in spans {
        let mut start = Some(&span.start);
        while let (Some(from), Some(next)) = (start, taken.next_if(|it| span.covers(it))) {
            if *from < next.start {
                rest.push(KeyRange::new(from.clone(), next.start.clone()));
            }
            start = Some(&next.end).filter(|end| **end != span.end);
        }
        rest.extend(start.map(|start| KeyRange::new(start.clone(), span.end.clone())));
    }
    rest
}

/// True if `parts`, in order, cover the normalized `spans` exactly once.
pub(crate) fn tiles<'p>(spans: &[KeyRange], mut parts: impl Iterator<Item = &'p KeyRange>) -> bool {
    for span in spans {
        let mut at = &span.start;
        loop {
            let Some(part) = parts.next() else { return false };
            if part.start != at || part.is_empty() || !span.covers(part) {
                return false;
            }
            if part.end == span.end {
                break;
            }
            at = &part.end;
        }
    }
    parts.next().is_none()
}

/// Describes spans of keys in a message.
pub fn describe(spans: &[KeyRange]) -> String {
    match spans {
        [only] if *only == KeyRange::all() => "all keys".to_owned(),
        _ => spans.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
    }
}

/// The size of a span in a manifest.
pub(crate) fn encoded_bytes(span: &KeyRange) -> u64 {
    super::encoded_bytes(&HexSpan::new(span))
}

/// A span in JSON.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct HexSpan {
    start_hex: String,
    end_hex: String,
}

impl HexSpan {
    fn new(span: &KeyRange) -> Self {
        Self { start_hex: hex::encode(&span.start), end_hex: hex::encode(&span.end) }
    }

    fn decode<E: serde::de::Error>(self) -> Result<KeyRange, E> {
        let bound = |digits: String| hex::decode(digits).map_err(E::custom);
        Ok(KeyRange::new(bound(self.start_hex)?, bound(self.end_hex)?))
    }
}

/// For `#[serde(with)]` on one span.
pub(crate) mod one {
    use serde::{Deserializer, Serializer};

    use super::{Deserialize, HexSpan, KeyRange, Serialize};

    pub(crate) fn serialize<S: Serializer>(span: &KeyRange, out: S) -> Result<S::Ok, S::Error> {
        HexSpan::new(span).serialize(out)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<KeyRange, D::Error> {
        HexSpan::deserialize(input)?.decode()
    }
}

/// For `#[serde(with)]` on a list of spans.
pub(crate) mod many {
    use serde::{Deserializer, Serializer};

    use super::{Deserialize, HexSpan, KeyRange};

    pub(crate) fn serialize<S: Serializer>(spans: &[KeyRange], out: S) -> Result<S::Ok, S::Error> {
        out.collect_seq(spans.iter().map(HexSpan::new))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        input: D,
    ) -> Result<Vec<KeyRange>, D::Error> {
        Vec::<HexSpan>::deserialize(input)?.into_iter().map(HexSpan::decode).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses "a-b c-": spans from a to b, and from c on.
    fn spans(text: &'static str) -> Vec<KeyRange> {
        let bounds = text.split_whitespace().map(|span| span.split_once('-').unwrap());
        bounds.map(|(start, end)| KeyRange::new(start, end)).collect()
    }

    #[test]
    fn spans_that_overlap_or_touch_are_joined() {
        assert_eq!(normalize(&spans("m-p a-c z-b c-e b-d")), spans("a-e m-p"));
        assert_eq!(normalize(&spans("a-c b- x-y")), spans("a-"));
    }

    #[test]
    fn a_span_is_divided_only_at_inner_keys() {
        let keys = ["a", "b", "c", "d"].map(Bytes::from);
        assert_eq!(divide(&KeyRange::new("b", "d"), &keys), spans("b-c c-d"));
        assert_eq!(divide(&KeyRange::all(), &keys[..1]), spans("-a a-"));
    }

    #[test]
    fn taken_spans_leave_their_gaps() {
        let rest = |taken| without(&spans("-c x-"), spans(taken).iter());
        assert_eq!(rest(""), spans("-c x-"));
        assert_eq!(rest("-a b-c y-z"), spans("a-b x-y z-"));
        assert_eq!(rest("a-b x-y y-"), spans("-a b-c"));
    }

    #[test]
    fn gaps_and_overlaps_do_not_tile() {
        let tiled = |parts| tiles(&spans("-c x-"), spans(parts).iter());
        assert!(tiled("-a a-c x-") && tiled("-c x-y y-"));
        for parts in ["", "-c", "-a b-c x-", "-b a-c x-", "-a a-a a-c x-", "-", "-c x- -"] {
            assert!(!tiled(parts), "{parts}");
        }
    }
}
