//! The operations of `txn apply`, from its arguments or a script.

use std::io::Read;
use std::time::Duration;

use bytes::Bytes;

use super::input::{self, BAD_INPUT, LINE_BYTES_MAX, Lines};
use crate::args::{parse, txn_ttl};
use crate::output::failure::Failure;

/// Limits on the number of operations in one transaction, and on the total size of their lines.
const OPERATIONS_MAX: usize = 100_000;
const SCRIPT_BYTES_MAX: usize = 64 << 20;
pub(super) const SYNTAX: &str = "nothing was written; the operations are: put KEY VALUE, delete KEY, \
                                 get KEY, expect KEY VALUE, absent KEY, expect-version KEY VERSION, \
                                 append LOG VALUE, and add, min, max, at-least or at-most with KEY INTEGER";

/// An operation that every kind of transaction has.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Basic {
    /// With the time to live.
    Put(Bytes, Bytes, Option<Duration>),
    Delete(Bytes),
    Get(Bytes),
    /// The key must have this value, or be absent.
    Expect(Bytes, Option<Bytes>),
}

/// All but the first need a one-shot transaction.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Basic(Basic),
    ExpectVersion(Bytes, u64),
    AtLeast(Bytes, i64),
    AtMost(Bytes, i64),
    Add(Bytes, i64),
    Min(Bytes, i64),
    Max(Bytes, i64),
    /// With the prefix of the log.
    Append(Bytes, Bytes),
    /// One of the last four, with a time to live.
    Expiring(Box<Operation>, Duration),
}

impl Operation {
    pub(super) fn basic(&self) -> Option<&Basic> {
        match self {
            Self::Basic(basic) => Some(basic),
            _ => None,
        }
    }

    /// The prefix of the log that it appends to.
    pub(super) fn log(&self) -> Option<&Bytes> {
        match self {
            Self::Append(log, _) => Some(log),
            Self::Expiring(inner, _) => inner.log(),
            _ => None,
        }
    }

    fn expiring(self, ttl: Duration) -> Option<Self> {
        match self {
            Self::Basic(Basic::Put(key, value, None)) => {
                Some(Self::Basic(Basic::Put(key, value, Some(ttl))))
            }
            Self::Add(..) | Self::Min(..) | Self::Max(..) | Self::Append(..) => {
                Some(Self::Expiring(Box::new(self), ttl))
            }
            _ => None,
        }
    }
}

pub(super) fn parse_script(source: impl Read, hex: bool) -> Result<Vec<Operation>, Failure> {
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
        // A comment would hide all later lines of a file whose lines end with CR.
        if line.contains('\r') && !words.iter().any(|word| word.contains('\r')) {
            break "a line ends with CR alone; save the script with LF or CRLF".to_owned();
        }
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

pub(super) fn parse_words(mut words: &[String], hex: bool) -> Result<Vec<Operation>, String> {
    let key = |word: &String| parse::key(word).map_err(|why| format!("invalid key: {why}"));
    let value = |word: &String| match hex {
        true => input::from_hex(word.as_bytes()).map_err(|why| format!("the value {why}")),
        false => Ok(Bytes::from(word.clone())),
    };
    let mut operations = Vec::new();
    while let [name, arguments @ ..] = words {
        let is_not = |word: &String, what| format!("{name}: \"{word:.40}\" is not {what}");
        let integer =
            |word: &String| word.parse::<i64>().map_err(|_| is_not(word, "an integer of 64 bits"));
        let version = |word: &String| word.parse::<u64>().map_err(|_| is_not(word, "a version"));
        let basic = Operation::Basic;
        let (operation, rest) = match (name.as_str(), arguments) {
            ("put", [k, v, rest @ ..]) => (basic(Basic::Put(key(k)?, value(v)?, None)), rest),
            ("expect", [k, v, rest @ ..]) => (basic(Basic::Expect(key(k)?, Some(value(v)?))), rest),
            ("delete" | "del", [k, rest @ ..]) => (basic(Basic::Delete(key(k)?)), rest),
            ("get", [k, rest @ ..]) => (basic(Basic::Get(key(k)?)), rest),
            ("absent", [k, rest @ ..]) => (basic(Basic::Expect(key(k)?, None)), rest),
            ("expect-version", [k, v, rest @ ..]) => {
                (Operation::ExpectVersion(key(k)?, version(v)?), rest)
            }
            ("at-least", [k, n, rest @ ..]) => (Operation::AtLeast(key(k)?, integer(n)?), rest),
            ("at-most", [k, n, rest @ ..]) => (Operation::AtMost(key(k)?, integer(n)?), rest),
            ("add", [k, n, rest @ ..]) => (Operation::Add(key(k)?, integer(n)?), rest),
            ("min", [k, n, rest @ ..]) => (Operation::Min(key(k)?, integer(n)?), rest),
            ("max", [k, n, rest @ ..]) => (Operation::Max(key(k)?, integer(n)?), rest),
            ("append", [log, v, rest @ ..]) => {
                let log = parse::log(log).map_err(|why| format!("invalid log: {why}"))?;
                (Operation::Append(log, value(v)?), rest)
            }
            ("ttl", [ttl, rest @ ..]) => {
                let ttl = txn_ttl(ttl).map_err(|why| format!("invalid ttl: {why}"))?;
                let expiring = operations.pop().and_then(|last: Operation| last.expiring(ttl));
                (
                    expiring
                        .ok_or("ttl must follow a put, append, add, min or max, on its line")?,
                    rest,
                )
            }
            ("append", _) => return Err(format!("{name} takes a log and a value")),
            ("ttl", _) => return Err(format!("{name} takes a duration")),
            ("put" | "expect", _) => return Err(format!("{name} takes a key and a value")),
            ("delete" | "del" | "get" | "absent", _) => return Err(format!("{name} takes a key")),
            ("expect-version", _) => return Err(format!("{name} takes a key and a version")),
            ("at-least" | "at-most" | "add" | "min" | "max", _) => {
                return Err(format!("{name} takes a key and an integer"));
            }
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
            Basic::Expect("a".into(), Some("".into())),
            Basic::Put("\0".into(), "two words".into(), None),
            Basic::Delete("a".into()),
            Basic::Expect("b".into(), None),
        ];
        assert_eq!(parse_script(script.as_bytes(), false).unwrap(), expected.map(Operation::Basic));
    }

    #[test]
    fn a_bad_line_is_named() {
        for (script, message) in [
            ("get a\nput b", "line 2: put takes a key and a value"),
            ("\n\nput b 'c", "line 3: unclosed quote"),
            ("put a 1 # first\rput b 2\r", "line 1: a line ends with CR alone"),
            ("put a 1\nttl 5s", "line 2: ttl must follow"),
            ("add a 1 ttl 5s ttl 6s", "line 1: ttl must follow"),
            ("put a 1 ttl 0", "line 1: invalid ttl"),
            ("add a", "line 1: add takes a key and an integer"),
            ("at-least a 1.5", "line 1: at-least: \"1.5\" is not an integer"),
            ("add a 9223372036854775808", "line 1: add: \"9223372036854775808\" is not"),
            ("expect-version a -1", "line 1: expect-version: \"-1\" is not a version"),
            ("put b two words", "line 1: \"words\" is not an operation"),
            ("put b please delete c", "line 1: more than one operation"),
        ] {
            let failure = parse_script(script.as_bytes(), false).unwrap_err();
            assert!(failure.message.starts_with(message), "{failure:?}");
        }
    }
}
