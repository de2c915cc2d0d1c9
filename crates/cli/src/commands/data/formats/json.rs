//! Finds the rows in JSON: objects that follow one another, in arrays, or in a list within a wrapping object.
//!
//! `serde_json` can neither limit the size of a value nor pause within an array. So this file finds where each object
//! ends, by its brackets and strings alone, and `object` has the library parse it.

mod object;

use memchr::memchr3;

use self::object::Object;
pub(super) use self::object::compact;
use super::text::Text;
use super::{Problem, Row, Warnings, record};
use crate::args::parse::excerpt;
use crate::args::{FileFormat, ImportOptions};

const SYNTAX_HINT: &str =
    r#"each row is an object like {"key":"a","value":"1"}; for a table, pass --format csv"#;

#[derive(Default)]
pub(super) struct JsonRows {
    array: Option<Array>,
}

/// An array of rows that has been opened.
#[derive(Default)]
struct Array {
    has_rows: bool,
    /// The object around it, with the text up to and including the array's bracket.
    wrapper: Option<(Wrapper, Vec<u8>)>,
}

/// An object whose rows are in one of its fields.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wrapper {
    /// The `kvs` of `etcdctl get`.
    Etcd,
    /// The `reads` of `txn apply`.
    Apply,
}

impl Wrapper {
    /// Recognises a wrapper by the text up to an array among its fields.
    fn of(text: &[u8]) -> Option<Self> {
        let name = text.strip_suffix(b"[")?.trim_ascii_end().strip_suffix(b":")?.trim_ascii_end();
        match name {
            name if name.ends_with(br#""kvs""#) => Some(Self::Etcd),
            name if name.ends_with(br#""reads""#) => Some(Self::Apply),
            _ => None,
        }
    }
}

impl JsonRows {
    pub(super) fn next(
        &mut self,
        text: &mut Text,
        options: &ImportOptions,
        warnings: &mut Warnings,
    ) -> Result<Option<Row>, Problem> {
        while self.find_object(text, warnings)? {
            let may_wrap = self.array.is_none() && options.key_field.is_none();
            if let Some(wrapper) = take_object(text, 0, may_wrap)? {
                // Before any row of the array is written: it may be a field of the user's own.
                let start = [text.row.as_slice(), b"]}".as_slice()].concat();
                Object::parse(&start, text.row_line)?.check_wrapper(warnings)?;
                self.array =
                    Some(Array { has_rows: false, wrapper: Some((wrapper, text.row.clone())) });
                continue;
            }
            let is_etcd = options.format == Some(FileFormat::Etcd)
                || matches!(self.array, Some(Array { wrapper: Some((Wrapper::Etcd, _)), .. }));
            let object = Object::parse(&text.row, text.row_line)?;
            let row = match options.key_field {
                None if object.has_no_row() => continue,
                None if is_etcd || object.is_etcd_pair() => object.etcd_row(warnings)?,
                _ => object.row(options)?,
            };
            return record::finish(row, options).map(Some);
        }
        Ok(None)
    }

    /// Moves past brackets and commas to the start of the next object. Returns false at the end of the input.
    fn find_object(&mut self, text: &mut Text, warnings: &mut Warnings) -> Result<bool, Problem> {
        loop {
            let next = text.skip_whitespace()?;
            match (&mut self.array, next) {
                (None, None) => return Ok(false),
                (None, Some(b'{')) => return Ok(true),
                (None, Some(b'[')) => {
                    text.take(1)?;
                    self.array = Some(Array::default());
                }
                (Some(_), Some(b']')) => self.close_array(text, warnings)?,
                (Some(array), Some(b'{')) if !array.has_rows => {
                    array.has_rows = true;
                    return Ok(true);
                }
                (Some(Array { has_rows: true, .. }), Some(b',')) => {
                    text.take(1)?;
                    return match text.skip_whitespace()? {
                        Some(b'{') => Ok(true),
                        _ => Err(unexpected(text, "an object after the comma")),
                    };
                }
                (Some(Array { has_rows: true, .. }), _) => {
                    return Err(unexpected(text, "a comma or ]"));
                }
                _ => return Err(unexpected(text, "a JSON object")),
            }
        }
    }

    /// Takes the closing bracket, and checks the wrapper as if its array were empty.
    fn close_array(&mut self, text: &mut Text, warnings: &mut Warnings) -> Result<(), Problem> {
        let Some((_, start)) = self.array.take().and_then(|array| array.wrapper) else {
            return text.take(1);
        };
        // On one line, so that the lines of an error count from the bracket.
        text.row.extend(start.iter().map(|byte| if *byte == b'\n' { b' ' } else { *byte }));
        take_object(text, 2, false)?;
        Object::parse(&text.row, text.row_line)?.check_wrapper(warnings)
    }
}

fn unexpected(text: &mut Text, expected: &str) -> Problem {
    let found = match text.ahead() {
        Ok([]) => "the end of the input".to_owned(),
        Ok(ahead) => excerpt(String::from_utf8_lossy(ahead).lines().next().unwrap_or_default()),
        Err(problem) => return problem,
    };
    Problem::new(format!("expected {expected}, but found {found}"), SYNTAX_HINT)
}

/// Takes text until `depth` open brackets and all new ones are closed, or until the array of a wrapper opens. It also
/// stops where the text is certainly invalid, which the parser then reports.
fn take_object(text: &mut Text, depth: usize, may_wrap: bool) -> Result<Option<Wrapper>, Problem> {
    let mut scanner = Scanner { depth, ..Scanner::default() };
    loop {
        let (count, stop) = scanner.scan(text.ahead()?);
        text.take(count)?;
        match stop {
            Some(Stop::Array) if may_wrap && let Some(wrapper) = Wrapper::of(&text.row) => {
                return Ok(Some(wrapper));
            }
            Some(Stop::End) => return Ok(None),
            _ if count == 0 => return Ok(None),
            _ => {}
        }
    }
}

#[derive(Default)]
struct Scanner {
    depth: usize,
    in_string: bool,
    in_escape: bool,
    /// The last byte outside strings that is not whitespace, or 0.
    previous: u8,
}

enum Stop {
    End,
    /// An array has opened in a field of the outermost object.
    Array,
}

impl Scanner {
    /// Returns how many bytes it has passed, and why it stopped early.
    fn scan(&mut self, bytes: &[u8]) -> (usize, Option<Stop>) {
        let mut at = 0;
        while at < bytes.len() {
            if self.in_string && !self.in_escape {
                let Some(plain) = memchr3(b'"', b'\\', b'\n', &bytes[at..]) else { break };
                at += plain;
            }
            if let Some(stop) = self.step(bytes[at]) {
                return (at + 1, Some(stop));
            }
            at += 1;
        }
        (bytes.len(), None)
    }

    fn step(&mut self, byte: u8) -> Option<Stop> {
        if self.in_string {
            let is_escaped = self.in_escape;
            self.in_escape = !is_escaped && byte == b'\\';
            self.in_string = is_escaped || byte != b'"';
            return (byte == b'\n').then_some(Stop::End);
        }
        if byte.is_ascii_whitespace() {
            return None;
        }
        let previous = std::mem::replace(&mut self.previous, byte);
        match byte {
            b'"' => self.in_string = true,
            // The row before this one was cut off.
            b'{' if !matches!(previous, 0 | b':' | b',' | b'[') => return Some(Stop::End),
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' if self.depth <= 1 => return Some(Stop::End),
            b'}' | b']' => self.depth -= 1,
            _ => {}
        }
        (byte == b'[' && self.depth == 2).then_some(Stop::Array)
    }
}
