//! Checks a snapshot file of etcd, and copies it into a namespace.

use std::fs::{File, TryLockError};
use std::path::Path;

use cribwork_backup::{NamespaceImport, Progress};
use cribwork_client::Client;
use cribwork_client::proto::namespaces::{Accounts, Lease};
use cribwork_etcdfile::{FileError, Key, SnapshotFile};
use cribwork_namespace::limits::IMPORTED_REVISION_MAX;
use cribwork_types::FeatureLevel;

use crate::TransferError;

pub const FILE_CODE: &str = "CW-IMPORT-FILE";
const SAVE_HINT: &str =
    "use a file that `etcdctl snapshot save` has written, or member/snap/db of a stopped member";
/// What a pair takes in a namespace's index, besides its key.
const INDEX_ROW_BYTES: u64 = 64;

/// Sums over the keys of a file.
#[derive(Default)]
pub struct Totals {
    pub keys: u64,
    pub bytes: u64,
    pub index_bytes: u64,
    pub lost_leases: u64,
}

fn refusal(path: &Path, why: impl std::fmt::Display, hint: &str) -> TransferError {
    TransferError::new(FILE_CODE, format!("cannot import {}: {why}", path.display()), hint)
}

fn failure(path: &Path, error: FileError) -> TransferError {
    let hint = match error {
        FileError::Foreign(_) => SAVE_HINT,
        FileError::Truncated { .. } | FileError::Damaged(_) => {
            "copy the file again, or save a new snapshot"
        }
        FileError::OverLimit(_) => {
            "a namespace cannot hold that: change it in etcd, and save a new snapshot"
        }
        FileError::Read(_) => "check the path and its permissions",
        FileError::Sort(_) => "set TMPDIR to a directory with free space",
    };
    refusal(path, error, hint)
}

pub fn open(path: &Path, bar: &dyn Progress) -> Result<SnapshotFile, TransferError> {
    let unreadable = |error| failure(path, FileError::Read(error));
    if !path.metadata().map_err(unreadable)?.is_file() {
        return Err(refusal(path, "it is not a regular file", SAVE_HINT));
    }
    let file = File::open(path).map_err(unreadable)?;
    // etcd holds an exclusive lock. Some file systems have no locks, which is no reason to refuse.
    if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
        return Err(refusal(path, "a running etcd is using it", SAVE_HINT));
    }
    SnapshotFile::open(file, &std::env::temp_dir(), &|bytes| bar.advance(bytes))
        .map_err(|error| failure(path, error))
}

/// Fails on anything that the namespace would refuse halfway.
pub fn check_limits(file: &SnapshotFile, path: &Path) -> Result<Totals, TransferError> {
    let (of_file, mut totals) = (|error| failure(path, error), Totals::default());
    if file.contents.revision >= IMPORTED_REVISION_MAX {
        return Err(of_file(FileError::OverLimit(format!(
            "a revision of {IMPORTED_REVISION_MAX} or more"
        ))));
    }
    for key in file.keys().map_err(of_file)? {
        let Key { key, value_bytes, has_lost_lease, .. } = key.map_err(of_file)?;
        NamespaceImport::check_size(&key, value_bytes as usize)?;
        totals.keys += 1;
        totals.bytes += key.len() as u64 + value_bytes;
        totals.index_bytes += key.len() as u64 + INDEX_ROW_BYTES;
        totals.lost_leases += u64::from(has_lost_lease);
    }
    Ok(totals)
}

/// All namespaces have the same quota. If none is in use yet, it is unknown, and the import stops when it gets there.
pub async fn check_quota(client: &Client, path: &Path, needed: u64) -> Result<(), TransferError> {
    let quota = client.namespaces().list().await?.first().map_or(0, |it| it.quota_bytes);
    if quota == 0 || needed <= quota {
        return Ok(());
    }
    let why = format!("its keys need an index of {needed} bytes, and etcd_index_max is {quota}");
    Err(refusal(path, why, "raise the cluster setting etcd_index_max"))
}

/// Fails if a node is too old for the file's users. A caller who may not read the status learns that at the last step.
pub async fn check_users(
    client: &Client,
    path: &Path,
    accounts: &Accounts,
) -> Result<(), TransferError> {
    if accounts.users.len() + accounts.roles.len() > 0
        && let Ok(status) = client.admin().status().await
        && status.feature_level < FeatureLevel::MIGRATION.0
    {
        let why = "it has users or roles, which the cluster cannot store yet";
        return Err(refusal(path, why, "upgrade all nodes, and turn hold_features off"));
    }
    Ok(())
}

pub async fn copy(
    file: &SnapshotFile,
    path: &Path,
    import: &mut NamespaceImport,
    bar: &dyn Progress,
) -> Result<(), TransferError> {
    let of_file = |error| failure(path, error);
    for key in file.keys().map_err(of_file)? {
        let pair = key.and_then(|key| file.pair(&key)).map_err(of_file)?;
        bar.advance((pair.key.len() + pair.value.len()) as u64);
        import.add_pair(pair).await?;
    }
    for (&id, &ttl) in &file.contents.leases {
        import.add_lease(Lease { id, ttl }).await?;
    }
    Ok(())
}
