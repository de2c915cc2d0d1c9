//! Keys and bounds inside a keyspace, and in the cluster. Inside, as in V1, transactional keys are routed by their
//! encodings and raw keys as they are. In the cluster, both are routed by the encoding of the prefix and the key.

use bytes::Bytes;
use cribwork_proto::metapb::Region;
use cribwork_types::keyspace::{Mode, Prefix};
use cribwork_types::{KeyRange, key};

/// The cluster's form of a route key. A timestamp after an encoding is kept.
pub(super) fn outer_key(prefix: Prefix, inner: &[u8]) -> Bytes {
    let (plain, rest) = match (prefix.mode, key::decode_prefix(inner)) {
        (Mode::Raw, _) => (prefix.add_to(inner), &[][..]),
        (Mode::Txn, Ok((plain, length))) => (prefix.add_to(&plain), &inner[length..]),
        (Mode::Txn, Err(_)) => (prefix.add_to(&key::user_bound(inner)), &[][..]),
    };
    [&key::encode(&plain)[..], rest].concat().into()
}

/// The reverse of [`outer_key`] for a transactional row; empty for anything else.
pub(super) fn inner_row(prefix: Prefix, outer: &[u8]) -> Bytes {
    let inner = key::decode_prefix(outer).ok().and_then(|(plain, length)| {
        Some([&key::encode(&prefix.strip(&plain.into())?)[..], &outer[length..]].concat())
    });
    inner.unwrap_or_default().into()
}

/// The cluster's form of a span of route keys.
pub(super) fn outer_span(prefix: Prefix, inner: &KeyRange) -> KeyRange {
    let end = if inner.end.is_empty() {
        prefix.encoded_span().end
    } else {
        outer_key(prefix, &inner.end)
    };
    KeyRange { start: outer_key(prefix, &inner.start), end }
}

/// The bounds of a range inside the keyspace; `None` if it can hold none of its keys.
pub(super) fn inner_span(prefix: Prefix, outer: &KeyRange) -> Option<KeyRange> {
    let outer = Some(outer.intersection(&prefix.encoded_span())).filter(|it| !it.is_empty())?;
    let plain = KeyRange { start: key::user_bound(&outer.start), end: key::user_bound(&outer.end) };
    let routed = |plain: Bytes| match prefix.mode {
        Mode::Txn if !plain.is_empty() => key::encode(&plain).into(),
        _ => plain,
    };
    prefix
        .strip_from_span(&plain)
        .map(|it| KeyRange { start: routed(it.start), end: routed(it.end) })
}

/// Keeps the regions that can hold keys of the keyspace, with their bounds inside it.
pub(super) fn keep_inner(prefix: Prefix, regions: &mut Vec<Region>) {
    regions.retain_mut(|region| {
        let outer = KeyRange::new(region.start_key.clone(), region.end_key.clone());
        let Some(inner) = inner_span(prefix, &outer) else { return false };
        (region.start_key, region.end_key) = (inner.start, inner.end);
        true
    });
}

/// Removes the prefix. A key of another keyspace becomes empty.
pub(super) fn strip(prefix: Prefix, key: &mut Bytes) {
    *key = prefix.strip(key).unwrap_or_default();
}

#[cfg(test)]
mod tests {
    use cribwork_types::Timestamp;
    use cribwork_types::keyspace::KeyspaceId;

    use super::*;

    #[test]
    fn a_key_is_in_a_range_inside_exactly_if_it_is_in_the_cluster() {
        for prefix in Mode::ALL.map(|mode| KeyspaceId(5).prefix(mode)) {
            let bound = |key: &str| Bytes::from(key::encode(&prefix.add_to(key.as_bytes())));
            let (lowest, raw) = (key::encode(b"").into(), prefix.add_to(b"user1"));
            let (open, end) = (Bytes::new(), prefix.encoded_span().end);
            let bounds =
                [open.clone(), lowest, bound(""), bound("m"), raw, bound("user"), end, open];
            for outer in bounds.windows(2).map(|it| KeyRange::new(it[0].clone(), it[1].clone())) {
                for user in ["", "a", "m", "use", "user", "user2", "zz"].map(str::as_bytes) {
                    let routed =
                        if prefix.mode == Mode::Raw { user.to_vec() } else { key::encode(user) };
                    let is_inside =
                        inner_span(prefix, &outer).is_some_and(|it| it.contains(&routed));
                    assert_eq!(is_inside, outer.contains(&outer_key(prefix, &routed)), "{outer}");
                }
            }
        }
    }

    #[test]
    fn a_row_keeps_its_timestamp() {
        let (prefix, row) =
            (KeyspaceId(5).prefix(Mode::Txn), key::encode_versioned(b"key", Timestamp(9)));
        assert_eq!(outer_key(prefix, &row), key::encode_versioned(b"x\0\0\x05key", Timestamp(9)));
        assert_eq!(inner_row(prefix, &outer_key(prefix, &row)), row);
    }
}
