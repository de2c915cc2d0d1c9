//! `restore`, and the line of `status` about an unfinished one.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

use cribwork_backup::{
    Access, BackupError, Imported, NamespaceOptions, REVISION_JUMP, Repository, RestoreOptions,
    Restored, Selection, UnfinishedRestore, cancel_namespace_restores, cancel_restore, describe_ts,
    format_time, unfinished_restore,
};
use cribwork_server::parse_size;
use cribwork_types::RuntimeExt;
use serde::Serialize;

use super::progress::Bar;
use super::summary::{self, Span};
use super::{open, scratch, spans};
use crate::args::{Format, Restore};
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::{line, note, print_fields};

/// How long `status` waits for the record of a restore.
const STATUS_WAIT: Duration = Duration::from_millis(500);

/// The output of `restore`.
#[derive(Serialize)]
struct Report {
    backup: u64,
    timestamp: u64,
    time: String,
    /// The full backup that the restore started with.
    full_backup: u64,
    /// The backup whose raw keys were restored.
    raw_backup: u64,
    raw_timestamp: u64,
    resumed: bool,
    txn_rows: u64,
    raw_rows: u64,
    expired_rows: u64,
    written_bytes: u64,
    /// Of the transactional keys, as read back from the cluster.
    digest: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    namespaces: Vec<Namespace>,
}

/// A restored etcd namespace, which is also the output of `restore --namespace`.
#[derive(Serialize)]
struct Namespace {
    namespace: String,
    /// The revision that was restored.
    source_revision: i64,
    /// The revision at which the namespace was opened.
    revision: i64,
    keys: u64,
    leases: u64,
    resumed: bool,
    compared: bool,
}

impl From<Imported> for Namespace {
    fn from(Imported { name, revision, keys, leases, resumed, compared }: Imported) -> Self {
        let source_revision = revision - REVISION_JUMP;
        Self { namespace: name, source_revision, revision, keys, leases, resumed, compared }
    }
}

/// An unfinished restore, in the output of `status` and `restore --cancel`.
#[derive(Serialize)]
pub(crate) struct Unfinished {
    timestamp: u64,
    spans: Vec<Span>,
    pub(crate) description: String,
}

impl From<UnfinishedRestore> for Unfinished {
    fn from(restore: UnfinishedRestore) -> Self {
        let (spans, description) = (summary::spans(&restore.spans), restore.to_string());
        Self { timestamp: restore.timestamp, spans, description }
    }
}

pub(crate) async fn restore(context: &Context, flags: Restore) -> Result<(), Failure> {
    let Restore { url, to, keys, namespace, target, revision, rate_limit, cancel: _, temp_dir, s3 } =
        flags;
    let Some(url) = url else { return within(context, Kind::BulkWrite, cancel(context)).await };
    let spans = spans(keys)?;
    let (repository, bar) = open(context, &url, s3, Access::Existing)?;
    let repository = repository.with_scratch(scratch(temp_dir));
    let selection = repository.select(to.unwrap_or_default()).await?;
    if let Some(name) = namespace {
        let (name, target) = (name.to_string(), target.map(|name| name.to_string()));
        let options = NamespaceOptions { name, target, revision, bytes_per_second: rate_limit };
        let restore = restore_namespace(context, &repository, &bar, &selection, &options);
        return within(context, Kind::Stream, restore).await;
    }
    within(context, Kind::Stream, async {
        let client = context.connect().await?;
        let selection = match unfinished_restore(&client).await? {
            Some(unfinished) => repository.select_resumed(selection, &unfinished).await?,
            None => selection,
        };
        let settings = match client.admin().config("", None).await {
            Err(error) if error.is_denied() => {
                let text = "without the right operate, the target is not split in advance";
                note(&context.global, text);
                Vec::new()
            }
            settings => settings?,
        };
        let settings: BTreeMap<_, _> = settings.into_iter().map(|it| (it.key, it.value)).collect();
        // Half of the split size leaves room to grow.
        let split_size = settings.get("split_size").and_then(|size| parse_size(size).ok());
        let range_bytes = split_size.and_then(|size| NonZeroU64::new(size / 2));
        let options = RestoreOptions { spans, bytes_per_second: rate_limit, range_bytes };
        let restored = repository.restore(&selection, &client, &options).await;
        bar.clear();
        let restored = restored.map_err(|error| failure(error, bar.has_begun_to_write()))?;
        for (name, source) in &selection.raw.settings {
            if let Some(here) = settings.get(name).filter(|here| *here != source) {
                let text = format!(
                    "the setting {name} is {here} in this cluster, and was {source} in the source"
                );
                note(&context.global, &text);
            }
        }
        if selection.raw.ts() != selection.ts {
            let (number, ts) = (selection.raw.number, describe_ts(selection.raw.ts()));
            let text =
                format!("raw keys have no history: they are those of backup {number}, at {ts}");
            note(&context.global, &text);
        }
        print_fields(context.global.output, &Report::new(&selection, restored))
    })
    .await
}

async fn restore_namespace(
    context: &Context,
    repository: &Repository,
    bar: &Bar,
    selection: &Selection,
    options: &NamespaceOptions,
) -> Result<(), Failure> {
    let restored =
        repository.restore_namespace(selection, &context.connect().await?, options).await;
    bar.clear();
    let restored = restored.map_err(|error| failure(error, bar.has_begun_to_write()))?;
    print_fields(context.global.output, &Namespace::from(restored))
}

impl Report {
    fn new(selection: &Selection, restored: Restored) -> Self {
        let Restored { resumed, txn_digest, raw_rows, expired_rows, written_bytes, namespaces } =
            restored;
        Self {
            backup: selection.backup.number,
            timestamp: selection.ts.get(),
            time: format_time(selection.ts),
            full_backup: selection.full.number,
            raw_backup: selection.raw.number,
            raw_timestamp: selection.raw.timestamp,
            resumed,
            txn_rows: txn_digest.rows,
            raw_rows,
            expired_rows,
            written_bytes,
            digest: format!("{:032x}", txn_digest.hash),
            namespaces: namespaces.into_iter().map(Namespace::from).collect(),
        }
    }
}

/// Says what state a failure leaves the cluster in.
fn failure(error: BackupError, has_begun: bool) -> Failure {
    let is_unfinished = has_begun && error != BackupError::Superseded;
    let mut failure = Failure::from(error);
    if is_unfinished {
        failure.message +=
            "; the restore is unfinished, and the cluster may hold part of the backup";
        failure.hint +=
            "; then run the command again to resume, or delete the restored keys to start over";
    }
    failure
}

async fn cancel(context: &Context) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Cancelled {
        cancelled: Option<Unfinished>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        namespaces: Vec<String>,
    }
    let client = context.connect().await?;
    let cancelled = cancel_restore(&client).await?.map(Unfinished::from);
    let namespaces = cancel_namespace_restores(&client, &context.runtime).await?;
    if context.global.output == Format::Json {
        return print_fields(Format::Json, &Cancelled { cancelled, namespaces });
    }
    for name in &namespaces {
        line(
            format!("cancelled the restore of etcd namespace {name}, and deleted its keys")
                .as_bytes(),
        )?;
    }
    match cancelled {
        None if namespaces.is_empty() => line(b"the cluster has no unfinished restore"),
        None => Ok(()),
        Some(it) => {
            line(format!("cancelled {}; the keys that it wrote stay", it.description).as_bytes())
        }
    }
}

/// The cluster's unfinished restore; `None` also if the cluster does not respond at once.
pub(crate) async fn unfinished(context: &Context) -> Option<Unfinished> {
    let read = async { unfinished_restore(&context.connect().await.ok()?).await.ok()? };
    let limit = STATUS_WAIT.min(context.global.timeout() / 4);
    context.runtime.timeout(limit, read).await.ok()?.map(Unfinished::from)
}
