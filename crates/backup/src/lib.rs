//! Full backups of a cluster, and restores. Both run as an ordinary client: nodes never see the backup's storage.
//!
//! A [`Repository`] is one location with a chain of numbered backups. `docs/backup.md` is the user's guide, and
//! `docs/reference/backup-format.md` specifies the files.
//!
//! The modules, lowest first:
//!
//! * `format/`: manifests, data files and digests. Pure.
//! * `storage/`: the [`Storage`] trait, over memory, a directory or S3.
//! * `error`, `progress`, `rate_limit`: errors, progress reports and pacing.
//! * `cluster/`: scans, retries, and the record of an unfinished restore.
//! * `repository`: reads and extends the chain.
//! * `create`, `verify`, `prune`, `restore/`: the operations.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may unwrap"))]

mod cluster;
mod create;
mod error;
mod format;
mod progress;
mod prune;
mod rate_limit;
mod repository;
mod restore;
mod storage;
#[cfg(test)]
mod tests;
mod verify;

pub use cluster::{RESTORE_KEY, UnfinishedRestore, cancel_restore, unfinished_restore};
pub use create::CreateOptions;
pub use error::BackupError;
pub use format::{
    DataFile, Digest, FORMAT, Keyspace, Manifest, Part, Row, describe_spans, format_time,
};
pub use progress::{Progress, Stage};
pub use prune::{PruneOptions, Pruned};
pub use repository::{Repository, RestorePoint};
pub use restore::{RestoreOptions, Restored};
#[cfg(feature = "object-store")]
pub use storage::{Access, LocationError, S3Options, open};
pub use storage::{FileInfo, MemoryStorage, Storage, StorageError};
