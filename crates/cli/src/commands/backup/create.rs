//! `backup create` and `backup follow`.

use std::sync::Arc;
use std::time::Duration;

use cribwork_backup::{
    Access, Backup, BackupError, CreateOptions, Created, FollowOptions, FullReason, Keys, Omission,
    Repository, describe_ts,
};
use cribwork_types::KeyRange;
use parking_lot::Mutex;
use rustix::fs::Mode;
use serde::Serialize;

use super::progress::Bar;
use super::report::{Chain, Newest};
use super::summary::{Summary, summaries_table};
use super::{open, spans};
use crate::args::{BackupSource, Format, S3};
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::context::signals::Signals;
use crate::output::failure::Failure;
use crate::output::shapes::size;
use crate::output::{line, note, print, print_fields, warn};

const RAW_NOTE: &str =
    "raw keys have no snapshot: their copy is consistent only if no client wrote them meanwhile";

/// The output of `backup create`.
#[derive(Serialize)]
struct Report<'r> {
    /// The newest backup.
    #[serde(flatten)]
    summary: &'r Summary,
    /// The interrupted full backup that the command has completed before it.
    resumed_backup: Option<u64>,
    /// The bytes of keys and values that an interrupted command had stored, and that this one has.
    resumed_bytes: u64,
    copied_bytes: u64,
}

pub(super) fn options(source: BackupSource) -> Result<CreateOptions, Failure> {
    let (BackupSource { keys, rate_limit, max_lag, .. }, defaults) =
        (source, CreateOptions::default());
    let spans = spans(keys)?.unwrap_or(defaults.spans);
    Ok(CreateOptions { spans, bytes_per_second: rate_limit, max_lag, ..defaults })
}

fn open_private(
    context: &Context,
    url: &str,
    s3: S3,
    keys: Keys,
) -> Result<(Repository, Arc<Bar>), Failure> {
    // A backup may hold all the data in plaintext, so only its owner may read it.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let (repository, bar) = open(context, url, s3, Access::Create)?;
    Ok((repository.with_keys(keys), bar))
}

pub(super) async fn create(
    chain @ Chain { context, url, .. }: Chain<'_>,
    s3: S3,
    keys: Keys,
    mut options: CreateOptions,
    full_every: Option<Duration>,
) -> Result<(), Failure> {
    let (repository, bar) = open_private(context, url, s3, keys)?;
    within(context, Kind::Stream, async {
        let client = context.connect().await?;
        if let Some(every) = full_every {
            options.full = repository.is_full_due(&client, &options, every).await?;
        }
        let (resumed, newest) = repository.append(&client, &options).await?;
        chain.succeeded(&client, &repository, &newest).await;
        bar.clear();
        let backups: Vec<&Backup> = resumed.iter().chain([&newest]).collect();
        backups.iter().for_each(|backup| explain(context, backup, options.no_cursor));
        warn_omitted(context, &newest.details.omitted);
        if !options.no_cursor {
            note_cursor(context, &newest.created);
        }
        let summaries: Vec<Summary> = backups.iter().map(|it| Summary::of_backup(it)).collect();
        let resumed_bytes = backups.iter().map(|it| it.resumed_bytes).sum();
        let report = Report {
            summary: &summaries[summaries.len() - 1],
            resumed_backup: resumed.as_ref().map(|it| it.created.manifest.number),
            resumed_bytes,
            copied_bytes: summaries.iter().map(|it| it.bytes).sum::<u64>() - resumed_bytes,
        };
        print(context.global.output, &report, |_| summaries_table(&summaries))
    })
    .await
}

pub(super) async fn follow(
    chain @ Chain { context, url, .. }: Chain<'_>,
    s3: S3,
    keys: Keys,
    options: FollowOptions,
) -> Result<(), Failure> {
    let (repository, bar) = open_private(context, url, s3, keys)?;
    // Each line names what is left out. The reasons are given only when they change.
    let omitted = Mutex::new(Vec::new());
    let report = |outcome: Result<&Backup, &BackupError>| {
        bar.clear();
        match outcome {
            Ok(backup) => {
                let now = &backup.details.omitted;
                if std::mem::replace(&mut *omitted.lock(), now.clone()) != *now {
                    warn_omitted(context, now);
                }
                print_backup(context, backup);
            }
            Err(error) => warn(&context.global, &format!("{error}; trying again")),
        }
    };
    within(context, Kind::Stream, async {
        let client = context.connect().await?;
        let mut signals = Signals::take()?;
        note(&context.global, "writing increments until stopped");
        let work = async |newest: Newest| {
            let report = |outcome: Result<&Backup, &BackupError>| {
                report(outcome);
                newest.send_replace(Some(outcome.cloned().map_err(|it| it.clone().into())));
            };
            repository.append_until(&client, &options, signals.next(), report).await
        };
        let is_complete = chain.following(&client, &repository, work).await?;
        bar.clear();
        if !is_complete {
            warn(&context.global, "stopped without a last increment; the next backup continues the chain");
        }
        let text = "the chain's cursor holds back garbage collection until the next backup, or until it expires; `cribwork backup list --output json` names it";
        note(&context.global, text);
        Ok(())
    })
    .await
}

/// A failure to print does not stop the backups.
fn print_backup(context: &Context, backup: &Backup) {
    explain(context, backup, false);
    let summary = Summary::of_backup(backup);
    let printed = match context.global.output {
        Format::Json => print_fields(Format::Json, &summary),
        Format::Table => line(summary.line().as_bytes()),
    };
    if let Err(failure) = printed {
        warn(&context.global, &failure.message);
    }
}

fn warn_omitted(context: &Context, omitted: &[Omission]) {
    omitted.iter().for_each(|it| warn(&context.global, &format!("the backup leaves out {it}")));
}

/// Says what the summary of a backup does not. `expects_gap` is true if the options cause one.
fn explain(context: &Context, Backup { created, resumed_bytes, .. }: &Backup, expects_gap: bool) {
    let manifest = &created.manifest;
    if *resumed_bytes > 0 {
        let (ts, kept) = (describe_ts(manifest.ts()), size(*resumed_bytes));
        note(
            &context.global,
            &format!("resumed the interrupted backup at {ts}, of which {kept} were stored"),
        );
    }
    let has_keys = |span: &KeyRange| {
        manifest.parts.iter().any(|it| it.file.is_some() && span.covers(&it.span))
    };
    let mut empty = manifest.spans.clone();
    empty
        .retain(|span| *span != KeyRange::all() && manifest.increment.is_none() && !has_keys(span));
    for span in super::unmatched::describe(&empty) {
        warn(&context.global, &format!("the cluster has no key in {span}"));
    }
    let gap = created.gap.map(|gap| format!("; the times from {gap} cannot be restored"));
    match &created.full_reason {
        Some(FullReason::Requested) if gap.is_some() && !expects_gap => {
            warn(&context.global, &format!("this is a full backup{}", gap.unwrap_or_default()));
        }
        None | Some(FullReason::First | FullReason::Requested) => {}
        Some(reason) => {
            let text = format!("this is a full backup because {reason}{}", gap.unwrap_or_default());
            warn(&context.global, &text);
        }
    }
    if manifest.raw_rows() > 0 {
        note(&context.global, RAW_NOTE);
    }
}

fn note_cursor(context: &Context, created: &Created) {
    let text = match (&created.manifest.cursor, created.max_lag) {
        (Some(name), Some(max_lag)) => format!(
            "the cursor {name} holds back garbage collection in the whole cluster until the next backup, for up to {} (--max-lag); --no-cursor avoids that for a single backup",
            humantime::format_duration(max_lag)
        ),
        _ => "the cluster cannot keep the changes after this backup, so the next one will be a full backup".to_owned(),
    };
    note(&context.global, &text);
}
