//! The lines of `feed follow`. Scripts rely on the JSON: fields may be added, but never renamed or removed.

use std::io::{Result, Write};

use cribwork_backup::format_time;
use cribwork_client::feed::{Change, FeedEvent};
use cribwork_types::ClusterId;

use crate::args::Format;
use crate::output::shapes::deadline_text;
use crate::output::{escaped, plain_key};

/// Bytes that are converted to hexadecimal at a time, on the stack.
const HEX_CHUNK_BYTES: usize = 256;

/// Writes one event and a newline. `history_id` is 0 if it is not known.
pub(super) fn write(
    out: &mut impl Write,
    format: Format,
    cluster: ClusterId,
    history_id: u64,
    event: &FeedEvent,
    deadline_ms: Option<u64>,
) -> Result<()> {
    let position = |ts| match history_id {
        0 => format!("{ts}@{cluster}"),
        id => format!("{ts}@{cluster}.{id}"),
    };
    match (format, event) {
        (Format::Json, FeedEvent::Change(change)) => change_as_json(out, change, deadline_ms),
        (Format::Json, FeedEvent::Checkpoint(ts)) => {
            // Released clients read `position`, and accept no history in it.
            write!(out, r#"{{"checkpoint":{ts},"checkpoint_str":"{ts}","#)?;
            writeln!(out, r#""position":"{ts}@{cluster}","history_position":"{}"}}"#, position(*ts))
        }
        (Format::Table, FeedEvent::Change(change)) => change_as_text(out, change, deadline_ms),
        (Format::Table, FeedEvent::Checkpoint(ts)) => {
            writeln!(out, "{ts}\tcheckpoint\t{}\t{}", format_time(*ts), position(*ts))
        }
    }
}

fn change_as_json(out: &mut impl Write, change: &Change, deadline_ms: Option<u64>) -> Result<()> {
    let Change { key, value, start_ts, commit_ts, last } = change;
    out.write_all(br#"{"key":"#)?;
    serde_json::to_writer(&mut *out, &std::str::from_utf8(key).ok())?;
    out.write_all(br#","key_hex":"#)?;
    quoted_hex(out, key)?;
    out.write_all(br#","value":"#)?;
    serde_json::to_writer(
        &mut *out,
        &value.as_deref().and_then(|it| std::str::from_utf8(it).ok()),
    )?;
    out.write_all(br#","value_hex":"#)?;
    match value {
        Some(value) => quoted_hex(out, value)?,
        None => out.write_all(b"null")?,
    }
    let deleted = value.is_none();
    write!(out, r#","deleted":{deleted},"start_ts":{start_ts},"start_ts_str":"{start_ts}""#)?;
    write!(out, r#","commit_ts":{commit_ts},"commit_ts_str":"{commit_ts}","last":{last}"#)?;
    if let Some(deadline_ms) = deadline_ms {
        write!(out, r#","deadline_ms":{deadline_ms}"#)?;
    }
    out.write_all(b"}\n")
}

fn quoted_hex(out: &mut impl Write, bytes: &[u8]) -> Result<()> {
    let mut digits = [0; 2 * HEX_CHUNK_BYTES];
    out.write_all(b"\"")?;
    for chunk in bytes.chunks(HEX_CHUNK_BYTES) {
        let digits = &mut digits[..2 * chunk.len()];
        hex::encode_to_slice(chunk, digits).expect("there are two digits for each byte");
        out.write_all(digits)?;
    }
    out.write_all(b"\"")
}

fn change_as_text(out: &mut impl Write, change: &Change, deadline_ms: Option<u64>) -> Result<()> {
    write!(out, "{}\t{}", change.commit_ts, if change.value.is_some() { "put" } else { "delete" })?;
    write!(out, "\t{}", escaped(&plain_key(&change.key)))?;
    if let Some(bytes) = &change.value {
        match std::str::from_utf8(bytes) {
            Ok(text) => write!(out, "\t{}", escaped(text))?,
            Err(_) => write!(out, "\t{}", bytes.escape_ascii())?,
        }
    }
    if let Some(deadline_ms) = deadline_ms {
        write!(out, "\texpires {}", deadline_text(deadline_ms))?;
    }
    out.write_all(b"\n")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use cribwork_types::Timestamp;

    use super::*;

    fn change(key: &[u8], value: Option<&[u8]>) -> FeedEvent {
        let (key, value) = (Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice));
        let (start_ts, commit_ts) = (Timestamp(5), Timestamp(7));
        FeedEvent::Change(Change { key, value, start_ts, commit_ts, last: true })
    }

    fn line(format: Format, event: &FeedEvent) -> String {
        let mut out = Vec::new();
        write(&mut out, format, ClusterId(9), 3, event, None).unwrap();
        String::from_utf8(out).unwrap().strip_suffix('\n').unwrap().to_owned()
    }

    #[test]
    fn json_lines_have_the_documented_shape() {
        for (event, start) in [
            (
                change(b"a\"", Some(b"")),
                r#"{"key":"a\"","key_hex":"6122","value":"","value_hex":"","deleted":false,"#,
            ),
            (
                change(b"\xff", Some(b"\xfe")),
                r#"{"key":null,"key_hex":"ff","value":null,"value_hex":"fe","deleted":false,"#,
            ),
            (
                change(b"a", None),
                r#"{"key":"a","key_hex":"61","value":null,"value_hex":null,"deleted":true,"#,
            ),
        ] {
            let end =
                r#""start_ts":5,"start_ts_str":"5","commit_ts":7,"commit_ts_str":"7","last":true}"#;
            assert_eq!(line(Format::Json, &event), format!("{start}{end}"));
        }
        assert_eq!(
            line(Format::Json, &FeedEvent::Checkpoint(Timestamp(7))),
            r#"{"checkpoint":7,"checkpoint_str":"7","position":"7@9","history_position":"7@9.3"}"#
        );
    }

    #[test]
    fn a_position_names_its_history_if_that_is_known() {
        let checkpoint = FeedEvent::Checkpoint(Timestamp(7));
        assert!(line(Format::Table, &checkpoint).ends_with("\t7@9.3"));
        let mut out = Vec::new();
        write(&mut out, Format::Table, ClusterId(9), 0, &checkpoint, None).unwrap();
        assert!(out.ends_with(b"\t7@9\n"));
    }

    #[test]
    fn a_value_may_span_several_chunks() {
        let value: Vec<u8> = (0..2 * HEX_CHUNK_BYTES + 1).map(|at| (at % 251) as u8).collect();
        assert!(line(Format::Json, &change(b"a", Some(&value))).contains(&hex::encode(&value)));
    }

    #[test]
    fn text_lines_escape_the_users_bytes() {
        let event = change(b"a\tb\n", Some(b"\xff\x1b[2J"));
        assert_eq!(line(Format::Table, &event), "7\tput\ta\\tb\\n\t\\xff\\x1b[2J");
        assert_eq!(line(Format::Table, &change("ä".as_bytes(), None)), "7\tdelete\tä");
    }
}
