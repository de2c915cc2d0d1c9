//! The format of `export` and `import`: one JSON object for each key.

use std::borrow::Cow;
use std::io::Write;
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::json::EXACT_MAX;
use cribwork_types::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use serde::{Deserialize, Serialize};
use serde_json::Number;

use super::input::from_hex;
use crate::args::Family;
use crate::output::is_control;

/// Maximum length of a parser error, which may quote the input.
const MESSAGE_CHARS_MAX: usize = 200;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    /// Zero if the key does not expire.
    pub(super) ttl: Duration,
    /// Omitted from the JSON for the default column family.
    pub(super) family: Option<Family>,
}

/// Unknown fields are rejected: a misspelt `ttl` must not make a key permanent.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'r> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Cow<'r, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_hex: Option<&'r str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Cow<'r, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_hex: Option<&'r str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<Number>,
    /// Only for a `ttl` that JavaScript would round. It takes precedence.
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_str: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cf: Option<Family>,
}

impl Row {
    /// Writes the row and a newline.
    pub(super) fn write(&self, out: &mut impl Write) -> std::io::Result<()> {
        let ((key, key_hex), (value, value_hex)) = (encode(&self.key), encode(&self.value));
        let (key_hex, value_hex) = (key_hex.as_deref(), value_hex.as_deref());
        let ttl = Some(self.ttl.as_secs()).filter(|seconds| *seconds > 0);
        let cf = self.family.filter(|family| *family != Family::Default);
        let ttl_str = ttl.filter(|seconds| *seconds > EXACT_MAX).map(|it| it.to_string());
        let line = Line { key, key_hex, value, value_hex, ttl: ttl.map(Number::from), ttl_str, cf };
        serde_json::to_writer(&mut *out, &line)?;
        out.write_all(b"\n")
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        // serde would also accept an array of the fields in order.
        if !text.starts_with('{') {
            return Err("not a JSON object".to_owned());
        }
        let line: Line<'_> = serde_json::from_str(text).map_err(|error| describe(&error))?;
        let key = decode("key", line.key, line.key_hex)?;
        let value = decode("value", line.value, line.value_hex)?;
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            return Err(format!(
                "the key has {} bytes; it must have 1 to {KEY_BYTES_MAX}",
                key.len()
            ));
        }
        if value.len() > VALUE_BYTES_MAX {
            return Err(format!(
                "the value has {} bytes; the limit is {VALUE_BYTES_MAX}",
                value.len()
            ));
        }
        let ttl = line.ttl_str.or(line.ttl.map(|number| number.to_string()));
        let invalid = |ttl| format!("ttl {ttl:.40} is not a whole number of seconds");
        let seconds = ttl.map_or(Ok(0), |ttl| ttl.parse().map_err(|_| invalid(ttl)))?;
        Ok(Self { key, value, ttl: Duration::from_secs(seconds), family: line.cf })
    }
}

/// Encodes as text if printable, otherwise as hexadecimal. Both take at most two bytes per input byte.
fn encode(bytes: &[u8]) -> (Option<Cow<'_, str>>, Option<String>) {
    let is_binary = |c: char| is_control(c) && !matches!(c, '\n' | '\r' | '\t');
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains(is_binary) => (Some(text.into()), None),
        _ => (None, Some(to_hex(bytes))),
    }
}

/// Like `hex::encode`, but does not append one character at a time, as values can be several MiB.
fn to_hex(bytes: &[u8]) -> String {
    let mut digits = vec![0; 2 * bytes.len()];
    hex::encode_to_slice(bytes, &mut digits).expect("there are two digits for each byte");
    String::from_utf8(digits).expect("digits are ASCII")
}

/// Both forms may be given, as in the output of `scan`, if they agree.
fn decode(name: &str, text: Option<Cow<'_, str>>, hex: Option<&str>) -> Result<Bytes, String> {
    let decoded = hex.map(|hex| from_hex(hex.as_bytes())).transpose();
    match (text, decoded.map_err(|why| format!("{name}_hex {why}"))?) {
        (None, None) => Err(format!("the row has neither {name} nor {name}_hex")),
        (Some(text), Some(bytes)) if text.as_bytes() != bytes => {
            Err(format!("{name} and {name}_hex differ"))
        }
        (_, Some(bytes)) => Ok(bytes),
        (Some(text), None) => Ok(text.into_owned().into()),
    }
}

/// The parser's message without its line number, which is always 1.
fn describe(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let message = text.rsplit_once(" at line ").map_or(&*text, |(message, _)| message);
    let message: String = message.chars().take(MESSAGE_CHARS_MAX).collect();
    format!("{message} at column {}", error.column())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(key: &'static [u8], value: &'static [u8]) -> Row {
        Row { key: key.into(), value: value.into(), ..Row::default() }
    }

    #[test]
    fn rows_have_the_documented_shape_and_round_trip() {
        let expiring =
            Row { ttl: Duration::from_secs(9), family: Some(Family::Lock), ..row(b"k", b"") };
        for (row, line) in [
            (row(b"0x61", "ä\n\"".as_bytes()), r#"{"key":"0x61","value":"ä\n\""}"#),
            (row(b"\xff", b"\x1b"), r#"{"key_hex":"ff","value_hex":"1b"}"#),
            (
                Row { ttl: Duration::from_secs(1 << 53), ..row(b"k", b"") },
                r#"{"key":"k","value":"","ttl":9007199254740992,"ttl_str":"9007199254740992"}"#,
            ),
            (expiring, r#"{"key":"k","value":"","ttl":9,"cf":"lock"}"#),
        ] {
            let mut written = Vec::new();
            row.write(&mut written).unwrap();
            assert_eq!(String::from_utf8(written).unwrap(), format!("{line}\n"));
            assert_eq!(Row::parse(line), Ok(row));
        }
        let scanned = r#"{"key":"k","value":null,"key_hex":"6b","value_hex":"ff"}"#;
        assert_eq!(Row::parse(scanned), Ok(row(b"k", b"\xff")));
    }

    #[test]
    fn malformed_rows_say_what_is_wrong() {
        for (line, why) in [
            (r#"["k",null,"v",null,null,null]"#, "not a JSON object"),
            (r#"{"key":"k"}"#, "neither value nor value_hex"),
            (r#"{"key":"","value":"v"}"#, "the key has 0 bytes"),
            (r#"{"key":"k","value":1}"#, "expected a string at column 20"),
            (r#"{"key":"k","value":"v","tll":1}"#, "unknown field `tll`"),
            (r#"{"key":"k","value":"v","ttl":-1}"#, "-1"),
            (r#"{"key":"k","value":"v","cf":"x"}"#, "unknown variant `x`"),
            (r#"{"key":"k","key":"l","value":"v"}"#, "duplicate field"),
            (r#"{"key":"k","key_hex":"00","value":"v"}"#, "key and key_hex differ"),
            (r#"{"key":"k","value_hex":"f"}"#, "value_hex is not hexadecimal"),
            (r#"{"key":"k","value":"v"}{"#, "trailing characters"),
        ] {
            let error = Row::parse(line).unwrap_err();
            assert!(error.contains(why), "{line}: {error}");
        }
    }
}
