//! `etcd import FILE`. The whole file is checked before the namespace changes.

use std::fs::{File, TryLockError};
use std::path::Path;

use cribwork_backup::{NamespaceImport, Progress, Stage, cancel_import};
use cribwork_client::Client;
use cribwork_client::proto::namespaces::{Accounts, Lease};
use cribwork_etcdfile::{Contents, FileError, Key, SnapshotFile};
use cribwork_namespace::limits::IMPORTED_REVISION_MAX;
use cribwork_types::FeatureLevel;
use serde::Serialize;

use super::import::{Report, id_suffix, left_closed, opening};
use super::replace::confirm_import;
use crate::args::EtcdImport;
use crate::commands::backup::Bar;
use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::{print_fields, warn};

const FILE_CODE: &str = "CW-IMPORT-FILE";
const SAVE_HINT: &str =
    "use a file that `etcdctl snapshot save` has written, or member/snap/db of a stopped member";
/// What a pair takes in a namespace's index, besides its key.
const INDEX_ROW_BYTES: u64 = 64;

#[derive(Serialize)]
struct FileReport {
    #[serde(flatten)]
    common: Report,
    users: usize,
    roles: usize,
    auth_enabled: bool,
}

/// Sums over the keys of a file.
#[derive(Default)]
struct Totals {
    keys: u64,
    bytes: u64,
    index_bytes: u64,
    lost_leases: u64,
}

pub(super) async fn import(
    context: &Context,
    path: &Path,
    flags: &EtcdImport,
) -> Result<(), Failure> {
    let (client, name, bar) = (context.connect().await?, flags.namespace.as_str(), Bar::default());
    bar.begin(Stage::Verify, None);
    let file = open(path, &bar)?;
    let (totals, contents) = (check_limits(&file, path)?, &file.contents);
    bar.clear();
    check_quota(&client, path, totals.index_bytes).await?;
    check_users(&client, path, &contents.accounts).await?;
    let opening = opening(contents.revision, flags.revision_step())?;
    warn_of_risks(context, flags, contents, &totals);
    let (hash, suffix) = (hex::encode(&contents.sha256[..16]), id_suffix(flags.revision_step()));
    let id = format!("etcd-file/{hash}/{}{suffix}", contents.revision);
    let accounts = &contents.accounts;
    if confirm_import(context, &client, flags, &id, totals.keys, accounts).await?.is_break() {
        return Ok(());
    }
    let mut import =
        NamespaceImport::begin_with(&client, &context.runtime, name, id, flags.replace).await?;
    let is_open = import.is_finished();
    import.set_accounts(accounts.clone());
    bar.begin(Stage::Restore, Some(totals.bytes));
    if let Err(failure) = copy(&file, path, &mut import, &bar).await {
        // A file that has changed has another id, so its import could never resume.
        let is_open = is_open
            || (failure.code == FILE_CODE
                && cancel_import(&client, &context.runtime, name).await.is_ok());
        return Err(if is_open { failure } else { left_closed(failure, name) });
    }
    bar.begin(Stage::Compare, None);
    let imported = import.finish(opening).await?;
    bar.clear();
    let report = FileReport {
        common: Report::new(imported, contents.revision, None),
        users: accounts.users.len(),
        roles: accounts.roles.len(),
        auth_enabled: accounts.enabled,
    };
    print_fields(context.global.output, &report)
}

fn warn_of_risks(context: &Context, flags: &EtcdImport, contents: &Contents, totals: &Totals) {
    if !contents.has_checksum {
        warn(
            &context.global,
            "the file has no checksum, like a member's db file: a damaged value cannot be detected, and writes that are only in the member's log are missing; prefer `etcdctl snapshot save`",
        );
    }
    if totals.lost_leases > 0 {
        let count = totals.lost_leases;
        warn(
            &context.global,
            &format!(
                "{count} keys name a lease that the file lacks; as in etcd, they will not expire"
            ),
        );
    }
    if flags.bump_revision.is_none() {
        let text = format!(
            "if the source had writes after revision {}, their revisions can repeat and watchers can miss changes; --bump-revision 1000000000 prevents that",
            contents.revision
        );
        warn(&context.global, &text);
    }
}

fn refusal(path: &Path, why: impl std::fmt::Display, hint: &str) -> Failure {
    Failure::new(FILE_CODE, format!("cannot import {}: {why}", path.display()), hint)
}

fn failure(path: &Path, error: FileError) -> Failure {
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

fn open(path: &Path, bar: &Bar) -> Result<SnapshotFile, Failure> {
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
fn check_limits(file: &SnapshotFile, path: &Path) -> Result<Totals, Failure> {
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
async fn check_quota(client: &Client, path: &Path, needed: u64) -> Result<(), Failure> {
    let quota = client.namespaces().list().await?.first().map_or(0, |it| it.quota_bytes);
    if quota == 0 || needed <= quota {
        return Ok(());
    }
    let why = format!("its keys need an index of {needed} bytes, and etcd_index_max is {quota}");
    Err(refusal(path, why, "raise the cluster setting etcd_index_max"))
}

/// Fails if a node is too old for the file's users. A caller who may not read the status learns that at the last step.
async fn check_users(client: &Client, path: &Path, accounts: &Accounts) -> Result<(), Failure> {
    if accounts.users.len() + accounts.roles.len() > 0
        && let Ok(status) = client.admin().status().await
        && status.feature_level < FeatureLevel::MIGRATION.0
    {
        let why = "it has users or roles, which the cluster cannot store yet";
        return Err(refusal(path, why, "upgrade all nodes, and turn hold_features off"));
    }
    Ok(())
}

async fn copy(
    file: &SnapshotFile,
    path: &Path,
    import: &mut NamespaceImport,
    bar: &Bar,
) -> Result<(), Failure> {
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
