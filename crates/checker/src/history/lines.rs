//! JSON lines: exactly one JSON value per line.

use std::io::{BufRead, Read, Write};

use cribwork_types::json::{STRING_SUFFIX, with_strings};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::CheckerError;

/// Longest line that is read, in bytes: far beyond what a client may put into one transaction.
const LINE_BYTES_MAX: u64 = 64 << 20;

/// Passes every line to `take`, with its number counted from 1.
pub(crate) fn read_lines<T: DeserializeOwned>(
    mut input: impl BufRead,
    mut take: impl FnMut(usize, T) -> Result<(), CheckerError>,
) -> Result<(), CheckerError> {
    let mut text = Vec::new();
    for line in 1.. {
        text.clear();
        let read = input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut text)?;
        if read == 0 {
            break;
        }
        if read as u64 == LINE_BYTES_MAX && text.last() != Some(&b'\n') {
            return Err(CheckerError::Syntax { line, why: "longer than 64 MiB".to_owned() });
        }
        let value =
            parse(&text).map_err(|error| CheckerError::Syntax { line, why: error.to_string() })?;
        take(line, value)?;
    }
    Ok(())
}

fn parse<T: DeserializeOwned>(text: &[u8]) -> serde_json::Result<T> {
    if !text.windows(STRING_SUFFIX.len()).any(|it| it == STRING_SUFFIX.as_bytes()) {
        return serde_json::from_slice(text);
    }
    let mut value = serde_json::from_slice(text)?;
    prefer_strings(&mut value);
    serde_json::from_value(value)
}

/// Replaces each number that has a string field by the value of that, because a tool may have rounded the number.
fn prefer_strings(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(prefer_strings),
        Value::Object(fields) => {
            let exact = |(name, text): (&String, &Value)| {
                let name = name.strip_suffix(STRING_SUFFIX)?;
                // The rows of a scan are an object too, whose values are all strings.
                let is_number = |it: &Value| it.is_number() || it[0].is_number();
                fields.get(name).filter(|it| is_number(it))?;
                Some((name.to_owned(), integers(text)?))
            };
            for (name, number) in fields.iter().filter_map(exact).collect::<Vec<_>>() {
                fields.remove(&format!("{name}{STRING_SUFFIX}"));
                fields.insert(name, number);
            }
            fields.values_mut().for_each(prefer_strings);
        }
        _ => {}
    }
}

fn integers(text: &Value) -> Option<Value> {
    match text {
        Value::Array(items) => items.iter().map(integers).collect(),
        text => text.as_str()?.parse().ok().map(Value::Number),
    }
}

/// Writes one line.
pub(crate) fn write_line<T: Serialize>(
    output: &mut impl Write,
    value: &T,
) -> Result<(), CheckerError> {
    let json = serde_json::to_string(value).map_err(std::io::Error::from)?;
    output.write_all(with_strings(&json).as_bytes())?;
    output.write_all(b"\n")?;
    Ok(())
}
