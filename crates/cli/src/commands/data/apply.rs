//! `txn apply`: several operations in one transaction.

use std::io::{IsTerminal, Read};
use std::path::Path;

use bytes::Bytes;
use cribwork_client::{ClientError, Isolation, Transaction};
use serde::Serialize;

use super::input::{self, BAD_INPUT, LINE_BYTES_MAX, Lines};
use super::read::text;
use super::write::{mismatch, transact};
use crate::args::parse;
use crate::args::{Apply, Format};
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::{print, table};

/// Limits on the number of operations in one transaction, and on the total size of their lines.
const OPERATIONS_MAX: usize = 100_000;
const SCRIPT_BYTES_MAX: usize = 64 << 20;
/// Limit on the bytes of keys and values that the `get`s return. They are buffered until the commit.
const READ_BYTES_MAX: usize = 64 << 20;
const SYNTAX: &str = "nothing was written; the operations are: put KEY VALUE, delete KEY, \
                      get KEY, expect KEY VALUE, absent KEY";

#[derive(Debug, PartialEq, Eq)]
enum Operation {
    Put(Bytes, Bytes),
    Delete(Bytes),
    Get(Bytes),
    /// The key must have this value, or be absent.
    Expect(Bytes, Option<Bytes>),
}

/// A key and its value, if it has one.
type KeyValue = (Bytes, Option<Bytes>);

#[derive(Serialize)]
struct Applied {
    acknowledged: bool,
    commit_ts: u64,
    reads: Vec<ReadResult>,
}

/// The result of a `get`. The text fields are null if they are not UTF-8; `value_hex` is null if the key is absent.
#[derive(Serialize)]
struct ReadResult {
    key: Option<String>,
    value: Option<String>,
    key_hex: String,
    value_hex: Option<String>,
}

impl ReadResult {
    fn new((key, value): &KeyValue) -> Self {
        let utf8 = |bytes: &Bytes| std::str::from_utf8(bytes).ok().map(str::to_owned);
        Self {
            key: utf8(key),
            value: value.as_ref().and_then(utf8),
            key_hex: hex::encode(key),
            value_hex: value.as_ref().map(hex::encode),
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
    within(context, Kind::Write, async {
        let client = context.connect().await?;
        let failed = std::cell::Cell::new(None);
        let body = |transaction| run(transaction, &operations, &failed);
        let done = transact(context, &client, Isolation::Serializable, body).await;
        if let Some(failure) = failed.take() {
            return Err(failure);
        }
        let done = done?;
        if done.value.is_empty() && context.global.output == Format::Table {
            return Ok(());
        }
        let reads = done.value.iter().map(ReadResult::new).collect();
        let applied = Applied { acknowledged: true, commit_ts: done.commit_ts.get(), reads };
        let show = |value: &Bytes| if apply.hex { hex::encode(value) } else { text(value) };
        print(context.global.output, &applied, |_| {
            let mut rows = table(["KEY", "VALUE"]);
            for (key, value) in &done.value {
                rows.add_row([text(key), value.as_ref().map_or("(absent)".to_owned(), show)]);
            }
            rows
        })
    })
    .await
}

/// Runs the operations and returns the results of the `get`s. If a condition fails or the read limit is exceeded,
/// stores the failure in `failed` and aborts the transaction with an error that is not retried.
async fn run(
    transaction: Transaction,
    operations: &[Operation],
    failed: &std::cell::Cell<Option<Failure>>,
) -> Result<Vec<KeyValue>, ClientError> {
    let (mut reads, mut bytes) = (Vec::new(), 0);
    for operation in operations {
        match operation {
            Operation::Put(key, value) => transaction.put(key.clone(), value.clone())?,
            Operation::Delete(key) => transaction.delete(key.clone())?,
            Operation::Get(key) => {
                let found = transaction.get(key.clone()).await?;
                bytes += key.len() + found.as_ref().map_or(0, Bytes::len);
                if bytes > READ_BYTES_MAX {
                    let message =
                        format!("the get operations read more than {READ_BYTES_MAX} bytes");
                    let hint = "nothing was written; read fewer keys, or use `txn export`";
                    failed.set(Some(Failure::new(BAD_INPUT, message, hint)));
                    return Err(ClientError::Finished);
                }
                reads.push((key.clone(), found));
            }
            Operation::Expect(key, expected) => {
                let found = transaction.get(key.clone()).await?;
                if found != *expected {
                    failed.set(Some(mismatch(key, found.as_ref())));
                    return Err(ClientError::Finished);
                }
            }
        }
    }
    Ok(reads)
}

fn parse_script(source: impl Read, hex: bool) -> Result<Vec<Operation>, Failure> {
    let (mut lines, mut operations, mut bytes) =
        (Lines::new(source, LINE_BYTES_MAX), Vec::new(), 0);
    let why = loop {
        let line = match lines.next() {
            Ok(Some(line)) => line,
            Ok(None) => return Ok(operations),
            Err(why) => break why,
        };
        bytes += line.len();
        let Some(words) = shlex::split(line) else {
            break "unclosed quote".to_owned();
        };
        match parse_words(&words, hex) {
            // `put k a delete b` is more likely an unquoted value than two operations.
            Ok(parsed) if parsed.len() > 1 => break "more than one operation".to_owned(),
            Ok(parsed) => operations.extend(parsed),
            Err(why) => break why,
        }
        if operations.len() > OPERATIONS_MAX || bytes > SCRIPT_BYTES_MAX {
            break format!("the limit is {OPERATIONS_MAX} operations and {SCRIPT_BYTES_MAX} bytes");
        }
    };
    Err(Failure::new(BAD_INPUT, format!("line {}: {why}", lines.number()), SYNTAX))
}

fn parse_words(mut words: &[String], hex: bool) -> Result<Vec<Operation>, String> {
    let key = |word: &String| parse::key(word).map_err(|why| format!("invalid key: {why}"));
    let value = |word: &String| match hex {
        true => input::from_hex(word.as_bytes()).map_err(|why| format!("the value {why}")),
        false => Ok(Bytes::from(word.clone())),
    };
    let mut operations = Vec::new();
    while let [name, arguments @ ..] = words {
        let (operation, rest) = match (name.as_str(), arguments) {
            ("put", [k, v, rest @ ..]) => (Operation::Put(key(k)?, value(v)?), rest),
            ("expect", [k, v, rest @ ..]) => (Operation::Expect(key(k)?, Some(value(v)?)), rest),
            ("delete" | "del", [k, rest @ ..]) => (Operation::Delete(key(k)?), rest),
            ("get", [k, rest @ ..]) => (Operation::Get(key(k)?), rest),
            ("absent", [k, rest @ ..]) => (Operation::Expect(key(k)?, None), rest),
            ("put" | "expect", _) => return Err(format!("{name} takes a key and a value")),
            ("delete" | "del" | "get" | "absent", _) => return Err(format!("{name} takes a key")),
            _ => {
                return Err(format!(
                    "\"{name:.40}\" is not an operation; quote values with spaces"
                ));
            }
        };
        operations.push(operation);
        words = rest;
    }
    Ok(operations)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_is_quoted_as_in_a_shell() {
        let script = "# moves a\r\nexpect a ''\r\n\r\nput 0x00 'two words' # note\ndel a\nabsent b";
        let expected = [
            Operation::Expect("a".into(), Some("".into())),
            Operation::Put("\0".into(), "two words".into()),
            Operation::Delete("a".into()),
            Operation::Expect("b".into(), None),
        ];
        assert_eq!(parse_script(script.as_bytes(), false).unwrap(), expected);
    }

    #[test]
    fn a_bad_line_is_named() {
        for (script, message) in [
            ("get a\nput b", "line 2: put takes a key and a value"),
            ("\n\nput b 'c", "line 3: unclosed quote"),
            ("put b two words", "line 1: \"words\" is not an operation"),
            ("put b please delete c", "line 1: more than one operation"),
        ] {
            let failure = parse_script(script.as_bytes(), false).unwrap_err();
            assert!(failure.message.starts_with(message), "{failure:?}");
        }
    }
}
