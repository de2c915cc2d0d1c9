//! The process's recent log lines, for debug bundles. They hold no keys, whatever the log's redaction setting.
//!
//! Fields are formatted under forced redaction. That does not reach a text that was formatted earlier, possibly on
//! another node. So each text is also replaced by its hash from the first point where this code base prints a key.

use std::fmt::Debug;
use std::sync::LazyLock;

use cribwork_types::redact::{self, Shown};
use cribwork_types::ring::Ring;
use parking_lot::Mutex;
use tracing::field::Field;
use tracing::{Event, Level};

const LINES_MAX: usize = 2000;
const LINE_BYTES_MAX: usize = 1024;

/// Fields whose whole value may be a key.
const KEY_FIELDS: [&str; 7] = ["key", "keys", "primary", "start", "end", "bound", "span"];
/// Fields that never hold a key, but may hold a bracket.
const PLAIN_FIELDS: [&str; 4] = ["address", "peer", "stores", "txns"];
/// What precedes a key in error texts and in `Debug` output.
const BEFORE_KEY: [&str; 7] =
    ["key ", "primary ", "the first ", "TxnLockNotFound: ", "[", "b\"", "0x"];
/// The command line prints login links, and workloads print their data.
const OMITTED_TARGETS: [&str; 4] =
    ["cribwork::", "cribwork_cli", "cribwork_demo", "cribwork_workload"];

/// Like the log itself, it is shared by all nodes of the process.
static LINES: LazyLock<Mutex<Ring<String, LINES_MAX>>> = LazyLock::new(Mutex::default);

/// Keeps a log event for debug bundles, with its keys redacted. `time` formats the line's timestamp.
///
/// Events below the level `info` are ignored, because they may hold whole requests.
pub fn record_log_event(event: &Event<'_>, time: impl FnOnce() -> String) {
    let (level, target) = (event.metadata().level(), event.metadata().target());
    if *level > Level::INFO || OMITTED_TARGETS.into_iter().any(|it| target.starts_with(it)) {
        return;
    }
    let mut line = format!("{} {level} {target}:", time());
    event.record(&mut |field: &Field, value: &dyn Debug| {
        append(&mut line, &redacted(field.name(), value));
    });
    LINES.lock().push(line);
}

/// The recent log lines of this process, oldest first, as [`record_log_event`] has kept them.
pub fn recent_log_lines() -> Vec<String> {
    LINES.lock().iter().cloned().collect()
}

fn redacted(name: &str, value: &dyn Debug) -> String {
    redact::forced(|| {
        let text = format!("{value:?}");
        let key_at = match name {
            _ if KEY_FIELDS.contains(&name) => Some(0),
            _ if PLAIN_FIELDS.contains(&name) => None,
            // Formatting a string field escapes its quotes.
            _ => BEFORE_KEY
                .into_iter()
                .chain(["b\\\""])
                .filter_map(|it| Some(text.find(it)? + it.len()))
                .min(),
        };
        let (plain, rest) = text.split_at(key_at.unwrap_or(text.len()));
        match name {
            "message" => format!(" {plain}{}", Shown(rest.as_bytes())),
            _ => format!(" {name}={plain}{}", Shown(rest.as_bytes())),
        }
    })
}

/// Appends `text` up to the limit of a line, with its control characters escaped.
fn append(line: &mut String, text: &str) {
    for character in text.chars() {
        match character {
            _ if line.len() >= LINE_BYTES_MAX => return,
            _ if character.is_control() => line.extend(character.escape_default()),
            _ => line.push(character),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use cribwork_types::KeyRange;

    use super::*;

    #[test]
    fn keys_are_hashed_even_in_texts_that_were_formatted_earlier() {
        let span = KeyRange::new("secret", "secret2");
        for text in [
            format!("cannot scan {span}"),
            format!("cannot scan {span:?}"),
            format!("cannot scan {:?}", Bytes::from("secret")),
            "cannot lock: key a secret exists".to_owned(),
            "cannot commit: TxnLockNotFound: 5 on secret".to_owned(),
        ] {
            for shown in [redacted("why", &text), redacted("error", &format_args!("{text}"))] {
                assert!(shown.contains("cannot") && !shown.contains("secret"), "{shown}");
            }
        }
        assert!(!redacted("key", &"secret").contains("secret"));
        assert!(!redacted("other", &Shown(b"secret")).contains("secret"));
        assert_eq!(redacted("error", &format_args!("disk full")), " error=disk full");
        assert_eq!(redacted("address", &format_args!("[::1]:80")), " address=[::1]:80");
    }

    #[test]
    fn a_line_is_bounded_and_has_no_control_characters() {
        let mut line = String::new();
        append(&mut line, "a\n\x1b");
        assert_eq!(line, r"a\n\u{1b}");
        append(&mut line, &"x".repeat(5000));
        assert_eq!(line.len(), LINE_BYTES_MAX);
    }
}
