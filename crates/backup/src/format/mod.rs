//! The backup format: file names, manifests and their index files, data files, digests and encryption. No I/O.

pub(crate) mod changes;
mod details;
mod digest;
#[cfg(test)]
mod fuzz;
pub(crate) mod index;
pub(crate) mod journal;
mod keys;
mod manifest;
pub(crate) mod names;
mod namespace;
pub(crate) mod pairs;
pub(crate) mod rows;
pub(crate) mod spans;
mod users;

use std::time::{Duration, UNIX_EPOCH};

use cribwork_types::Timestamp;
use sha2::{Digest as _, Sha256};

pub use self::details::{Details, Omission, OmissionKind, SavedKeyspace};
pub(crate) use self::details::{HistoryMark, Security, Stored};
pub use self::digest::Digest;
pub(crate) use self::keys::DecryptError;
pub use self::keys::{Keys, NewKey};
#[cfg(test)]
pub(crate) use self::manifest::seal;
pub use self::manifest::{DataFile, Increment, KeyKind, Manifest, Part};
pub(crate) use self::manifest::{
    MANIFEST_BYTES_MAX, MANIFEST_FILE_BYTES_MAX, ManifestError, encoded_bytes,
};
pub use self::namespace::{LeaseTable, NamespaceBackup};
pub(crate) use self::rows::Row;
pub use self::spans::describe as describe_spans;
pub(crate) use self::users::NamespaceUsers;

/// The newest format that this build reads.
pub const FORMAT: u32 = DEADLINE_FORMAT;
/// The format of backups in which a transactional value has a deadline. They may have all fields of other formats.
pub(crate) const DEADLINE_FORMAT: u32 = 5;
/// The format of other backups that are encrypted, have security records, leave something out, or have a divided
/// manifest.
pub(crate) const DETAILS_FORMAT: u32 = 4;
/// The format of other backups with etcd namespaces.
pub(crate) const NAMESPACE_FORMAT: u32 = 3;
/// The format of other increments.
pub(crate) const INCREMENT_FORMAT: u32 = 2;
/// The format of other full backups. Builds that know no increments can restore them.
pub(crate) const FULL_FORMAT: u32 = 1;

/// The SHA-256 of `bytes`, in lowercase hexadecimal.
pub(crate) fn sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// The physical time of `ts` in RFC 3339 form, in UTC.
pub fn format_time(ts: Timestamp) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ts.physical_ms()))
        .to_string()
}

/// Describes `ts` in a message, with its time.
pub fn describe_ts(ts: Timestamp) -> String {
    format!("{ts} ({})", format_time(ts))
}
