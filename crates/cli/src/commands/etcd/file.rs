//! `etcd import FILE`. The whole file is checked before the namespace changes.

use std::path::Path;

use cribwork_backup::{NamespaceImport, Progress, Stage, cancel_import};
use cribwork_etcdfile::Contents;
use cribwork_transfer::etcd::file::{
    FILE_CODE, Totals, check_limits, check_quota, check_users, copy, open,
};
use serde::Serialize;

use super::import::{Report, id_suffix, left_closed, opening};
use super::replace::confirm_import;
use crate::args::EtcdImport;
use crate::commands::backup::Bar;
use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::{print_fields, warn};

#[derive(Serialize)]
struct FileReport {
    #[serde(flatten)]
    common: Report,
    users: usize,
    roles: usize,
    auth_enabled: bool,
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
    if let Err(failure) = copy(&file, path, &mut import, &bar).await.map_err(Failure::from) {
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
