//! `import`: reads keys from JSON lines.
//!
//! A dedicated thread reads and parses the next batch while the current one is written. Batches are written in order,
//! so the last line for a key wins, and after a failure the written rows are a prefix of the input.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Read};
use std::path::Path;

use bytes::Bytes;
use cribwork_client::{Client, ClientError, Isolation, Transaction};
use serde::Serialize;
use tokio::sync::mpsc;

use super::input::{self, BAD_INPUT, LINE_BYTES_MAX, Lines};
use super::row::Row;
use super::write::transact;
use super::{Api, raw};
use crate::args::{Family, Format};
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::{line, note, print_fields};

/// A batch is full at either limit.
const BATCH_ROWS_MAX: u64 = 8192;
const BATCH_BYTES_MAX: usize = 4 << 20;
const QUEUED_BATCHES_MAX: usize = 1;
/// Maximum attempts to commit a batch whose outcome is unknown, for example after a leader change.
const ATTEMPTS: u32 = 5;

#[derive(Serialize)]
struct Imported {
    rows: u64,
}

#[derive(Debug, Default)]
struct Batch {
    /// The last row for each key.
    latest: BTreeMap<(Family, Bytes), Row>,
    /// Number of rows read, including repeated keys.
    rows: u64,
    bytes: usize,
    first_line: u64,
    /// Set in the last batch: `Ok` at the end of the input, or the error in the next line.
    end: Option<Result<(), String>>,
}

pub(super) async fn import(context: &Context, api: Api, path: &Path) -> Result<(), Failure> {
    if path == Path::new("-") && std::io::stdin().is_terminal() {
        note(&context.global, "reading JSON lines from the terminal; end with Ctrl-D");
    }
    let mut lines = Lines::new(input::open(path)?, LINE_BYTES_MAX);
    within(context, Kind::Stream, async {
        let client = context.connect().await?;
        let (batches, queue) = mpsc::channel(QUEUED_BATCHES_MAX);
        let reader = async move {
            loop {
                let batch = read_batch(&mut lines, api);
                let is_last = batch.end.is_some();
                if batches.send(batch).await.is_err() || is_last {
                    return;
                }
            }
        };
        context.runtime.spawn_worker("import", Box::pin(reader));
        let rows = write_all(context, &client, api, queue).await?;
        match context.global.output {
            Format::Json => print_fields(Format::Json, &Imported { rows }),
            Format::Table => line(written(rows).as_bytes()),
        }
    })
    .await
}

fn written(rows: u64) -> String {
    match rows {
        1 => "1 row was written".to_owned(),
        rows => format!("{rows} rows were written"),
    }
}

fn read_batch(lines: &mut Lines<impl Read>, api: Api) -> Batch {
    let mut batch = Batch::default();
    while batch.end.is_none() && batch.rows < BATCH_ROWS_MAX && batch.bytes < BATCH_BYTES_MAX {
        match lines.next().and_then(|line| line.map(|line| parse(line, api)).transpose()) {
            Ok(Some((family, row))) => {
                if batch.rows == 0 {
                    batch.first_line = lines.number();
                }
                batch.rows += 1;
                batch.bytes += row.key.len() + row.value.len();
                batch.latest.insert((family, row.key.clone()), row);
            }
            Ok(None) => batch.end = Some(Ok(())),
            Err(why) => batch.end = Some(Err(format!("line {}: {why}", lines.number()))),
        }
    }
    batch
}

/// Parses a row and determines its column family.
fn parse(line: &str, api: Api) -> Result<(Family, Row), String> {
    let row = Row::parse(line)?;
    match api {
        Api::Raw(default) => Ok((row.family.or(default).unwrap_or_default(), row)),
        Api::Txn if row.ttl.is_zero() && row.family.unwrap_or_default() == Family::Default => {
            Ok((Family::Default, row))
        }
        Api::Txn => Err("the row has a ttl or cf, which only `kv import` supports".to_owned()),
    }
}

/// Writes all batches and returns the number of rows.
async fn write_all(
    context: &Context,
    client: &Client,
    api: Api,
    mut queue: mpsc::Receiver<Batch>,
) -> Result<u64, Failure> {
    let mut rows = 0;
    let why = loop {
        let Some(batch) = queue.recv().await else {
            break "reading stopped before the end of the input".to_owned();
        };
        if let Err(error) = write_batch(context, client, api, &batch).await {
            let (first, count, written) = (batch.first_line, batch.rows, written(rows));
            let message = format!(
                "{error}; {written} before line {first}, and the next {count} may be partly written"
            );
            let failure = Failure::from(error);
            let hint = format!("{}; it is safe to run the import again", failure.hint);
            return Err(Failure { message, hint, ..failure });
        }
        rows += batch.rows;
        match batch.end {
            None => {}
            Some(Ok(())) => return Ok(rows),
            Some(Err(why)) => break why,
        }
    };
    let hint =
        r#"each line must be an object like {"key":"a","value":"1"}; fix it and import again"#;
    Err(Failure::new(BAD_INPUT, format!("{why}; {}", written(rows)), hint))
}

/// Writes one batch within `--timeout`.
async fn write_batch(
    context: &Context,
    client: &Client,
    api: Api,
    batch: &Batch,
) -> Result<(), ClientError> {
    if batch.rows == 0 {
        return Ok(());
    }
    let deadline = context.runtime.now().saturating_add(context.global.timeout());
    client.set_deadline(Some(deadline));
    let mut attempt = 1;
    loop {
        let outcome = match api {
            Api::Raw(_) => write_raw(client, batch).await,
            Api::Txn => {
                let put_all = |transaction: Transaction| async move {
                    let mut rows = batch.latest.values();
                    rows.try_for_each(|row| transaction.put(row.key.clone(), row.value.clone()))
                };
                transact(context, client, Isolation::Snapshot, put_all).await.map(drop)
            }
        };
        let has_time = attempt < ATTEMPTS && context.runtime.now() < deadline;
        match outcome {
            Err(error) if has_time && may_repeat(api, &error) => attempt += 1,
            outcome => return outcome,
        }
    }
}

/// A raw write whose outcome is unknown may still arrive, and would then overwrite later lines. A late transaction
/// cannot: it conflicts with the newer one.
fn may_repeat(api: Api, error: &ClientError) -> bool {
    api == Api::Txn && matches!(error, ClientError::Unknown { .. })
}

async fn write_raw(client: &Client, batch: &Batch) -> Result<(), ClientError> {
    let mut families: BTreeMap<Family, Vec<_>> = BTreeMap::new();
    for ((family, key), row) in &batch.latest {
        families.entry(*family).or_default().push((key.clone(), row.value.clone(), row.ttl));
    }
    for (family, rows) in families {
        raw(client, Some(family)).batch_put_with_ttl(rows).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_transaction_is_repeated_after_an_unknown_outcome() {
        let unknown = ClientError::Unknown { what: "write", why: String::new() };
        assert!(may_repeat(Api::Txn, &unknown));
        assert!(!may_repeat(Api::Raw(None), &unknown));
    }
}
