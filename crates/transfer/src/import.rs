//! Writes the rows of a file to the cluster.
//!
//! A dedicated thread reads and parses the next batch while the current one is written. Batches are written in order,
//! so the last line for a key wins, and after a failure only the last batch may be partly written.

use std::time::Duration;

use cribwork_client::bulk::{BulkError, BulkRow, BulkWriter, Expiry};
use cribwork_client::{Client, ClientError};
use cribwork_types::{Runtime, RuntimeExt};
use tokio::sync::mpsc;

use crate::formats::{Problem, Reader, Row, Warnings};
use crate::input::{BAD_INPUT, Source};
use crate::{Api, Family, ImportOptions, Observer, TransferError};

/// A batch is full at either limit.
const BATCH_ROWS_MAX: usize = 8192;
const BATCH_BYTES_MAX: usize = 4 << 20;
const QUEUED_BATCHES_MAX: usize = 1;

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

/// One import of a file.
pub struct Import<'i> {
    pub runtime: &'i dyn Runtime,
    /// Without a client, the rows are only checked and counted.
    pub client: Option<&'i Client>,
    pub api: Api,
    /// For each batch.
    pub timeout: Duration,
}

impl Import<'_> {
    /// Writes the rows of `source`, and returns their number.
    pub async fn run(
        &self,
        source: Source,
        options: ImportOptions,
        observer: &mut dyn Observer,
    ) -> Result<u64, TransferError> {
        let (mut queue, mut rows) = (start_reading(self.runtime, source, self.api, options), 0);
        let end = loop {
            let Some(batch) = queue.recv().await else {
                break Err(Problem::new(
                    "reading stopped before the end of the input",
                    "this is a bug; please report it",
                ));
            };
            if let Some(client) = self.client
                && let Err(error) = self.write_batch(client, &batch).await
            {
                return Err(write_failure(error, &batch.lines, rows));
            }
            rows += batch.rows.len() as u64;
            observer.advance(batch.rows.len() as u64, 0);
            if let Some(end) = batch.end {
                batch.warnings.iter().for_each(|warning| observer.warn(warning));
                break end;
            }
        };
        end.map(|()| rows).map_err(|Problem { why, hint }| {
            TransferError::new(BAD_INPUT, format!("{why}; {}", self.describe(rows)), hint)
        })
    }

    /// Says that so many rows were written, or would be.
    pub fn describe(&self, rows: u64) -> String {
        match self.client {
            Some(_) => written(rows),
            None => format!("{rows} {} would be written", if rows == 1 { "row" } else { "rows" }),
        }
    }

    async fn write_batch(&self, client: &Client, batch: &Batch) -> Result<(), BulkError> {
        let Self { runtime, api, timeout, .. } = *self;
        let outcome =
            BulkWriter::new(client, api != Api::Txn).within(timeout).write(&batch.rows).await;
        // The process may exit next, and other clients would then have to wait for its locks to expire.
        let _ = runtime.timeout(timeout, client.wait_for_cleanup()).await;
        outcome
    }
}

fn written(rows: u64) -> String {
    match rows {
        1 => "1 row was written".to_owned(),
        rows => format!("{rows} rows were written"),
    }
}

fn start_reading(
    runtime: &dyn Runtime,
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
    runtime.spawn_worker("import", Box::pin(read));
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
                    expiry: match row.deadline_ms {
                        0 => Expiry::After(row.ttl),
                        ms => Expiry::Deadline(ms),
                    },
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
        Api::Raw(_) if row.deadline_ms != 0 => Err(Problem::new(
            "the row has a deadline_ms, which only `txn import` supports",
            "use `txn import`, or replace that field with a ttl",
        )),
        Api::Raw(default) => Ok((row.family.or(default).unwrap_or_default(), row)),
        Api::Txn if row.ttl.is_zero() && row.family.unwrap_or_default() == Family::Default => {
            Ok((Family::Default, row))
        }
        Api::Txn => Err(Problem::new(
            "the row has a ttl or cf, which only `kv import` supports",
            "use `kv import`, or remove those fields; a transactional key expires by deadline_ms",
        )),
    }
}

/// Says which rows are written. `lines` are those of the batch that has failed, and `before` rows precede it.
fn write_failure(error: BulkError, lines: &[u64], before: u64) -> TransferError {
    let BulkError::Refused { row, may_have_later_rows, error } = error else {
        let failure = TransferError::from(ClientError::from(error));
        let (first, count, written) = (lines[0], lines.len(), written(before));
        let message = format!(
            "{}; {written} before line {first}, and the next {count} may be partly written",
            failure.message
        );
        return TransferError { message, ..failure }
            .resumable("it is safe to run the import again");
    };
    let (line, written) = (lines[row], written(before + row as u64));
    let mut message = format!("line {line}: {error}; {written}");
    if let Some(last) = lines[row + 1..].last().filter(|_| may_have_later_rows) {
        message += &format!(", and later rows up to line {last} may be");
    }
    TransferError { message, ..TransferError::from(error) }
}
