//! When the rows of two clusters count as equal.

use std::time::Duration;

use bytes::Bytes;

/// How far two expiries of one key may lie apart. A TTL has whole seconds, and counts from when its request arrives.
const EXPIRY_TOLERANCE: Duration = Duration::from_secs(30);

/// What a key holds.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) value: Bytes,
    /// On the clock of this process.
    pub(super) expires: Option<Duration>,
    /// A transactional value of Cribwork expires. No copy keeps that.
    pub(super) has_deadline: bool,
}

impl Entry {
    /// True if `other`, in the target, is what a copy of this entry would be.
    pub(super) fn equals(&self, other: &Entry) -> bool {
        let expires_alike = match (self.expires, other.expires) {
            (Some(one), Some(other)) => one.abs_diff(other) <= EXPIRY_TOLERANCE,
            (one, other) => one == other,
        };
        expires_alike && !other.has_deadline && self.value == other.value
    }

    /// True if the other cluster may lack the key because it has expired there first.
    pub(super) fn is_expiring(&self, now: Duration) -> bool {
        self.expires.is_some_and(|at| at <= now + EXPIRY_TOLERANCE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(value: &'static str, expires: Option<u64>) -> Entry {
        Entry {
            value: value.into(),
            expires: expires.map(Duration::from_secs),
            has_deadline: false,
        }
    }

    #[test]
    fn a_lost_or_changed_ttl_is_a_difference() {
        let original = entry("a", Some(100));
        assert!(original.equals(&entry("a", Some(102))));
        for other in [entry("a", None), entry("a", Some(200)), entry("b", Some(100))] {
            assert!(!original.equals(&other) && !other.equals(&original), "{other:?}");
        }
    }

    #[test]
    fn a_deadline_is_a_difference_only_in_the_target() {
        let expiring = Entry { has_deadline: true, ..entry("a", None) };
        assert!(expiring.equals(&entry("a", None)) && !entry("a", None).equals(&expiring));
    }
}
