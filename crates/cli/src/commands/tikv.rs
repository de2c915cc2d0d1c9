//! `tikv import` and `tikv export`. Both clusters speak one protocol, so the commands differ only in their direction.
//!
//! - `rows`: when two rows count as equal.
//! - `side`: reads and writes one of the clusters.
//! - `pass`: one pass over both clusters, which writes or reports their differences.
//! - `loss`: what a copy deletes and overwrites.
//! - `checkpoint`: the file from which a command resumes.
//! - `connect`: the client for TiKV.

mod checkpoint;
mod connect;
mod loss;
mod pass;
mod rows;
mod side;

use std::ops::ControlFlow;
use std::pin::pin;
use std::time::Duration;

use cribwork_client::ClientError;
use cribwork_types::{KeyRange, Timestamp};
use futures::TryStreamExt;
use serde::Serialize;

use self::checkpoint::Checkpoint;
use self::loss::Places;
use self::pass::{Mode, pass};
use self::side::Side;
use super::data::span::with_prefix;
use crate::args::{Tikv, TikvCopy};
use crate::context::Context;
use crate::context::consent::place;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::shapes::size;
use crate::output::{hex, note, print_fields};

/// Time between two lines of progress.
const PROGRESS_PERIOD: Duration = Duration::from_secs(5);

/// The output of both commands.
#[derive(Default, Serialize)]
struct Report {
    /// The source's timestamp; null for raw keys.
    snapshot: Option<u64>,
    resumed: bool,
    /// The keys that this run has written and deleted.
    written: u64,
    deleted: u64,
    /// The keys that both clusters have, and their size with the values.
    verified: u64,
    bytes: u64,
}

pub(crate) async fn tikv(context: &Context, command: Tikv) -> Result<(), Failure> {
    let (addresses, flags, is_import) = match command {
        Tikv::Import { from, copy } => (from, copy, true),
        Tikv::Export { to, copy } => (to, copy, false),
    };
    let theirs = connect::tikv(context, &addresses, &flags).await?;
    connect::check_raw_only(context, &theirs, &flags, !is_import && flags.replace).await?;
    within(context, Kind::Stream, async {
        let (client, keyspace) = (context.connect().await?, context.global.keyspace.as_deref());
        let ours = Side::new(context, "this cluster", client, keyspace, &flags).await?;
        if ours.id == theirs.id {
            let hint = "name TiKV's PD in --from or --to, and Cribwork in --endpoints";
            return Err(Failure::usage("the source and the target are the same", hint));
        }
        let (source, target) = if is_import { (theirs, ours) } else { (ours, theirs) };
        let here = place("the cluster", &context.global.endpoints.join(","), keyspace);
        let there = place("TiKV", &addresses, flags.tikv_keyspace.as_deref());
        let places = match is_import {
            true => Places { source: there, target: here },
            false => Places { source: here, target: there },
        };
        Box::pin(run(context, source, &target, &flags, &places)).await
    })
    .await
}

async fn run(
    context: &Context,
    mut source: Side,
    target: &Side,
    flags: &TikvCopy,
    places: &Places,
) -> Result<(), Failure> {
    let span = flags.prefix.clone().map_or_else(KeyRange::all, with_prefix);
    let keys = if flags.txn { "txn".to_owned() } else { format!("raw {}", flags.cf.name()) };
    let job =
        format!("{keys} keys under 0x{} from {} to {}", hex(&span.start), source.id, target.id);
    let found = Checkpoint::load(&flags.state, &job)?.filter(|_| !flags.replace);
    let mut report = Report { resumed: found.is_some(), ..Report::default() };
    if !report.resumed && !flags.replace && target.has_keys(&span).await? {
        let hint = "pass --replace to overwrite and delete them, or select other keys with --prefix or a keyspace";
        return Err(Failure::new(
            "CW-TIKV-NOT-EMPTY",
            format!("{} already has such keys", target.name),
            hint,
        ));
    }
    let checkpoint = match found {
        Some(checkpoint) => checkpoint,
        None if flags.txn => {
            Checkpoint::new(job, Some(source.client.timestamp().await?.get()), &span.start)
        }
        None => Checkpoint::new(job, None, &span.start),
    };
    (report.snapshot, source.snapshot) = (checkpoint.snapshot, checkpoint.snapshot.map(Timestamp));
    let hold = match source.snapshot {
        Some(ts) => {
            Some(source.client.keep_versions(ts, Duration::MAX).await.map_err(lost_snapshot)?)
        }
        None => None,
    };
    check_snapshot(&source).await?;
    let rest = checkpoint.next().map(|start| KeyRange { start, end: span.end.clone() });
    let outcome = match loss::confirm(context, flags, places, (&source, target), &span, rest).await
    {
        Ok(ControlFlow::Continue(())) => {
            Ok(Some(copy(context, &source, target, flags, span, checkpoint, report).await?))
        }
        stopped => stopped.map(|_| None),
    };
    if let Some(hold) = hold {
        hold.release().await;
    }
    outcome?.map_or(Ok(()), |report| print_fields(context.global.output, &report))
}

/// Writes what remains after `checkpoint`, and compares all of `span`.
async fn copy(
    context: &Context,
    source: &Side,
    target: &Side,
    flags: &TikvCopy,
    span: KeyRange,
    mut checkpoint: Checkpoint,
    mut report: Report,
) -> Result<Report, Failure> {
    checkpoint.save(&flags.state)?;
    if let Some(start) = checkpoint.next() {
        let mut progress =
            Progress::start(context, if report.resumed { "resuming" } else { "copying" });
        let mut steps =
            pin!(pass(source, target, KeyRange { start, end: span.end.clone() }, Mode::Write));
        while let Some(step) = steps.try_next().await? {
            checkpoint.advance(step.next.as_deref());
            checkpoint.save(&flags.state)?;
            (report.written, report.deleted) =
                (report.written + step.written, report.deleted + step.deleted);
            progress.add(step.keys, step.bytes);
        }
    }
    let mut progress = Progress::start(context, "verifying");
    let mut steps = pin!(pass(source, target, span, Mode::Compare));
    while let Some(step) = steps.try_next().await? {
        progress.add(step.keys, step.bytes);
    }
    check_snapshot(source).await?;
    target.client.wait_for_cleanup().await;
    Checkpoint::remove(&flags.state)?;
    Ok(Report { verified: progress.keys, bytes: progress.bytes, ..report })
}

/// Fails if garbage collection has passed the snapshot. TiKV serves such a read without an error, and applications that
/// collect garbage themselves ignore service safe points.
async fn check_snapshot(source: &Side) -> Result<(), Failure> {
    let Some(ts) = source.snapshot else { return Ok(()) };
    match source.client.gc_safe_point().await? {
        point if point > ts => Err(collected(format!("{ts} is below the GC safe point {point}"))),
        _ => Ok(()),
    }
}

fn lost_snapshot(error: ClientError) -> Failure {
    match error {
        ClientError::Invalid { why, .. } => collected(why),
        error => error.into(),
    }
}

fn collected(why: String) -> Failure {
    let hint = "run the command with --replace, which takes a new snapshot and writes only the differences";
    Failure::new("CW-TIKV-SNAPSHOT", format!("the source no longer has the snapshot: {why}"), hint)
}

/// Prints lines on stderr, because a move usually runs with its output in a log.
struct Progress<'c> {
    context: &'c Context,
    stage: &'static str,
    printed_at: Duration,
    keys: u64,
    bytes: u64,
}

impl<'c> Progress<'c> {
    fn start(context: &'c Context, stage: &'static str) -> Self {
        note(&context.global, stage);
        Self { context, stage, printed_at: context.runtime.now(), keys: 0, bytes: 0 }
    }

    fn add(&mut self, keys: u64, bytes: u64) {
        (self.keys, self.bytes) = (self.keys + keys, self.bytes + bytes);
        let now = self.context.runtime.now();
        if now >= self.printed_at + PROGRESS_PERIOD {
            self.printed_at = now;
            note(
                &self.context.global,
                &format!("{}: {} keys, {}", self.stage, self.keys, size(self.bytes)),
            );
        }
    }
}
