//! `txn apply`: several operations in one transaction, which is one-shot if an operation or a flag needs that.

use std::io::IsTerminal;
use std::path::Path;

use bytes::Bytes;
use cribwork_client::{ClientError, Isolation, KeyState, Timestamp, Transaction};
use serde::Serialize;

use super::input::{self, BAD_INPUT};
use super::one_shot;
use super::read::text;
use super::script::{Basic, Operation, SYNTAX, parse_script, parse_words};
use super::write::{mismatch, transact};
use crate::args::time::Time;
use crate::args::{Apply, Format, spelling};
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::shapes::{deadline_text, unix_ms};
use crate::output::{line, note, plain_key, print, render, table, warn};

/// Limit on the bytes of keys and values that the `get`s return. They are buffered until the commit.
const READ_BYTES_MAX: usize = 64 << 20;

/// A key to print. Only a one-shot transaction knows its version and its deadline.
struct Read {
    key: Bytes,
    value: Option<Bytes>,
    version: Option<Timestamp>,
    deadline_ms: Option<u64>,
}

#[derive(Serialize)]
struct Applied {
    acknowledged: bool,
    commit_ts: u64,
    repeated: bool,
    reads: Vec<ReadResult>,
    /// Of the appended entries, in the order of the operations.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    numbers: Vec<u64>,
}

/// The JSON of a [`Read`]. The text fields are null if they are not UTF-8; `value_hex` is null if the key is absent.
#[derive(Serialize)]
struct ReadResult {
    key: Option<String>,
    value: Option<String>,
    key_hex: String,
    value_hex: Option<String>,
    version: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deadline_ms: Option<u64>,
}

impl ReadResult {
    fn new(Read { key, value, version, deadline_ms }: &Read) -> Self {
        let utf8 = |bytes: &Bytes| std::str::from_utf8(bytes).ok().map(str::to_owned);
        Self {
            key: utf8(key),
            value: value.as_ref().and_then(utf8),
            key_hex: hex::encode(key),
            value_hex: value.as_ref().map(hex::encode),
            version: version.map(Timestamp::get),
            deadline_ms: *deadline_ms,
        }
    }
}

pub(super) async fn apply(context: &Context, apply: Apply) -> Result<(), Failure> {
    let operations = match &apply.file {
        Some(path) => parse_script(input::open(path)?, apply.hex)?,
        None if apply.words.is_empty() && !std::io::stdin().is_terminal() => {
            parse_script(input::open(Path::new("-"))?, apply.hex)?
        }
        None => parse_words(&apply.words, apply.hex).map_err(|why| Failure::usage(why, SYNTAX))?,
    };
    if operations.is_empty() {
        return Err(Failure::usage("no operations were given", SYNTAX));
    }
    let keys = operations.iter().filter_map(|it| std::str::from_utf8(one_shot::key_of(it)).ok());
    keys.filter_map(spelling::for_escapes).take(1).for_each(|it| warn(&context.global, &it));
    let basic: Option<Vec<_>> = operations.iter().map(Operation::basic).collect();
    if let Some(at) = apply.at {
        let only_reads = |all: &Vec<&Basic>| {
            all.iter().all(|it| matches!(it, Basic::Get(_) | Basic::Expect(..)))
        };
        let Some(reads) = basic.filter(only_reads) else {
            let hint = "nothing was written; the past cannot be changed";
            return Err(Failure::usage("--at allows only get, expect and absent", hint));
        };
        return within(context, Kind::Read, read_at(context, &reads, at, apply.hex)).await;
    }
    if let Some(basic) = basic.filter(|_| !apply.one_shot && apply.receipt.is_none()) {
        return within(context, Kind::Write, interactive(context, &basic, apply.hex)).await;
    }
    let one_shot =
        one_shot::build(&operations, one_shot::with_receipt(apply.receipt, apply.receipt_ttl))?;
    within(context, Kind::Write, async {
        let applied = one_shot::run(context, &one_shot, &operations).await?;
        let read = |it: KeyState| Read {
            key: it.key,
            value: it.value,
            version: Some(it.version),
            deadline_ms: it.deadline.map(unix_ms),
        };
        let reads: Vec<_> = applied.keys.into_iter().map(read).collect();
        let logs = operations.iter().filter_map(Operation::log);
        let entries: Vec<_> = logs.zip(applied.numbers).collect();
        report(context, applied.commit_ts, applied.repeated, &reads, &entries, apply.hex)
    })
    .await
}

/// Runs operations that only read. The snapshot's timestamp is reported as that of the commit.
async fn read_at(
    context: &Context,
    operations: &[&Basic],
    at: Time,
    hex: bool,
) -> Result<(), Failure> {
    let client = context.connect().await?;
    let ts = context.read_ts(&client, Some(at)).await?;
    let (snapshot, mut reads) = (client.snapshot(ts), Reads::default());
    for operation in operations {
        if let Basic::Get(key) | Basic::Expect(key, _) = operation {
            reads.add(operation, snapshot.get(key.clone()).await?)?;
        }
    }
    report(context, ts, false, &reads.list, &[], hex)
}

async fn interactive(context: &Context, operations: &[&Basic], hex: bool) -> Result<(), Failure> {
    let client = context.connect().await?;
    let failed = std::cell::Cell::new(None);
    let body = |transaction| run(transaction, operations, &failed);
    let done = transact(context, &client, Isolation::Serializable, body).await;
    if let Some(failure) = failed.take() {
        return Err(failure);
    }
    let done = done?;
    report(context, done.commit_ts, false, &done.value, &[], hex)
}

/// `entries` has the log and the number of each append.
fn report(
    context: &Context,
    commit_ts: Timestamp,
    repeated: bool,
    reads: &[Read],
    entries: &[(&Bytes, u64)],
    hex: bool,
) -> Result<(), Failure> {
    if !entries.is_empty() && context.global.output == Format::Table {
        let mut rows = table(["LOG", "NUMBER"]);
        rows.add_rows(entries.iter().map(|(log, number)| [plain_key(log), number.to_string()]));
        line(render(&rows).as_bytes())?;
    }
    if reads.is_empty() && context.global.output == Format::Table {
        if repeated {
            note(&context.global, &format!("an earlier run applied it, at {commit_ts}"));
        }
        return Ok(());
    }
    let applied = Applied {
        acknowledged: true,
        commit_ts: commit_ts.get(),
        repeated,
        reads: reads.iter().map(ReadResult::new).collect(),
        numbers: entries.iter().map(|(_, number)| *number).collect(),
    };
    let show = |value: &Bytes| if hex { hex::encode(value) } else { text(value) };
    print(context.global.output, &applied, |_| {
        let mut rows = match reads.iter().any(|read| read.version.is_some()) {
            true if reads.iter().any(|read| read.deadline_ms.is_some()) => {
                table(["KEY", "VALUE", "VERSION", "EXPIRES"])
            }
            true => table(["KEY", "VALUE", "VERSION"]),
            false => table(["KEY", "VALUE"]),
        };
        for Read { key, value, version, deadline_ms } in reads {
            let mut row = vec![plain_key(key), value.as_ref().map_or("(absent)".to_owned(), show)];
            row.extend(version.map(|version| version.to_string()));
            row.extend(deadline_ms.map(deadline_text));
            rows.add_row(row);
        }
        rows
    })
}

/// Runs the operations and returns the results of the `get`s. If a condition fails or the read limit is exceeded,
/// stores the failure in `failed` and aborts the transaction with an error that is not retried.
async fn run(
    transaction: Transaction,
    operations: &[&Basic],
    failed: &std::cell::Cell<Option<Failure>>,
) -> Result<Vec<Read>, ClientError> {
    let mut reads = Reads::default();
    for operation in operations {
        match operation {
            Basic::Put(key, value, None) => transaction.put(key.clone(), value.clone())?,
            Basic::Put(key, value, Some(ttl)) => {
                transaction.put_with_ttl(key.clone(), value.clone(), *ttl)?
            }
            Basic::Delete(key) => transaction.delete(key.clone())?,
            Basic::Get(key) | Basic::Expect(key, _) => {
                if let Err(failure) = reads.add(operation, transaction.get(key.clone()).await?) {
                    failed.set(Some(failure));
                    return Err(ClientError::Finished);
                }
            }
        }
    }
    Ok(reads.list)
}

/// The results of the `get`s so far.
#[derive(Default)]
struct Reads {
    list: Vec<Read>,
    bytes: usize,
}

impl Reads {
    /// Keeps what a `get` has found, or checks a condition against it.
    fn add(&mut self, operation: &Basic, found: Option<Bytes>) -> Result<(), Failure> {
        match operation {
            Basic::Expect(key, expected) if found != *expected => {
                Err(mismatch(key, found.as_ref()))
            }
            Basic::Get(key) => {
                self.bytes += key.len() + found.as_ref().map_or(0, Bytes::len);
                if self.bytes > READ_BYTES_MAX {
                    let message =
                        format!("the get operations read more than {READ_BYTES_MAX} bytes");
                    let hint = "nothing was written; read fewer keys, or use `txn export`";
                    return Err(Failure::new(BAD_INPUT, message, hint));
                }
                self.list.push(Read {
                    key: key.clone(),
                    value: found,
                    version: None,
                    deadline_ms: None,
                });
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
