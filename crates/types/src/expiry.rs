//! When a transactional value expires. An expiry acts like a deletion that commits at the deadline, which is a time on
//! the clock of the timestamps. So a reader compares it with its own timestamp, and no replica reads a clock.

use crate::Timestamp;
use crate::limits::TTL_MS_MAX;

/// The latest time that a timestamp can express, in Unix milliseconds.
const DEADLINE_MS_MAX: u64 = Timestamp::MAX.physical_ms() - 1;

/// The end of a value's life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// So many milliseconds after its commit.
    After(u64),
    /// At this Unix time, in milliseconds.
    At(u64),
}

impl Expiry {
    /// The expiry that two fields of a message state. In both, 0 means none.
    pub fn of_fields(ttl_ms: u64, deadline_ms: u64) -> Option<Self> {
        match (ttl_ms, deadline_ms) {
            (0, 0) => None,
            (0, deadline_ms) => Some(Self::At(deadline_ms)),
            (ttl_ms, _) => Some(Self::After(ttl_ms)),
        }
    }

    /// The fields `ttl_ms` and `deadline_ms` for `expiry`.
    pub fn to_fields(expiry: Option<Self>) -> (u64, u64) {
        match expiry {
            None => (0, 0),
            Some(Self::After(ttl_ms)) => (ttl_ms, 0),
            Some(Self::At(deadline_ms)) => (0, deadline_ms),
        }
    }

    /// Returns itself if it is within the limits.
    ///
    /// # Errors
    /// Why it is not.
    pub fn checked(self) -> Result<Self, String> {
        match self {
            Self::After(1..=TTL_MS_MAX) | Self::At(1..=DEADLINE_MS_MAX) => Ok(self),
            Self::After(ttl_ms) => {
                Err(format!("the time to live is {ttl_ms} ms, but must be from 1 ms to ten years"))
            }
            Self::At(deadline_ms) => Err(format!("the deadline {deadline_ms} is out of range")),
        }
    }

    /// The deadline of a value that commits at `commit_ts`: the lowest timestamp that no longer sees it.
    pub fn deadline(self, commit_ts: Timestamp) -> Timestamp {
        let deadline_ms = match self {
            Self::After(ttl_ms) => commit_ts.physical_ms().saturating_add(ttl_ms),
            Self::At(deadline_ms) => deadline_ms,
        };
        Timestamp::new(deadline_ms.min(DEADLINE_MS_MAX), 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_to_live_counts_from_the_millisecond_of_the_commit() {
        let commit_ts = Timestamp::new(1000, 7);
        assert_eq!(Expiry::After(1).deadline(commit_ts), Timestamp::new(1001, 0));
        assert_eq!(Expiry::At(5).deadline(commit_ts), Timestamp::new(5, 0));
        assert!(Expiry::After(TTL_MS_MAX).deadline(Timestamp::MAX) < Timestamp::MAX);
    }

    #[test]
    fn a_time_to_live_has_limits() {
        let ttls = [0, 1, TTL_MS_MAX, TTL_MS_MAX + 1];
        assert_eq!(ttls.map(|ms| Expiry::After(ms).checked().is_ok()), [false, true, true, false]);
        assert!(Expiry::At(u64::MAX).checked().is_err());
    }
}
