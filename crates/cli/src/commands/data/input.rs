//! Reads values and lines from arguments, files and stdin. Every read has a size limit.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader, IsTerminal, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use bytes::Bytes;
pub(super) use cribwork_transfer::input::{BAD_INPUT, LINE_BYTES_MAX, from_hex};
use cribwork_transfer::input::{BOM, Source};
use cribwork_types::limits::VALUE_BYTES_MAX;

use crate::args::Put;
use crate::output::failure::Failure;

const BUFFER_BYTES: usize = 256 << 10;
/// Extra bytes that a line may have: a byte order mark and CRLF.
const FRAME_BYTES: usize = BOM.len() + 2;

/// Opens a file, or stdin for `-`.
pub(super) fn open(path: &Path) -> Result<Source, Failure> {
    if path == Path::new("-") {
        return Ok(Box::new(std::io::stdin()));
    }
    match File::open(path) {
        Ok(file) => Ok(Box::new(file)),
        Err(error) => Err(unreadable(path, &error)),
    }
}

fn unreadable(path: &Path, error: &std::io::Error) -> Failure {
    let message = format!("cannot read {}: {error}", path.display());
    Failure::new(BAD_INPUT, message, "check the path and its permissions")
}

/// The value of a `put` or `cas`.
pub(super) fn value(put: &Put) -> Result<Bytes, Failure> {
    let missing = || {
        let hint = "pass it as an argument (\"\" for an empty value), with --file, or on stdin";
        Failure::usage("the value is missing", hint)
    };
    // Two digits per byte, plus room for line endings between them.
    let limit = if put.hex { 3 * VALUE_BYTES_MAX } else { VALUE_BYTES_MAX };
    let bytes = match (&put.value, &put.file) {
        (Some(value), _) => return argument(value.clone(), put.hex),
        (None, Some(path)) => read_all(path, limit)?,
        (None, None) if std::io::stdin().is_terminal() => return Err(missing()),
        // An unset shell variable in a script must not overwrite the key with nothing.
        (None, None) => Some(read_all(Path::new("-"), limit)?)
            .filter(|bytes| !bytes.is_empty())
            .ok_or_else(missing)?,
    };
    argument(OsString::from_vec(bytes), put.hex)
}

/// Returns a value as given, or decoded if `hex` is set.
pub(super) fn argument(value: OsString, hex: bool) -> Result<Bytes, Failure> {
    match hex {
        false => Ok(value.into_vec().into()),
        true => from_hex(&value.into_vec()).map_err(|why| {
            Failure::usage(format!("the value {why}"), "with --hex, use two digits per byte")
        }),
    }
}

fn read_all(path: &Path, limit: usize) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    let read = open(path)?.take(limit as u64 + 1).read_to_end(&mut bytes);
    if read.map_err(|error| unreadable(path, &error))? > limit {
        let message = format!("the value is larger than the limit of {VALUE_BYTES_MAX} bytes");
        return Err(Failure::usage(message, "split it across several keys"));
    }
    Ok(bytes)
}

/// Reads text line by line. Skips blank lines and byte order marks, and accepts CRLF.
pub(super) struct Lines<R> {
    reader: BufReader<R>,
    limit: usize,
    line: Vec<u8>,
    number: u64,
}

impl<R: Read> Lines<R> {
    pub(super) fn new(source: R, limit: usize) -> Self {
        let reader = BufReader::with_capacity(BUFFER_BYTES, source);
        // Untouched capacity uses no physical memory, whereas growing would copy the line and double the buffer.
        Self { reader, limit, line: Vec::with_capacity(limit + FRAME_BYTES), number: 0 }
    }

    /// The 1-based number of the last line read.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Returns the next non-blank line, trimmed. Stops reading an overlong line at the limit.
    pub(super) fn next(&mut self) -> Result<Option<&str>, String> {
        loop {
            self.line.clear();
            self.number += 1;
            let max = self.limit + FRAME_BYTES;
            let read = (&mut self.reader).take(max as u64).read_until(b'\n', &mut self.line);
            let read = read.map_err(|error| format!("read failed: {error}"))?;
            if read == 0 {
                return Ok(None);
            }
            if self.line.starts_with(b"\xFF\xFE") || self.line.starts_with(b"\xFE\xFF") {
                return Err("the text is UTF-16; save it as UTF-8".to_owned());
            }
            let is_truncated = read == max && !self.line.ends_with(b"\n");
            let length = content(&self.line).len();
            if is_truncated || length > self.limit {
                return Err(format!("longer than the limit of {} bytes", self.limit));
            }
            if length > 0 {
                let text = std::str::from_utf8(content(&self.line));
                return text.map(Some).map_err(|error| format!("not UTF-8: {error}"));
            }
        }
    }
}

/// Strips whitespace and a byte order mark, which concatenated files also have on later lines.
fn content(line: &[u8]) -> &[u8] {
    line.strip_prefix(BOM).unwrap_or(line).trim_ascii()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &[u8]) -> Result<Vec<(String, u64)>, (u64, String)> {
        let (mut lines, mut all) = (Lines::new(text, 8), Vec::new());
        loop {
            match lines.next().map(|line| line.map(str::to_owned)) {
                Ok(Some(line)) => all.push((line, lines.number())),
                Ok(None) => return Ok(all),
                Err(why) => return Err((lines.number(), why)),
            }
        }
    }

    #[test]
    fn line_ends_marks_and_blank_lines_are_ignored() {
        let lines = read(b"\xEF\xBB\xBF12345678\r\n\r\n \t\nb\nc").unwrap();
        assert_eq!(lines, [("12345678".into(), 1), ("b".into(), 4), ("c".into(), 5)]);
    }

    #[test]
    fn bad_lines_are_named() {
        for (text, number, why) in [
            (&b"a\n123456789\n"[..], 2, "longer than the limit of 8"),
            (b"a\n\n\xE4\n", 3, "not UTF-8"),
            (b"\xFF\xFEa\0", 1, "UTF-16"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.0 == number && error.1.contains(why), "{error:?}");
        }
    }

    #[test]
    fn an_endless_line_is_not_read() {
        for byte in *b"x " {
            let mut lines = Lines::new(std::io::repeat(byte), 8);
            assert!(lines.next().is_err());
            assert!(lines.line.len() < 16);
        }
    }

    #[test]
    fn hexadecimal_may_have_a_prefix_and_spaces() {
        for text in ["00fF", "0x00ff\n", "00 ff"] {
            assert_eq!(from_hex(text.as_bytes()).as_deref(), Ok(&[0, 0xFF][..]), "{text}");
        }
        assert!(from_hex(b"0").is_err() && from_hex(b"zz").is_err());
    }
}
