//! A half-open interval of keys.

use std::fmt;

use bytes::Bytes;

use crate::redact::{self, Shown};

/// `[start, end)` over byte strings; an empty `end` means unbounded. The caller decides whether the bytes are plain or
/// encoded keys. `Display` and `Debug` hide the bounds under [redaction](crate::redact).
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct KeyRange {
    /// Inclusive lower bound.
    pub start: Bytes,
    /// Exclusive upper bound; empty means unbounded.
    pub end: Bytes,
}

impl KeyRange {
    /// Builds an interval.
    pub fn new(start: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        Self { start: start.into(), end: end.into() }
    }

    /// Every key.
    pub fn all() -> Self {
        Self::default()
    }

    /// Every key that begins with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        let prefix = prefix.as_ref();
        let kept = prefix.iter().rposition(|byte| *byte < 0xFF).map_or(0, |last| last + 1);
        let mut end = prefix[..kept].to_vec();
        if let Some(last) = end.last_mut() {
            *last += 1;
        }
        Self::new(prefix.to_vec(), end)
    }

    /// Only `key`.
    pub fn single(key: impl AsRef<[u8]>) -> Self {
        let end = Bytes::from([key.as_ref(), &[0]].concat());
        Self { start: end.slice(..end.len() - 1), end }
    }

    /// True if no key is inside: the bounds are equal or inverted.
    pub fn is_empty(&self) -> bool {
        !self.end.is_empty() && self.start >= self.end
    }

    /// True if `key` is inside.
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= &self.start[..] && (self.end.is_empty() || key < &self.end[..])
    }

    /// True if all of `other` is inside.
    pub fn covers(&self, other: &KeyRange) -> bool {
        self.intersection(other) == *other
    }

    /// True if some key is in both.
    pub fn overlaps(&self, other: &KeyRange) -> bool {
        !self.intersection(other).is_empty()
    }

    /// The keys in both; empty if there are none.
    pub fn intersection(&self, other: &KeyRange) -> KeyRange {
        let start = (&self.start).max(&other.start).clone();
        let end = match (self.end.is_empty(), other.end.is_empty()) {
            (true, _) => other.end.clone(),
            (_, true) => self.end.clone(),
            _ => (&self.end).min(&other.end).clone(),
        };
        KeyRange { start, end }
    }
}

impl fmt::Display for KeyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}, ", Shown(&self.start))?;
        match self.end.is_empty() {
            true => write!(f, "inf)"),
            false => write!(f, "{})", Shown(&self.end)),
        }
    }
}

impl fmt::Debug for KeyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = f.debug_struct("KeyRange");
        match redact::is_enabled() {
            true => out.field("start", &Shown(&self.start)).field("end", &Shown(&self.end)),
            false => out.field("start", &self.start).field("end", &self.end),
        };
        out.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange::new(start, end)
    }

    #[test]
    fn an_empty_end_is_infinity() {
        assert!(KeyRange::all().contains(b"") && KeyRange::all().contains(&[0xFF; 20]));
        assert!(!KeyRange::all().is_empty());
        assert!(range("b", "b").is_empty() && range("c", "b").is_empty());
    }

    #[test]
    fn prefixes_and_single_keys() {
        assert_eq!(KeyRange::prefix("user/"), range("user/", "user0"));
        assert_eq!(KeyRange::prefix(b"a\xFF\xFF").end, "b");
        assert_eq!(KeyRange::prefix(b"\xFF").end, "");
        assert_eq!(KeyRange::prefix(""), KeyRange::all());
        assert_eq!(KeyRange::single("a"), range("a", "a\0"));
    }

    #[test]
    fn intersections() {
        assert_eq!(range("a", "m").intersection(&range("c", "")), range("c", "m"));
        assert!(!range("a", "c").overlaps(&range("c", "d")));
        assert!(range("a", "c").overlaps(&range("b", "")));
        assert!(range("a", "").covers(&range("b", "c")));
        assert!(!range("a", "c").covers(&range("b", "")));
    }
}
