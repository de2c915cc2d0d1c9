//! The record of an unfinished restore, which is stored in the target under one reserved transactional key.

use std::fmt;

use bytes::Bytes;
use cribwork_client::{Client, ClientError};
use cribwork_types::{KeyRange, Timestamp};
use serde::{Deserialize, Serialize};

use crate::format::{format_time, spans};

/// The reserved key. It lies in the last range, above all user keys, and backups leave it out.
pub const RESTORE_KEY: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xffcribwork/restore";

/// A restore that has begun and has neither finished nor been cancelled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnfinishedRestore {
    /// The timestamp that is being restored.
    pub timestamp: u64,
    /// The keys that are being restored.
    #[serde(with = "spans::many")]
    pub spans: Vec<KeyRange>,
    /// The backup's run, which identifies it in any copy of the repository.
    pub(crate) run: String,
    /// Identifies the process that may write. A process that resumes the restore replaces it.
    pub(crate) owner: u64,
}

impl UnfinishedRestore {
    pub(crate) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("the record has only string keys").into()
    }

    /// A record that this build cannot read counts as a restore of all keys.
    pub(crate) fn decode(value: &[u8]) -> Self {
        serde_json::from_slice(value).unwrap_or_else(|_| Self {
            timestamp: 0,
            spans: vec![KeyRange::all()],
            run: String::new(),
            owner: 0,
        })
    }

    /// True if both restore the same keys from the same backup, to the same timestamp.
    pub(crate) fn is_same_restore(&self, other: &Self) -> bool {
        self.run == other.run && self.timestamp == other.timestamp && self.spans == other.spans
    }

    pub(crate) fn overlaps(&self, spans: &[KeyRange]) -> bool {
        self.spans.iter().any(|own| spans.iter().any(|span| own.overlaps(span)))
    }
}

impl fmt::Display for UnfinishedRestore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (keys, ts) = (spans::describe(&self.spans), Timestamp(self.timestamp));
        write!(f, "an unfinished restore of {keys} from the backup at {ts} ({})", format_time(ts))
    }
}

/// Returns the restore that is running in the cluster or was interrupted, if there is one.
///
/// # Errors
/// [`ClientError`].
pub async fn unfinished_restore(client: &Client) -> Result<Option<UnfinishedRestore>, ClientError> {
    let value = client.snapshot(client.timestamp().await?).get(RESTORE_KEY).await?;
    Ok(value.map(|value| UnfinishedRestore::decode(&value)))
}

/// Deletes the record of an unfinished restore, and returns it. A running restore then stops. The keys that it has
/// written stay.
///
/// # Errors
/// [`ClientError`].
pub async fn cancel_restore(client: &Client) -> Result<Option<UnfinishedRestore>, ClientError> {
    let transaction = client.begin().await?;
    let Some(value) = transaction.get(RESTORE_KEY).await? else { return Ok(None) };
    transaction.delete(RESTORE_KEY)?;
    transaction.commit().await?;
    Ok(Some(UnfinishedRestore::decode(&value)))
}
