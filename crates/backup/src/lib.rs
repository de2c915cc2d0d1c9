//! Full and incremental backups of a cluster, and restores. All run as an ordinary client: nodes never see the backup's storage.
//!
//! A [`Repository`] is one location with a chain of numbered backups. `docs/backup.md` is the user's guide, and
//! `docs/reference/backup-format.md` specifies the files.
//!
//! The modules, lowest first:
//!
//! * `format/`: manifests, data files, digests and encryption. Pure.
//! * `storage/`: the [`Storage`] trait, over memory, a directory or an object store.
//! * `error`, `progress`, `rate_limit`: errors, progress reports and pacing.
//! * `cluster/`: scans, retries, the record of an unfinished restore, and imports into etcd namespaces.
//! * `repository`, `namespace_files`: read and write the files of the chain.
//! * `chain/`: how backups continue each other, and which times they cover.
//! * `merge/`: the state at one time, from a full backup and its increments.
//! * `create/`, `verify`, `prune`, `restore/`: the operations.
//! * `report`: tells the cluster their results.
//! * `compat`: the released forms of the operations.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may unwrap"))]

mod chain;
mod cluster;
mod compat;
mod create;
mod error;
mod format;
mod merge;
mod namespace_files;
mod progress;
mod prune;
mod rate_limit;
mod report;
mod repository;
mod restore;
mod storage;
#[cfg(test)]
mod tests;
mod verify;

pub use chain::{Check, Entry, Interval, RestorePoint, Selection, Survey};
pub use cluster::{
    Imported, NamespaceImport, RESTORE_KEY, UnfinishedRestore, cancel_import, cancel_restore,
    release_holds, unfinished_restore,
};
#[doc(hidden)]
pub use cluster::{Replacement, delete_namespace, is_as_imported, is_being_deleted, is_deleted};
pub use compat::Row;
#[doc(hidden)]
pub use create::Backup;
pub use create::{CreateOptions, Created, FollowEvent, FollowOptions, FullReason};
pub use error::BackupError;
pub use format::{
    DataFile, Digest, FORMAT, Increment, KeyKind as Keyspace, LeaseTable, Manifest,
    NamespaceBackup, Part, describe_spans, describe_ts, format_time,
};
#[doc(hidden)]
pub use format::{Details, KeyKind, Keys, NewKey, Omission, OmissionKind, SavedKeyspace};
pub use progress::{Progress, Stage};
#[doc(hidden)]
pub use prune::Spared;
pub use prune::{PruneOptions, Pruned};
#[doc(hidden)]
pub use report::Reporter;
pub use repository::{Repository, Scratch};
#[doc(hidden)]
pub use restore::namespaces::{PlannedNamespace, unfinished_namespace_restores};
#[doc(hidden)]
pub use restore::{Choice, Contents, Records, RestoredSecurity, RestoredSetting, Scope};
pub use restore::{
    NamespaceOptions, REVISION_JUMP, RestoreOptions, Restored, cancel_namespace_restores,
};
#[cfg(feature = "object-store")]
#[doc(hidden)]
pub use storage::canonical_location;
#[cfg(feature = "object-store")]
pub use storage::{Access, LocationError, S3Options, open, open_with_retry_time};
pub use storage::{FileInfo, MemoryStorage, Storage, StorageError};
