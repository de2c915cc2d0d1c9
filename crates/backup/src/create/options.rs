//! What a caller asks of a backup, and what it gets.

use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

use cribwork_client::ClientError;
use cribwork_client::feed::FeedError;
use cribwork_types::KeyRange;

use crate::chain::Interval;
use crate::error::BackupError;
use crate::format::rows::FILE_BYTES;
use crate::format::{Details, Manifest};

/// Options of [`crate::Repository::create`].
#[derive(Clone, Debug)]
pub struct CreateOptions {
    /// The user keys to back up.
    pub spans: Vec<KeyRange>,
    /// Limits the bytes of keys and values that are read.
    pub bytes_per_second: Option<NonZeroU64>,
    /// The bytes of keys and values after which a new file begins; at most 16 MiB.
    pub file_bytes: usize,
    /// Takes a full backup even if an increment is possible. The increment is written first, so that no gap arises.
    pub full: bool,
    /// Takes a full backup, and leaves the chain without a cursor. The next backup is then a full one too.
    pub no_cursor: bool,
    /// How long the chain's cursor holds back garbage collection. By default, as long as before, and 24 hours for a new
    /// cursor.
    pub max_lag: Option<Duration>,
}

impl Default for CreateOptions {
    fn default() -> Self {
        Self {
            spans: vec![KeyRange::all()],
            bytes_per_second: None,
            file_bytes: FILE_BYTES,
            full: false,
            no_cursor: false,
            max_lag: None,
        }
    }
}

/// A new backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Created {
    /// Its manifest.
    pub manifest: Manifest,
    /// Why it is a full backup; `None` for an increment.
    pub full_reason: Option<FullReason>,
    /// The times between the backup before and this one, if they cannot be restored.
    pub gap: Option<Interval>,
    /// How long the manifest's cursor holds back garbage collection; `None` if there is no cursor.
    pub max_lag: Option<Duration>,
}

/// A new backup, with what the released [`Created`] has no fields for.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// The backup.
    pub created: Created,
    /// What it leaves out, and whether it is encrypted.
    pub details: Details,
    /// The bytes of keys and values that an interrupted process had already stored.
    pub resumed_bytes: u64,
}

/// Why a backup is a full one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FullReason {
    /// The location held no backup.
    First,
    /// The options ask for it, or name other recipients than the newest backup has.
    Requested,
    /// The newest backup left no cursor.
    NoCursor,
    /// The chain's cursor has been deleted.
    CursorMissing,
    /// Garbage collection has passed the newest backup.
    CursorExpired,
    /// Keys were destroyed after the newest backup, or the cluster is a rollback or a clone of its source.
    HistoryDestroyed,
    /// Some node has no change feed.
    Unsupported,
    /// The newest backup cannot be restored, for this reason.
    Damaged(String),
}

impl fmt::Display for FullReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::First => "it is the first",
            Self::Requested => "one was requested",
            Self::NoCursor => "the backup before it left no cursor",
            Self::CursorMissing => "the chain's cursor has been deleted",
            Self::CursorExpired => "the chain's cursor has expired",
            Self::HistoryDestroyed => {
                "keys were destroyed since the backup before it, or the cluster was rolled back or cloned"
            }
            Self::Unsupported => "not every node supports the change feed",
            Self::Damaged(why) => return write!(f, "the backup before it is unusable ({why})"),
        })
    }
}

/// Why no increment was written.
#[derive(Debug)]
pub(super) enum NoIncrement {
    /// Only a full backup can extend the chain.
    Impossible(FullReason),
    Failed(BackupError),
}

impl From<BackupError> for NoIncrement {
    fn from(error: BackupError) -> Self {
        let BackupError::Client(cause) = &error else { return Self::Failed(error) };
        match FeedError::of(cause) {
            Some(FeedError::TooOld) => Self::Impossible(FullReason::CursorExpired),
            Some(FeedError::HistoryDestroyed) => Self::Impossible(FullReason::HistoryDestroyed),
            Some(FeedError::Unsupported) => Self::Impossible(FullReason::Unsupported),
            _ => Self::Failed(error),
        }
    }
}

impl From<ClientError> for NoIncrement {
    fn from(error: ClientError) -> Self {
        BackupError::from(error).into()
    }
}
