//! Makes a row from named fields, which are the same in JSON and in a table.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use cribwork_types::expiry::Expiry;
use cribwork_types::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use cribwork_types::text::excerpt;

use super::{Problem, Row};
use crate::input::from_hex;
use crate::{Family, ImportOptions};

pub(super) const FIX_HINT: &str =
    "correct the row and import again; --dry-run checks a file without writing";
pub(super) const UNKNOWN_HINT: &str = "a row has key and value, and may have ttl, cf and deadline_ms; pass \
    --ignore-unknown to drop the rest, or --key-field NAME to store each row as a JSON document";
/// A time in 1973. Every Unix time in seconds is lower.
const DEADLINE_MS_MIN: u64 = 100_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Field {
    Key,
    KeyHex,
    Value,
    ValueHex,
    Ttl,
    /// Repeats a `ttl` that JavaScript would round, and takes precedence.
    TtlStr,
    Cf,
    Deadline,
}

const NAMES: [(&str, Field); 8] = [
    ("key", Field::Key),
    ("key_hex", Field::KeyHex),
    ("value", Field::Value),
    ("value_hex", Field::ValueHex),
    ("ttl", Field::Ttl),
    ("ttl_str", Field::TtlStr),
    ("cf", Field::Cf),
    ("deadline_ms", Field::Deadline),
];

impl Field {
    pub(super) fn named(name: &str, options: &ImportOptions) -> Option<Self> {
        // A name that spans lines is also found by its words on one line.
        let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        let spans_lines = name.contains('\n');
        let is = |wanted: &str| match spans_lines {
            true => words(wanted).eq_ignore_ascii_case(&words(name)),
            false => wanted.eq_ignore_ascii_case(name),
        };
        match &options.key_field {
            Some(key) if is(key) => Some(Self::Key),
            Some(_) => options.value_field.as_deref().is_some_and(is).then_some(Self::Value),
            None => NAMES.iter().find(|(known, _)| is(known)).map(|(_, field)| *field),
        }
    }
}

/// True if the whole row becomes the value.
pub(super) fn stores_documents(options: &ImportOptions) -> bool {
    options.key_field.is_some() && options.value_field.is_none()
}

/// Unknown fields are refused by default: a misspelt `ttl` must not make a key permanent.
pub(super) fn allows_unknown(options: &ImportOptions) -> bool {
    options.ignore_unknown || options.key_field.is_some()
}

/// Tells whether a text and the bytes of its hexadecimal twin agree.
type Agree = fn(&str, &[u8]) -> bool;

/// The text of each field that a row has.
#[derive(Default)]
pub(super) struct Record<'t>([Option<Cow<'t, str>>; NAMES.len()]);

impl<'t> Record<'t> {
    /// Returns false if the field was set before.
    pub(super) fn set(&mut self, field: Field, text: impl Into<Cow<'t, str>>) -> bool {
        self.0[field as usize].replace(text.into()).is_none()
    }

    pub(super) fn into_row(self, options: &ImportOptions, agree: Agree) -> Result<Row, Problem> {
        let [key, key_hex, value, value_hex, ttl, ttl_str, cf, deadline] = self.0;
        let missing = |name: &str, chosen: &Option<String>| {
            invalid(match chosen {
                Some(name) => format!("the field {} is missing or null", excerpt(name)),
                None => format!("the row has neither {name} nor {name}_hex"),
            })
        };
        let family = |name: Cow<'_, str>| {
            Family::from_str(&name, true).map_err(|_| {
                invalid(format!("cf {} is not default, lock or write", excerpt(&name)))
            })
        };
        Ok(Row {
            key: bytes("key", key, key_hex, agree)?
                .ok_or_else(|| missing("key", &options.key_field))?,
            value: bytes("value", value, value_hex, agree)?
                .ok_or_else(|| missing("value", &options.value_field))?,
            ttl: ttl_str.or(ttl).map_or(Ok(Duration::ZERO), |ttl| seconds(&ttl))?,
            deadline_ms: deadline.map_or(Ok(0), |it| deadline_ms(&it))?,
            family: cf.map(family).transpose()?,
            deleted: false,
        })
    }
}

/// Applies `--key-prefix`, and checks the sizes.
pub(super) fn finish(mut row: Row, options: &ImportOptions) -> Result<Row, Problem> {
    if let Some(prefix) = options.key_prefix.as_ref().filter(|_| !row.key.is_empty()) {
        row.key = [&prefix[..], &row.key[..]].concat().into();
    }
    match (row.key.len(), row.value.len()) {
        (key, _) if key == 0 || key > KEY_BYTES_MAX => {
            Err(invalid(format!("the key has {key} bytes; it must have 1 to {KEY_BYTES_MAX}")))
        }
        (_, value) if value > VALUE_BYTES_MAX => {
            Err(invalid(format!("the value has {value} bytes; the limit is {VALUE_BYTES_MAX}")))
        }
        _ => Ok(row),
    }
}

pub(super) fn invalid(why: impl Into<String>) -> Problem {
    Problem::new(why, FIX_HINT)
}

/// Both forms may be given, as in the output of `scan`, if they agree.
fn bytes(
    name: &str,
    text: Option<Cow<'_, str>>,
    hex: Option<Cow<'_, str>>,
    agree: Agree,
) -> Result<Option<Bytes>, Problem> {
    let Some(hex) = hex else {
        return Ok(text.map(|text| text.into_owned().into()));
    };
    let bytes = from_hex(hex.as_bytes()).map_err(|why| invalid(format!("{name}_hex {why}")))?;
    match text.filter(|text| !agree(text, &bytes)) {
        None => Ok(Some(bytes)),
        Some(text) => Err(Problem::new(
            format!(
                "{name} and {name}_hex differ: {} and {}",
                excerpt(&text),
                excerpt(&String::from_utf8_lossy(&bytes))
            ),
            "clear the one that is wrong; `export --spreadsheet` keeps a spreadsheet from reformatting text",
        )),
    }
}

fn seconds(text: &str) -> Result<Duration, Problem> {
    // Not `.000`, which may be a group of thousands.
    let whole = text.strip_suffix(".0").or(text.strip_suffix(".00")).unwrap_or(text);
    let why = |_| {
        invalid(format!("ttl {} is not a whole number of seconds in plain digits", excerpt(text)))
    };
    whole.parse().map(Duration::from_secs).map_err(why)
}

/// A time in seconds would be long past, so that the import would delete the key.
fn deadline_ms(text: &str) -> Result<u64, Problem> {
    let is_valid = |ms: &u64| *ms >= DEADLINE_MS_MIN && Expiry::At(*ms).checked().is_ok();
    text.parse().ok().filter(is_valid).ok_or_else(|| {
        invalid(format!("deadline_ms {} is not a Unix time in milliseconds", excerpt(text)))
    })
}
