//! Keys and range bounds as people read and type them.

use bytes::Bytes;
use cribwork_types::namespace::Name;
use cribwork_types::{KeyRange, key, tuple_text};

use super::escape::hex;

/// Parses one bound of a span: text, a tuple, or `0x` followed by hexadecimal digits. Empty means unbounded.
///
/// # Errors
/// What is wrong with the digits.
pub fn parse_bound(text: &str) -> Result<Bytes, String> {
    let Some(digits) = text.strip_prefix("0x") else {
        return Ok(tuple_text::parse(text).unwrap_or_else(|_| text.into()).into());
    };
    if digits.len() % 2 == 1 {
        return Err("odd number of hexadecimal digits".to_owned());
    }
    let digit = |c: u8| (c as char).to_digit(16).map(|value| value as u8);
    let pair = |pair: &[u8; 2]| Some(digit(pair[0])? << 4 | digit(pair[1])?);
    let bytes: Option<Vec<u8>> = digits.as_bytes().as_chunks::<2>().0.iter().map(pair).collect();
    bytes.map(Bytes::from).ok_or_else(|| "expected hexadecimal digits after 0x".to_owned())
}

/// The span that holds only `key`.
pub fn only_key(key: &Bytes) -> KeyRange {
    KeyRange::single(key)
}

/// All keys that begin with `prefix`.
pub fn with_prefix(prefix: Bytes) -> KeyRange {
    KeyRange::prefix(prefix)
}

/// The bytes as text if they are UTF-8, and otherwise with escapes. It may hold control characters.
pub fn plain(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned)
}

/// As [`plain`], but a tuple has its notation.
#[doc(hidden)]
pub fn plain_key(key: &[u8]) -> String {
    tuple_text::spelled(key).unwrap_or_else(|| plain(key))
}

/// The notation of a range bound that is a tuple.
pub(crate) fn tuple_bound(bound: &[u8]) -> Option<String> {
    match key::decode(bound) {
        Ok(plain) => tuple_text::format(&plain),
        Err(_) => tuple_text::format(bound).filter(|_| key::is_raw_bound(bound)),
    }
}

/// Decodes and escapes a range bound. A raw bound is shown as the raw key that it is, and `empty` stands for an open one.
pub fn plain_bound(bound: &[u8], empty: &str) -> String {
    if bound.is_empty() {
        return empty.to_owned();
    }
    match key::decode(bound) {
        Ok(plain) => namespace_bound(&plain).unwrap_or_else(|| plain.escape_ascii().to_string()),
        Err(_) if key::is_raw_bound(bound) => bound.escape_ascii().to_string(),
        Err(_) => format!("0x{}", hex(bound)),
    }
}

/// `etcd:NAME` for the decoded start of a namespace's head, and `etcd:NAME/HEX` for that of a segment.
fn namespace_bound(plain: &[u8]) -> Option<String> {
    // The start of a head has whole groups of eight bytes, and at most six of them.
    (1..=6).find_map(|groups| {
        let (head, rest) = plain.split_at_checked(8 * groups)?;
        let name = Name::of_head(&key::encode(head))?;
        Some(match rest.is_empty() {
            true => format!("etcd:{name}"),
            false => format!("etcd:{name}/{}", hex(rest)),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_above_its_last_key() {
        let end = |prefix: &'static [u8]| with_prefix(Bytes::from_static(prefix)).end;
        assert_eq!(end(b"user/"), &b"user0"[..]);
        assert_eq!(end(b"a\xff\xff"), &b"b"[..]);
        assert_eq!(end(b"\xff"), &b""[..]);
        assert_eq!(end(b""), &b""[..]);
    }

    #[test]
    fn a_raw_bound_shows_its_key() {
        assert_eq!(plain_bound(b"session:42\n", ""), r"session:42\n");
    }

    #[test]
    fn the_bounds_of_a_namespace_show_its_name() {
        for text in ["a", "default", &"z".repeat(32)] {
            let name: Name = text.parse().unwrap();
            let segment = [name.prefix(), &key::encode(&[1, 2])].concat();
            assert_eq!(plain_bound(name.start(), ""), format!("etcd:{text}"));
            assert_eq!(plain_bound(&segment, ""), format!("etcd:{text}/0102"));
        }
        assert_eq!(plain_bound(&key::encode(b"a longer user key"), ""), "a longer user key");
    }

    #[test]
    fn a_tuple_is_typed_as_it_is_shown() {
        let key = parse_bound(r#"("user", 48)"#).unwrap();
        assert_eq!(key, &b"\x02user\x00\x150"[..]);
        assert_eq!(plain_key(&key), r#"("user", 48)"#);
        assert_eq!(tuple_bound(&key::encode(&key)), Some(plain_key(&key)));
    }

    #[test]
    fn text_that_looks_like_a_tuple_stays_reachable() {
        for key in [&b"(1, 2)"[..], b"(1)", b"(a, b)"] {
            assert_eq!(parse_bound(&plain_key(key)).unwrap(), key);
            assert_eq!(parse_bound(&super::super::as_argument(key)).unwrap(), key);
        }
    }
}
