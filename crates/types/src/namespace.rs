//! Where etcd namespaces lie among the keys.
//!
//! They share one *area* above [`key::top_bound`]. Their rows are in [`Cf::Meta`], which TiKV's clients cannot reach,
//! and which holds the placement group's tables below the area. A namespace's first range is its *head*. The others
//! are *segments*, which hold older parts of its log.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;

use crate::{Cf, KeyRange, key};

/// In a node's report, the certificate of a port has this before the name of its namespace.
#[doc(hidden)]
pub const ETCD_PORT_PREFIX: &str = "etcd/";
/// What the id of the import that deletes a namespace starts with.
#[doc(hidden)]
pub const DELETION_PREFIX: &str = "delete/";

/// Maximum length of a namespace's name, in bytes.
pub const NAME_BYTES_MAX: usize = 32;
/// What the plain form of every bound in the area starts with.
const TAG: &[u8] = b"\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFFe";
/// The stored keys of the area: those that start with the encoding of [`TAG`].
const AREA: KeyRange = KeyRange {
    start: Bytes::from_static(b"\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFFe"),
    end: Bytes::from_static(b"\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFFf"),
};
/// Length of the last group of an encoding whose plain form fills its other groups.
const EMPTY_GROUP_BYTES: usize = key::encoded_len(0);

/// The stored keys of all namespaces.
pub fn area() -> KeyRange {
    AREA
}

/// The placement group's part of [`Cf::Meta`].
pub fn placement_span() -> KeyRange {
    KeyRange { start: Bytes::new(), end: AREA.start }
}

/// The rows of a range with the bounds `span`: `span` in each of [`Cf::DATA`], and its part of the area if it has one.
pub fn data_spans(span: &KeyRange) -> impl Iterator<Item = (Cf, KeyRange)> + use<> {
    let inside = span.overlaps(&AREA).then(|| (Cf::Meta, span.intersection(&AREA)));
    Cf::DATA.map(|cf| (cf, span.clone())).into_iter().chain(inside)
}

/// True if the range with the bounds `span` is a head or a segment.
pub fn is_namespace_range(span: &KeyRange) -> bool {
    AREA.contains(&span.start)
}

/// The revision at which a namespace continues at `now_ms` if its history is lost after `revision`, which it had at
/// `then_ms`. `None` if the clock is too far behind to give one.
///
/// It is the time in microseconds, plus whatever `revision` was ahead of that. No namespace makes a revision in every
/// microsecond, so this is above all revisions of the lost history, and of any earlier continuation.
#[doc(hidden)]
pub fn revision_by_clock(revision: i64, then_ms: u64, now_ms: u64) -> Option<i64> {
    let micros = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX).saturating_mul(1000);
    let ahead = revision.saturating_sub(micros(then_ms)).max(0);
    Some(micros(now_ms).saturating_add(ahead)).filter(|it| *it > revision)
}

/// A text is not a valid name of a namespace.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a namespace's name: use 1 to {NAME_BYTES_MAX} lower-case letters, digits, - and _"
)]
pub struct InvalidName(String);

/// The name of a namespace. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Arc<Named>);

#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Named {
    text: String,
    start: Bytes,
}

impl Name {
    /// The namespace that `--etcd-listen` serves.
    pub const DEFAULT: &str = "default";

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0.text
    }

    /// The start bound of its head.
    pub fn start(&self) -> &Bytes {
        &self.0.start
    }

    /// What the keys of all its rows start with. Followed by an encoding, it is an encoding itself.
    pub fn prefix(&self) -> &[u8] {
        &self.0.start[..self.0.start.len() - EMPTY_GROUP_BYTES]
    }

    /// The namespace whose head starts at `bound`, if any.
    pub fn of_head(bound: &[u8]) -> Option<Self> {
        if !AREA.contains(bound) {
            return None;
        }
        let plain = key::decode(bound).ok()?;
        let text = plain.strip_prefix(TAG)?.split(|byte| *byte == 0).next()?;
        let name: Self = str::from_utf8(text).ok()?.parse().ok()?;
        (name.start() == bound).then_some(name)
    }
}

impl FromStr for Name {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
        if text.is_empty() || text.len() > NAME_BYTES_MAX || !text.bytes().all(is_allowed) {
            return Err(InvalidName(text.chars().take(2 * NAME_BYTES_MAX).collect()));
        }
        // At least one zero ends the name, so that no namespace's prefix starts with another's.
        let mut plain = [TAG, text.as_bytes(), &[0]].concat();
        plain.resize(plain.len().next_multiple_of(8), 0);
        Ok(Self(Arc::new(Named { text: text.to_owned(), start: key::encode(&plain).into() })))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heads_are_valid_bounds_in_the_area_in_the_order_of_their_names() {
        let texts = ["-", "a", "a-b", "abcde", "abcdef", "abcdefg", "default", &"z".repeat(32)];
        let names = texts.map(|text| text.parse::<Name>().unwrap());
        for name in &names {
            assert!(key::is_bound(name.start()) && *name.start() > key::top_bound());
            assert_eq!(Name::of_head(name.start()).as_ref(), Some(name));
            let inner = [name.prefix(), &key::encode(b"l")].concat();
            assert!(key::is_bound(&inner) && area().contains(&inner));
            assert_eq!(Name::of_head(&inner), None);
        }
        for pair in names.windows(2) {
            assert!([pair[0].prefix(), &[0xFF; 64]].concat()[..] < pair[1].start()[..]);
        }
    }

    #[test]
    fn a_revision_by_the_clock_keeps_its_distance_ahead_of_the_time() {
        assert_eq!(revision_by_clock(7, 50, 60), Some(60_000));
        assert_eq!(revision_by_clock(49_000, 50, 51), Some(51_000));
        assert_eq!(revision_by_clock(900_000, 50, 60), Some(910_000));
        assert_eq!(revision_by_clock(49_000, 50, 49), None);
        assert_eq!(revision_by_clock(7, 0, u64::MAX), Some(i64::MAX));
    }

    #[test]
    fn invalid_names_are_refused() {
        for text in ["", "A", "a/b", "a b", "ä", &"z".repeat(33)] {
            assert!(text.parse::<Name>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn only_ranges_that_reach_the_area_have_rows_in_meta() {
        let meta = |span| data_spans(&span).find(|(cf, _)| *cf == Cf::Meta).map(|(_, span)| span);
        assert_eq!(meta(KeyRange::new("", key::top_bound())), None);
        assert_eq!(meta(KeyRange::new(key::top_bound(), "")), Some(area()));
        assert!(!placement_span().overlaps(&area()));
    }
}
