//! `backup create` and `backup follow`.

use std::sync::Arc;

use cribwork_backup::{
    Access, CreateOptions, Created, FollowEvent, FollowOptions, FullReason, Repository,
};
use rustix::fs::Mode;

use super::progress::Bar;
use super::summary::{Summary, summaries_table};
use super::{open, spans};
use crate::args::{BackupSource, Format, S3};
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::context::signals::Signals;
use crate::output::failure::Failure;
use crate::output::{line, note, print, print_fields, warn};

const RAW_NOTE: &str =
    "raw keys have no snapshot: their copy is consistent only if no client wrote them meanwhile";

pub(super) fn options(source: BackupSource) -> Result<CreateOptions, Failure> {
    let (BackupSource { keys, rate_limit, max_lag }, defaults) = (source, CreateOptions::default());
    let spans = spans(keys)?.unwrap_or(defaults.spans);
    Ok(CreateOptions { spans, bytes_per_second: rate_limit, max_lag, ..defaults })
}

fn open_private(context: &Context, url: &str, s3: S3) -> Result<(Repository, Arc<Bar>), Failure> {
    // A backup holds all the data in plaintext, so only its owner may read it.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    open(context, url, s3, Access::Create)
}

pub(super) async fn create(
    context: &Context,
    url: &str,
    s3: S3,
    options: CreateOptions,
) -> Result<(), Failure> {
    let (repository, bar) = open_private(context, url, s3)?;
    within(context, Kind::Stream, async {
        let client = context.connect().await?;
        let created = repository.create(&client, &options).await?;
        bar.clear();
        explain(context, &created);
        if !options.no_cursor {
            note_cursor(context, &created);
        }
        let summary = Summary::new(&created.manifest).with_gap(created.gap);
        print(context.global.output, &summary, |it| summaries_table(std::slice::from_ref(it)))
    })
    .await
}

pub(super) async fn follow(
    context: &Context,
    url: &str,
    s3: S3,
    options: FollowOptions,
) -> Result<(), Failure> {
    let (repository, bar) = open_private(context, url, s3)?;
    let report = |event: FollowEvent<'_>| {
        bar.clear();
        match event {
            FollowEvent::Created(created) => print_backup(context, created),
            FollowEvent::Retrying(error) => {
                warn(&context.global, &format!("{error}; trying again"))
            }
        }
    };
    within(context, Kind::Stream, async {
        let client = context.connect().await?;
        let mut signals = Signals::take()?;
        note(&context.global, "writing increments until stopped");
        let is_complete = repository.follow(&client, &options, signals.next(), report).await?;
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
fn print_backup(context: &Context, created: &Created) {
    explain(context, created);
    let summary = Summary::new(&created.manifest).with_gap(created.gap);
    let printed = match context.global.output {
        Format::Json => print_fields(Format::Json, &summary),
        Format::Table => line(summary.line().as_bytes()),
    };
    if let Err(failure) = printed {
        warn(&context.global, &failure.message);
    }
}

/// Says what the summary of a backup does not.
fn explain(context: &Context, created: &Created) {
    let gap = created.gap.map(|gap| format!("; the times from {gap} cannot be restored"));
    match &created.full_reason {
        None | Some(FullReason::First | FullReason::Requested) => {}
        Some(reason) => {
            let text = format!("this is a full backup because {reason}{}", gap.unwrap_or_default());
            warn(&context.global, &text);
        }
    }
    if created.manifest.raw_rows() > 0 {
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
