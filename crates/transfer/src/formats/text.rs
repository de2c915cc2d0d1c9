//! Buffers the input, counts its lines, and limits the size of a row. A line ends with LF, CRLF or CR.

use std::io::{self, BufRead, BufReader, Cursor, ErrorKind};

use memchr::{memchr2, memchr2_iter};

use super::{Problem, Source};
pub(super) use crate::input::BOM;
use crate::input::LINE_BYTES_MAX;

const BUFFER_BYTES: usize = 64 << 10;
const ENCODING_HINT: &str =
    "save the file as UTF-8, or name its encoding, as in --encoding windows-1252";

pub(super) struct Text {
    reader: BufReader<Source>,
    /// Bytes that were put back, and come before those of the reader.
    returned: Cursor<Vec<u8>>,
    has_ended: bool,
    /// A source may report a failure only once.
    failure: Option<Problem>,
    /// The line of the next byte.
    line: u64,
    last_byte: u8,
    /// The bytes that were taken since `begin_row`.
    pub(super) row: Vec<u8>,
    /// The line of the first of them.
    pub(super) row_line: u64,
}

impl Text {
    pub(super) fn new(source: Source) -> Self {
        let reader = BufReader::with_capacity(BUFFER_BYTES, source);
        let (returned, row) = Default::default();
        Self {
            reader,
            returned,
            has_ended: false,
            failure: None,
            line: 1,
            last_byte: 0,
            row,
            row_line: 1,
        }
    }

    pub(super) fn begin_row(&mut self) {
        self.row.clear();
        self.row_line = self.line;
    }

    /// Some of the next bytes. There are none only at the end of the input.
    pub(super) fn ahead(&mut self) -> Result<&[u8], Problem> {
        while !self.has_ended && buffered(&self.returned, &self.reader).is_empty() {
            if let Some(problem) = &self.failure {
                self.row_line = self.line;
                return Err(problem.clone());
            }
            match self.reader.fill_buf() {
                Ok(bytes) => self.has_ended = bytes.is_empty(),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => self.failure = Some(unreadable(&error)),
            }
        }
        Ok(buffered(&self.returned, &self.reader))
    }

    /// Adds `count` of the bytes ahead to the row.
    pub(super) fn take(&mut self, count: usize) -> Result<(), Problem> {
        if self.row.len() + count > LINE_BYTES_MAX {
            let why = format!("the row is longer than the limit of {LINE_BYTES_MAX} bytes");
            let hint =
                "look for an unclosed quote or bracket, or split the value across several keys";
            return Err(Problem::new(why, hint));
        }
        let bytes = &buffered(&self.returned, &self.reader)[..count];
        for at in memchr2_iter(b'\r', b'\n', bytes) {
            let before = at.checked_sub(1).map_or(self.last_byte, |before| bytes[before]);
            self.line += u64::from((before, bytes[at]) != (b'\r', b'\n'));
        }
        self.last_byte = bytes.last().copied().unwrap_or(self.last_byte);
        self.row.extend_from_slice(bytes);
        match unread(&self.returned) {
            [] => self.reader.consume(count),
            _ => self.returned.consume(count),
        }
        Ok(())
    }

    /// Calls `look`, which may add to the row, and then puts back what it took.
    pub(super) fn look_ahead<T>(&mut self, look: impl FnOnce(&mut Self) -> T) -> T {
        let (length, position) = (self.row.len(), (self.line, self.row_line, self.last_byte));
        let seen = look(self);
        self.returned = Cursor::new([&self.row[length..], unread(&self.returned)].concat());
        self.row.truncate(length);
        (self.line, self.row_line, self.last_byte) = position;
        seen
    }

    /// Adds everything up to and including the next CR or LF to the row, and supplies a missing last LF. Returns false
    /// at the end of the input.
    pub(super) fn take_line(&mut self) -> Result<bool, Problem> {
        if self.ahead()?.is_empty() {
            return Ok(false);
        }
        loop {
            let ahead = self.ahead()?;
            match (memchr2(b'\r', b'\n', ahead), ahead.len()) {
                (Some(at), _) => return self.take(at + 1).map(|()| true),
                (None, 0) => {
                    self.row.push(b'\n');
                    return Ok(true);
                }
                (None, count) => self.take(count)?,
            }
        }
    }

    /// Begins a row after any whitespace and byte order marks, and returns its first byte without taking it.
    pub(super) fn skip_whitespace(&mut self) -> Result<Option<u8>, Problem> {
        self.begin_row();
        loop {
            let ahead = self.ahead()?;
            let is_blank = |byte: &&u8| byte.is_ascii_whitespace() || BOM.contains(byte);
            let (count, first) =
                (ahead.iter().take_while(is_blank).count(), ahead.first().copied());
            if count == 0 {
                self.begin_row();
                return Ok(first);
            }
            self.take(count)?;
        }
    }
}

fn unread(returned: &Cursor<Vec<u8>>) -> &[u8] {
    &returned.get_ref()[returned.position() as usize..]
}

fn buffered<'t>(returned: &'t Cursor<Vec<u8>>, reader: &'t BufReader<Source>) -> &'t [u8] {
    Some(unread(returned)).filter(|bytes| !bytes.is_empty()).unwrap_or(reader.buffer())
}

pub(super) fn utf8(bytes: &[u8]) -> Result<&str, Problem> {
    std::str::from_utf8(bytes).map_err(|error| {
        let why =
            format!("the text is not UTF-8: it has the byte {:#04x}", bytes[error.valid_up_to()]);
        Problem::new(why, ENCODING_HINT)
    })
}

fn unreadable(error: &io::Error) -> Problem {
    match error.kind() {
        ErrorKind::InvalidData => Problem::new(error.to_string(), ENCODING_HINT),
        ErrorKind::Unsupported => {
            Problem::new(error.to_string(), "unpack it, or save it as CSV or JSON in UTF-8")
        }
        ErrorKind::IsADirectory => {
            Problem::new("the input is a directory", "import its files one at a time")
        }
        _ => Problem::new(format!("read failed: {error}"), "import an intact copy of the file"),
    }
}
