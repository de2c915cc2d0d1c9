//! The memcomparable key encoding that TiKV and its clients use.
//!
//! `enc(k)`: `k` is cut into groups of 8 bytes; each group, the last one padded with zeros to 8, is
//! followed by one byte `0xFF - padding`. A key whose length is a multiple of 8 gets one more group
//! of 8 zeros and `0xF7`. So `enc("")` is `00 x8 F7` and `enc("abc")` is `61 62 63 00 x5 FA`. The
//! encoding keeps the order of keys, is prefix-free, and its length is a multiple of 9, which lets
//! a timestamp follow it.
//!
//! A range bound is empty ("no bound"), an encoding, or a *raw bound*. Raw keys are compared with bounds unencoded, and
//! all that share eight bytes lie between two neighbouring encodings. Raw bounds divide such a gap (decision 0066).

use bytes::Bytes;

use crate::{CodecError, Timestamp};

const GROUP: usize = 8;
const CODED_GROUP: usize = GROUP + 1;
const MARKER: u8 = 0xFF;
const WHAT: &str = "memcomparable key";

/// Length of `enc(k)` for a key of `len` bytes.
pub const fn encoded_len(len: usize) -> usize {
    (len / GROUP + 1) * CODED_GROUP
}

/// Appends `enc(key)` to `out`.
pub fn encode_into(key: &[u8], out: &mut Vec<u8>) {
    out.reserve(encoded_len(key.len()));
    let (groups, last) = key.as_chunks::<GROUP>();
    for group in groups {
        out.extend_from_slice(group);
        out.push(MARKER);
    }
    out.extend_from_slice(last);
    let padding = GROUP - last.len();
    out.resize(out.len() + padding, 0);
    out.push(MARKER - padding as u8);
}

/// `enc(key)`.
pub fn encode(key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(encoded_len(key.len()));
    encode_into(key, &mut out);
    out
}

/// Decodes the encoding at the front of `bytes`: the key and how many bytes it took.
///
/// # Errors
/// [`CodecError`] if `bytes` does not begin with a valid encoding.
pub fn decode_prefix(bytes: &[u8]) -> Result<(Vec<u8>, usize), CodecError> {
    let mut key = Vec::with_capacity(bytes.len());
    let mut at = 0;
    loop {
        let group = bytes.get(at..at + CODED_GROUP).ok_or(CodecError::Truncated { what: WHAT })?;
        at += CODED_GROUP;
        let padding = usize::from(MARKER - group[GROUP]);
        if padding > GROUP {
            return Err(CodecError::Malformed { what: WHAT, why: "bad group marker" });
        }
        let (data, pad) = group[..GROUP].split_at(GROUP - padding);
        if pad.iter().any(|byte| *byte != 0) {
            return Err(CodecError::Malformed { what: WHAT, why: "padding is not zero" });
        }
        key.extend_from_slice(data);
        if padding > 0 {
            return Ok((key, at));
        }
    }
}

/// Decodes a whole encoding: `decode(encode(k)) == k`.
///
/// # Errors
/// [`CodecError`] if `bytes` is not exactly one valid encoding.
pub fn decode(bytes: &[u8]) -> Result<Vec<u8>, CodecError> {
    let (key, used) = decode_prefix(bytes)?;
    if used != bytes.len() {
        return Err(CodecError::Malformed { what: WHAT, why: "bytes after the last group" });
    }
    Ok(key)
}

/// True if `bytes` is a bound that every client can decode: empty, or one valid encoding.
pub fn is_bound(bytes: &[u8]) -> bool {
    bytes.is_empty() || prefix_len(bytes) == Some(bytes.len())
}

/// The lowest marker that may follow `data`: that of a group whose trailing zeros are all padding.
fn lowest_marker(data: &[u8]) -> u8 {
    let used = data.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    MARKER - (GROUP - used) as u8
}

/// The length of the encoding at the front of `bytes`, if there is one.
fn prefix_len(bytes: &[u8]) -> Option<usize> {
    let mut groups = bytes.as_chunks::<CODED_GROUP>().0.iter().enumerate();
    let (index, last) = groups.find(|(_, group)| group[GROUP] != MARKER)?;
    (last[GROUP] >= lowest_marker(&last[..GROUP])).then_some((index + 1) * CODED_GROUP)
}

/// True if `bytes` is a bound between two neighbouring encodings. These keys are not:
/// * one that starts with an encoding, because it could part the versions of a transactional key;
/// * one of under eight bytes, because its encoding serves as well;
/// * one above all user keys.
#[doc(hidden)]
pub fn is_raw_bound(bytes: &[u8]) -> bool {
    bytes.len() >= GROUP && prefix_len(bytes).is_none() && *bytes < top_bound()[..]
}

/// The lowest encoding at or above `bound`. An empty bound stays empty.
#[doc(hidden)]
pub fn ceiling(bound: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(encoded_len(bound.len()));
    for group in bound.chunks(CODED_GROUP) {
        let data = &group[..group.len().min(GROUP)];
        let lowest = lowest_marker(data);
        let is_last = out.len() + CODED_GROUP >= bound.len();
        let marker = match group.get(GROUP) {
            Some(&marker) if marker == MARKER || (marker >= lowest && is_last) => marker,
            // The bound continues after an encoding, and so lies above it.
            Some(&marker) if marker >= lowest => marker + 1,
            _ => lowest,
        };
        out.extend_from_slice(data);
        out.resize(out.len() + GROUP - data.len(), 0);
        out.push(marker);
        if group.get(GROUP) != Some(&MARKER) {
            break;
        }
    }
    if out.last() == Some(&MARKER) {
        encode_into(&[], &mut out);
    }
    out.into()
}

/// The first transactional key, unencoded, at or above `bound`. An empty bound stays empty.
#[doc(hidden)]
pub fn user_bound(bound: &[u8]) -> Bytes {
    decode(&ceiling(bound)).unwrap_or_default().into()
}

/// The lowest key of the gap between encodings in which the raw bound lies.
#[doc(hidden)]
pub fn gap_start(raw_bound: &Bytes) -> Bytes {
    let end = ceiling(raw_bound);
    // The ceiling of a prefix rises with its length.
    let lengths: Vec<usize> = (1..raw_bound.len()).collect();
    let below = lengths.partition_point(|length| ceiling(&raw_bound[..*length]) < end);
    raw_bound.slice(..raw_bound.len().min(below + 1))
}

/// The bound that a split at the raw key `key` makes: the key itself if it may be a bound, and else an encoding near it.
#[doc(hidden)]
pub fn raw_split_bound(key: &[u8]) -> Bytes {
    match prefix_len(key) {
        Some(length) => Bytes::copy_from_slice(&key[..length]),
        None if is_raw_bound(key) => Bytes::copy_from_slice(key),
        None => encode(key).into(),
    }
}

/// `enc(key) ++ !ts` (big-endian): versions of a key sort newest first, right after each other.
pub fn encode_versioned(key: &[u8], ts: Timestamp) -> Vec<u8> {
    let mut out = Vec::with_capacity(encoded_len(key.len()) + 8);
    encode_into(key, &mut out);
    out.extend_from_slice(&(!ts.get()).to_be_bytes());
    out
}

/// Splits `enc(key) ++ !ts` into the encoded key and the timestamp.
///
/// # Errors
/// [`CodecError::Truncated`] if the input is shorter than a timestamp.
pub fn split_versioned(bytes: &[u8]) -> Result<(&[u8], Timestamp), CodecError> {
    let at = bytes.len().checked_sub(8).ok_or(CodecError::Truncated { what: WHAT })?;
    let (encoded, inverted) = bytes.split_at(at);
    let mut raw = [0; 8];
    raw.copy_from_slice(inverted);
    Ok((encoded, Timestamp(!u64::from_be_bytes(raw))))
}

/// The upper bound of all user keys: `enc(FF x 9)`. The last user-visible range ends here, because the Rust TiKV
/// client's raw scan wraps to the first key when the last range is unbounded.
pub fn top_bound() -> Bytes {
    Bytes::from_static(b"\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\0\0\0\0\0\0\0\xF8")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn encodes_as_tikv_does() {
        assert_eq!(encode(b""), [0, 0, 0, 0, 0, 0, 0, 0, 0xF7]);
        assert_eq!(encode(b"abc"), [b'a', b'b', b'c', 0, 0, 0, 0, 0, 0xFA]);
        let eight = encode(b"12345678");
        assert_eq!(&eight[..9], b"12345678\xFF");
        assert_eq!(&eight[9..], [0, 0, 0, 0, 0, 0, 0, 0, 0xF7]);
    }

    #[test]
    fn refuses_what_no_encoder_writes() {
        assert!(decode(b"").is_err());
        assert!(decode(b"abc").is_err());
        assert!(decode(&[0, 0, 0, 0, 0, 0, 0, 0, 0xF6]).is_err(), "padding over 8");
        assert!(decode(&[1, 0, 0, 0, 0, 0, 0, 0, 0xF7]).is_err(), "dirty padding");
        assert!(decode(&[0, 0, 0, 0, 0, 0, 0, 0, 0xFF]).is_err(), "no last group");
        assert!(is_bound(b"") && !is_bound(b"k"));
    }

    #[test]
    fn keys_under_one_prefix_are_raw_bounds_of_one_gap() {
        assert_eq!(top_bound(), encode(&[0xFF; 9]));
        for key in ["session:", "session:1", "session:2/a/long/key"].map(Bytes::from) {
            assert!(is_raw_bound(&key));
            assert_eq!(raw_split_bound(&key), key);
            assert_eq!(ceiling(&key), encode(b"session:"));
            assert_eq!((gap_start(&key), user_bound(&key)), ("session:".into(), "session:".into()));
        }
        let version = encode_versioned(b"k", Timestamp(7));
        for key in [&b""[..], b"short", &encode(b"k"), &version, &[0xFF; 12]] {
            assert!(!is_raw_bound(key), "{key:?}");
        }
        assert_eq!(raw_split_bound(&version), encode(b"k"));
        assert!(is_raw_bound(&[0; 16]) && ceiling(&[0; 16]) == encode(b""));
        assert_eq!(raw_split_bound(b"short"), encode(b"short"));
    }

    /// Bytes that are often markers and padding.
    fn tricky(length_max: usize) -> impl Strategy<Value = Vec<u8>> {
        let bytes = vec![0, 0, 0, 0, 1, 0xF6, 0xF7, 0xF8, 0xFD, 0xFE, 0xFF, 0xFF];
        proptest::collection::vec(proptest::sample::select(bytes), 1..length_max)
    }

    proptest! {
        #[test]
        fn no_encoding_lies_between_a_key_and_its_ceiling(
            user in tricky(20), kept in 0..30usize, tail in tricky(6), shorter in 0..20usize,
        ) {
            let mut key = encode(&user);
            key.truncate(kept);
            key.extend(tail);
            let above = ceiling(&key);
            prop_assert!(decode(&above).is_ok() && key[..] <= above[..]);
            prop_assert_eq!(is_bound(&key), decode(&key).is_ok());
            let decoded = user_bound(&key);
            let others = [&user[..], &user[..shorter.min(user.len())], &decoded[..shorter.min(decoded.len())]];
            for other in others.map(encode) {
                prop_assert!(other < key || other[..] >= above[..]);
                if is_raw_bound(&key) {
                    let version = [&other[..], &[0xFF; 8]].concat();
                    let start = gap_start(&key.clone().into());
                    prop_assert!(version[..] < start[..] || other[..] >= above[..]);
                }
            }
        }

        #[test]
        fn round_trips(key in proptest::collection::vec(any::<u8>(), 0..40)) {
            let encoded = encode(&key);
            prop_assert_eq!(encoded.len(), encoded_len(key.len()));
            prop_assert_eq!(decode(&encoded).unwrap(), key);
        }

        #[test]
        fn keeps_order(a in proptest::collection::vec(any::<u8>(), 0..20),
                       b in proptest::collection::vec(any::<u8>(), 0..20)) {
            prop_assert_eq!(a.cmp(&b), encode(&a).cmp(&encode(&b)));
        }

        #[test]
        fn versions_sort_newest_first(key in proptest::collection::vec(any::<u8>(), 0..20),
                                      a: u64, b: u64) {
            let (first, second) = (encode_versioned(&key, Timestamp(a)), encode_versioned(&key, Timestamp(b)));
            prop_assert_eq!(first.cmp(&second), b.cmp(&a));
            let (encoded, ts) = split_versioned(&first).unwrap();
            prop_assert_eq!((encoded, ts), (&encode(&key)[..], Timestamp(a)));
        }

        #[test]
        fn decoding_garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            if let Ok(key) = decode(&bytes) {
                prop_assert_eq!(encode(&key), bytes);
            }
        }
    }
}
