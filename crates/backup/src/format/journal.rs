//! The files from which an interrupted backup is resumed: one start record, and an entry for each data file.

use cribwork_types::KeyRange;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::manifest::{is_sealed, sealed};
use super::{DataFile, HistoryMark, Keys, Part, spans};

/// The limit of a start record or an entry. An entry has two keys.
pub(crate) const RECORD_BYTES_MAX: u64 = 64 << 10;

/// What a run is going to be. Only a command that would begin the same run resumes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Start {
    pub(crate) is_full: bool,
    /// The number of the backup before it, and the SHA-256 of the newest readable manifest.
    pub(crate) after: u64,
    pub(crate) previous_sha256: Option<String>,
    /// [`Keys::tag`] of the recipients and spans.
    pub(crate) tag: String,
    #[serde(default)]
    pub(crate) has_keyspaces: bool,
}

/// A data file that has been written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Entry {
    Part(Part),
    Pairs(Pairs),
}

/// A file of the copy of an etcd namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pairs {
    pub(crate) name: String,
    pub(crate) imported: String,
    pub(crate) revision: i64,
    pub(crate) time_ms: u64,
    /// The file has all pairs with these keys.
    #[serde(with = "spans::one")]
    pub(crate) span: KeyRange,
    pub(crate) file: DataFile,
}

impl Entry {
    pub(crate) fn file(&self) -> Option<&DataFile> {
        match self {
            Self::Part(part) => part.file.as_ref(),
            Self::Pairs(pairs) => Some(&pairs.file),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Record<T> {
    pub(crate) record: T,
    /// For an entry of a full backup, a point after its file's reads. `None` below feature level 13.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<HistoryMark>,
}

pub(crate) fn encode(
    record: &impl Serialize,
    history: Option<HistoryMark>,
    keys: &Keys,
) -> Vec<u8> {
    let plain = sealed(&Record { record, history });
    keys.encrypt(&plain).unwrap_or(plain)
}

/// `None` if the record is damaged, or is not protected as `keys` would protect it.
pub(crate) fn decode<T: DeserializeOwned>(content: &[u8], keys: &Keys) -> Option<Record<T>> {
    let decrypted = keys.decrypt(content).ok().filter(|it| it.is_some() == keys.encrypts())?;
    let plain = Some(decrypted.as_deref().unwrap_or(content)).filter(|it| is_sealed(it))?;
    serde_json::from_slice(plain).ok()
}
