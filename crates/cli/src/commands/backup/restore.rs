//! `restore`, and the line of `status` about an unfinished one.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

use cribwork_backup::{
    Access, BackupError, RestoreOptions, Restored, Selection, UnfinishedRestore, cancel_restore,
    describe_ts, format_time, unfinished_restore,
};
use cribwork_server::parse_size;
use cribwork_types::RuntimeExt;
use serde::Serialize;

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
    let Restore { url, to, keys, rate_limit, cancel: _, temp_dir, s3 } = flags;
    let Some(url) = url else { return within(context, Kind::Write, cancel(context)).await };
    let spans = spans(keys)?;
    let (repository, bar) = open(context, &url, s3, Access::Existing)?;
    let repository = repository.with_scratch(scratch(temp_dir));
    let selection = repository.select(to.unwrap_or_default()).await?;
    within(context, Kind::Stream, async {
        let client = context.connect().await?;
        let selection = match unfinished_restore(&client).await? {
            Some(unfinished) => repository.select_resumed(selection, &unfinished).await?,
            None => selection,
        };
        let settings = client.admin().config("", None).await?;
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

impl Report {
    fn new(selection: &Selection, restored: Restored) -> Self {
        let Restored { resumed, txn_digest, raw_rows, expired_rows, written_bytes } = restored;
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
    }
    let cancelled = cancel_restore(&context.connect().await?).await?.map(Unfinished::from);
    match (context.global.output, cancelled) {
        (Format::Json, cancelled) => print_fields(Format::Json, &Cancelled { cancelled }),
        (Format::Table, None) => line(b"the cluster has no unfinished restore"),
        (Format::Table, Some(it)) => {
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
