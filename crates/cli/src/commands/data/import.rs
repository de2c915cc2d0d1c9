//! `import`: writes the rows of a file to the cluster.
//!
//! A dedicated thread reads and parses the next batch while the current one is written. Batches are written in order,
//! so the last line for a key wins, and after a failure the written rows are a prefix of the input.

use std::io::IsTerminal;
use std::path::Path;

use cribwork_client::bulk::{BulkError, BulkRow, BulkWriter, Expiry};
use cribwork_client::{Client, ClientError};
use cribwork_types::RuntimeExt;
use serde::Serialize;
use tokio::sync::mpsc;

use super::Api;
use super::formats::{Problem, Reader, Row, Warnings};
use super::input::{self, BAD_INPUT, Source};
use super::progress::Progress;
use crate::args::{Family, Format, ImportOptions};
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::{line, note, print_fields, warn};

/// A batch is full at either limit.
const BATCH_ROWS_MAX: usize = 8192;
const BATCH_BYTES_MAX: usize = 4 << 20;
const QUEUED_BATCHES_MAX: usize = 1;

#[derive(Serialize)]
struct Imported {
    rows: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
}

#[derive(Debug, Default)]
struct Batch {
    rows: Vec<BulkRow>,
    /// The line of each row.
    lines: Vec<u64>,
    bytes: usize,
    /// Set in the last batch: `Ok` at the end of the input, or the problem of the next row.
    end: Option<Result<(), Problem>>,
    /// Set in the last batch.
    warnings: Warnings,
}

pub(super) async fn import(
    context: &Context,
    api: Api,
    path: &Path,
    options: ImportOptions,
) -> Result<(), Failure> {
    let is_stdin = path == Path::new("-");
    let source = input::open(path)?;
    let file = if is_stdin { Path::new("/dev/stdin") } else { path }.metadata().ok();
    let mut progress = Progress::new(context, file.filter(|it| it.is_file()).map(|it| it.len()));
    if is_stdin && std::io::stdin().is_terminal() {
        note(&context.global, "reading rows from the terminal; end with Ctrl-D");
        progress.hide_bar();
    }
    let dry_run = options.dry_run;
    let work = async {
        let client = if dry_run { None } else { Some(context.connect().await?) };
        let queue = start_reading(context, progress.counted(source), api, options);
        write_all(context, client.as_ref(), api, queue, &mut progress).await?;
        let rows = progress.rows();
        match context.global.output {
            Format::Json => print_fields(Format::Json, &Imported { rows, dry_run }),
            Format::Table if dry_run => line(checked(rows).as_bytes()),
            Format::Table => line(written(rows).as_bytes()),
        }
    };
    if dry_run { work.await } else { within(context, Kind::Stream, work).await }
}

fn written(rows: u64) -> String {
    match rows {
        1 => "1 row was written".to_owned(),
        rows => format!("{rows} rows were written"),
    }
}

fn checked(rows: u64) -> String {
    format!("{rows} {} would be written", if rows == 1 { "row" } else { "rows" })
}

fn start_reading(
    context: &Context,
    source: Source,
    api: Api,
    options: ImportOptions,
) -> mpsc::Receiver<Batch> {
    let (batches, queue) = mpsc::channel(QUEUED_BATCHES_MAX);
    let read = async move {
        let mut reader = Reader::new(source, api, options);
        loop {
            let batch = read_batch(&mut reader, api);
            let is_last = batch.end.is_some();
            if batches.send(batch).await.is_err() || is_last {
                return;
            }
        }
    };
    context.runtime.spawn_worker("import", Box::pin(read));
    queue
}

fn read_batch(reader: &mut Reader, api: Api) -> Batch {
    let mut batch = Batch::default();
    while batch.end.is_none() && batch.rows.len() < BATCH_ROWS_MAX && batch.bytes < BATCH_BYTES_MAX
    {
        match reader.next().and_then(|row| row.map(|row| with_family(row, api)).transpose()) {
            Ok(Some((family, row))) => {
                batch.bytes += row.key.len() + row.value.len();
                batch.lines.push(reader.line());
                batch.rows.push(BulkRow {
                    key: row.key,
                    value: (!row.deleted).then_some(row.value),
                    family: family.name(),
                    expiry: Expiry::After(row.ttl),
                });
            }
            Ok(None) => batch.end = Some(Ok(())),
            Err(Problem { why, hint }) => {
                batch.end = Some(Err(Problem::new(format!("line {}: {why}", reader.line()), hint)));
            }
        }
    }
    if batch.end.is_some() {
        batch.warnings = std::mem::take(&mut reader.warnings);
    }
    batch
}

/// Checks that the API can write the row, and determines its column family.
fn with_family(row: Row, api: Api) -> Result<(Family, Row), Problem> {
    match api {
        Api::Raw(_) if row.deleted => Err(Problem::new(
            "the row is a deletion from a feed",
            "replay a feed with `txn import`",
        )),
        Api::Raw(default) => Ok((row.family.or(default).unwrap_or_default(), row)),
        Api::Txn if row.ttl.is_zero() && row.family.unwrap_or_default() == Family::Default => {
            Ok((Family::Default, row))
        }
        Api::Txn => Err(Problem::new(
            "the row has a ttl or cf, which only `kv import` supports",
            "use `kv import`, or remove those fields",
        )),
    }
}

/// Writes all batches. Without a client, it only counts their rows.
async fn write_all(
    context: &Context,
    client: Option<&Client>,
    api: Api,
    mut queue: mpsc::Receiver<Batch>,
    progress: &mut Progress<'_>,
) -> Result<(), Failure> {
    let end = loop {
        let Some(batch) = queue.recv().await else {
            break Err(Problem::new(
                "reading stopped before the end of the input",
                "this is a bug; please report it",
            ));
        };
        if let Some(client) = client
            && let Err(error) = write_batch(context, client, api, &batch).await
        {
            return Err(write_failure(error, api, &batch.lines, progress.rows()));
        }
        progress.add_rows(batch.rows.len() as u64);
        if let Some(end) = batch.end {
            progress.clear();
            batch.warnings.iter().for_each(|warning| warn(&context.global, warning));
            break end;
        }
    };
    let done = if client.is_some() { written(progress.rows()) } else { checked(progress.rows()) };
    end.map_err(|Problem { why, hint }| Failure::new(BAD_INPUT, format!("{why}; {done}"), hint))
}

/// Writes one batch within `--timeout`.
async fn write_batch(
    context: &Context,
    client: &Client,
    api: Api,
    batch: &Batch,
) -> Result<(), BulkError> {
    let timeout = context.global.timeout();
    let outcome = BulkWriter::new(client, api != Api::Txn).within(timeout).write(&batch.rows).await;
    // The process may exit next, and other clients would then have to wait for its locks to expire.
    let _ = context.runtime.timeout(timeout, client.wait_for_cleanup()).await;
    outcome
}

/// Says which rows are written. `lines` are those of the batch that has failed, and `before` rows precede it.
fn write_failure(error: BulkError, api: Api, lines: &[u64], before: u64) -> Failure {
    let BulkError::Refused { row, error } = error else {
        let failure = Failure::from(ClientError::from(error));
        let (first, count, written) = (lines[0], lines.len(), written(before));
        let message = format!(
            "{}; {written} before line {first}, and the next {count} may be partly written",
            failure.message
        );
        return Failure { message, ..failure }.resumable("it is safe to run the import again");
    };
    let (line, written) = (lines[row], written(before + row as u64));
    let mut message = format!("line {line}: {error}; {written}");
    // Each range takes or refuses its own part of a raw batch.
    if let Some(last) = lines[row + 1..].last().filter(|_| api != Api::Txn) {
        message += &format!(", and later rows up to line {last} may be");
    }
    Failure { message, ..Failure::from(error) }
}
