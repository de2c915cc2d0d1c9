//! What the change feed's clients and servers share: positions, limits and error codes.

use std::cmp::Ordering;
use std::fmt;

use bytes::Bytes;

use crate::Timestamp;

/// Maximum number of spans of one feed or cursor.
pub const SPANS_MAX: usize = 1024;
/// Maximum bytes of all their bounds.
pub const SPAN_BYTES_MAX: usize = 32 << 10;
/// The cursors that backups create have names with this prefix.
pub const BACKUP_CURSOR_PREFIX: &str = "backup/";
/// The same for the cursor that lets an interrupted backup resume.
#[doc(hidden)]
pub const RUN_CURSOR_PREFIX: &str = "backup-run/";

/// True if `text` names a run of a backup: a timestamp, `-`, and eight hexadecimal digits.
#[doc(hidden)]
pub fn is_backup_run(text: &str) -> bool {
    text.split_once('-').is_some_and(|(ts, random)| {
        let is_number = (1..=20).contains(&ts.len()) && ts.bytes().all(|it| it.is_ascii_digit());
        is_number && random.len() == 8 && random.bytes().all(|it| it.is_ascii_hexdigit())
    })
}

/// True for the cursor of a chain of backups. A consumer's cursor may have the same prefix.
#[doc(hidden)]
pub fn is_chain_cursor(name: &str) -> bool {
    name.strip_prefix(BACKUP_CURSOR_PREFIX).is_some_and(is_backup_run)
}

/// The run of a backup that is running or was interrupted, if `name` is its cursor.
#[doc(hidden)]
pub fn run_of_cursor(name: &str) -> Option<&str> {
    name.strip_prefix(RUN_CURSOR_PREFIX).filter(|run| is_backup_run(run))
}

/// Error code: garbage collection has passed the position.
pub const TOO_OLD_CODE: &str = "CW-FEED-TOO-OLD";
/// Error code: versions after the position were deleted without a record.
pub const DESTROYED_CODE: &str = "CW-FEED-HISTORY-DESTROYED";
/// Error code: another consumer has opened the cursor.
pub const FENCED_CODE: &str = "CW-FEED-FENCED";
/// Error code: the cursor does not exist.
pub const NO_CURSOR_CODE: &str = "CW-FEED-NO-CURSOR";
/// Error code: some node runs a build without the change feed.
pub const UNSUPPORTED_CODE: &str = "CW-FEED-UNSUPPORTED";

/// A point in the order of a feed, which is by commit timestamp, start timestamp and key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    /// The position is after all changes that committed at or below this timestamp, unless `within` is set.
    pub ts: Timestamp,
    /// The start timestamp and key of the last change before the position, among those that committed at `ts`.
    pub within: Option<(Timestamp, Bytes)>,
}

impl Position {
    /// The position after all changes that committed at or below `ts`.
    pub const fn at(ts: Timestamp) -> Self {
        Self { ts, within: None }
    }

    /// The position after one change.
    pub const fn after(commit_ts: Timestamp, start_ts: Timestamp, key: Bytes) -> Self {
        Self { ts: commit_ts, within: Some((start_ts, key)) }
    }

    /// The highest timestamp whose changes all precede this position. A feed needs the history above it.
    pub fn complete_ts(&self) -> Timestamp {
        if self.within.is_some() { self.ts.prev() } else { self.ts }
    }
}

impl Ord for Position {
    fn cmp(&self, other: &Self) -> Ordering {
        let (mine, theirs) = (&self.within, &other.within);
        (self.ts, mine.is_none(), mine).cmp(&(other.ts, theirs.is_none(), theirs))
    }
}

impl PartialOrd for Position {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.within {
            None => self.ts.fmt(f),
            Some((start_ts, key)) => {
                write!(
                    f,
                    "{} (transaction {start_ts}, key {})",
                    self.ts,
                    crate::tuple_text::Readable(key)
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_timestamp_follows_all_of_its_changes() {
        let after = |commit, start, key: &'static str| {
            Position::after(Timestamp(commit), Timestamp(start), key.into())
        };
        let at = |ts| Position::at(Timestamp(ts));
        let ordered = [at(4), after(5, 1, "z"), after(5, 2, "a"), after(5, 2, "b"), at(5)];
        assert!(ordered.is_sorted_by(|a, b| a < b));
        assert_eq!(ordered.map(|it| it.complete_ts().get()), [4, 4, 4, 4, 5]);
    }
}
