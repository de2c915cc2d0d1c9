//! Finds the rows in JSON: objects that follow one another, in arrays, or in a list within a wrapping object.
//!
//! `serde_json` can neither limit the size of a value nor pause within an array. So this file finds where each object
//! ends, by its brackets and strings alone, and `object` has the library parse it.

mod object;
mod wrapper;

use cribwork_types::mutant;
use memchr::memchr3;

use self::object::Object;
pub(super) use self::object::compact;
use self::wrapper::{OWN_LIST_HINT, Wrapper};
use super::text::Text;
use super::{Problem, Row, Warnings, record};
use crate::{FileFormat, ImportOptions};
use cribwork_types::text::excerpt;

const SYNTAX_HINT: &str =
    r#"each row is an object like {"key":"a","value":"1"}; for a table, pass --format csv"#;
/// How much of an object is read to tell whether its list holds rows, before any of them is returned.
const LOOK_AHEAD_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct JsonRows {
    array: Option<Array>,
    /// The last row is a change from `feed follow`.
    pub(super) is_change: bool,
}

/// An array of rows that has been opened.
#[derive(Default)]
struct Array {
    has_rows: bool,
    /// The object around it, with the text up to and including the array's bracket.
    wrapper: Option<(Wrapper, Vec<u8>)>,
}

impl JsonRows {
    pub(super) fn next(
        &mut self,
        text: &mut Text,
        options: &ImportOptions,
        warnings: &mut Warnings,
    ) -> Result<Option<Row>, Problem> {
        while self.find_object(text, options, warnings)? {
            let may_wrap = self.array.is_none() && options.key_field.is_none();
            if take_object(text, 0, if may_wrap { Until::List } else { Until::End })? {
                if let Some(wrapper) = wrapper_ahead(text, options)? {
                    let wrapper = Some((wrapper, text.row.clone()));
                    self.array = Some(Array { has_rows: false, wrapper });
                    continue;
                }
                take_object(text, 2, Until::End)?;
            }
            let object = Object::parse(&text.row, text.row_line)?;
            let wrapper =
                self.array.as_mut().and_then(|it| it.wrapper.as_mut()).map(|it| &mut it.0);
            let is_etcd = options.format == Some(FileFormat::Etcd)
                || wrapper.as_deref().is_some_and(|it| *it != Wrapper::Apply);
            let row = match options.key_field {
                None if object.has_no_row() => continue,
                None if is_etcd || object.is_etcd_pair() => object.etcd_row(options, warnings)?,
                _ => object.row(options)?,
            };
            if let Some(wrapper @ Wrapper::Unproven) = wrapper {
                // Words like `name` and `user` are valid base64 too.
                if !object.shows_base64() && !mutant!("own-list-decoded") {
                    let why = "cannot tell whether the list in kvs is etcd's, which has base64, or has plain text";
                    return Err(Problem::new(why, OWN_LIST_HINT));
                }
                *wrapper = Wrapper::Etcd;
            }
            self.is_change = object.is_printed(options) && object.get("commit_ts").is_some();
            return record::finish(row, options).map(Some);
        }
        Ok(None)
    }

    /// Moves past brackets and commas to the start of the next object. Returns false at the end of the input.
    fn find_object(
        &mut self,
        text: &mut Text,
        options: &ImportOptions,
        warnings: &mut Warnings,
    ) -> Result<bool, Problem> {
        loop {
            let next = text.skip_whitespace()?;
            match (&mut self.array, next) {
                (None, None) => return Ok(false),
                (None, Some(b'{')) => return Ok(true),
                (None, Some(b'[')) => {
                    text.take(1)?;
                    self.array = Some(Array::default());
                }
                (Some(_), Some(b']')) => self.close_array(text, options, warnings)?,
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
    fn close_array(
        &mut self,
        text: &mut Text,
        options: &ImportOptions,
        warnings: &mut Warnings,
    ) -> Result<(), Problem> {
        let Some((_, start)) = self.array.take().and_then(|array| array.wrapper) else {
            return text.take(1);
        };
        // On one line, so that the lines of an error count from the bracket.
        text.row.extend(start.iter().map(|byte| if *byte == b'\n' { b' ' } else { *byte }));
        take_object(text, 2, Until::End)?;
        Wrapper::check_end(&Object::parse(&text.row, text.row_line)?, options, warnings)
    }
}

/// Judges the object whose text has been taken up to the bracket of a list.
fn wrapper_ahead(text: &mut Text, options: &ImportOptions) -> Result<Option<Wrapper>, Problem> {
    let (start, line) = ([text.row.as_slice(), b"]}"].concat(), text.row_line);
    let start = Object::parse(&start, line)?;
    Ok(text.look_ahead(|text| {
        // The reader meets a problem again, after the rows before it.
        let taken = take_object(text, 2, Until::Bytes(text.row.len() + LOOK_AHEAD_BYTES_MAX));
        match taken.and_then(|_| Object::parse(&text.row, line)) {
            Ok(whole) => Wrapper::of(&whole, options),
            Err(_) => Wrapper::of_start(&start, &text.row, options),
        }
    }))
}

fn unexpected(text: &mut Text, expected: &str) -> Problem {
    let found = match text.ahead() {
        Ok([]) => "the end of the input".to_owned(),
        Ok(ahead) => excerpt(String::from_utf8_lossy(ahead).lines().next().unwrap_or_default()),
        Err(problem) => return problem,
    };
    Problem::new(format!("expected {expected}, but found {found}"), SYNTAX_HINT)
}

/// Where `take_object` stops before the end of the object.
#[derive(Clone, Copy)]
enum Until {
    End,
    /// At the bracket of a list that may hold rows.
    List,
    /// When the row has about this length.
    Bytes(usize),
}

/// Takes text until `depth` open brackets and all new ones are closed. It also stops where the text is certainly
/// invalid, which the parser then reports. Returns true if it stopped because of `until`.
fn take_object(text: &mut Text, depth: usize, until: Until) -> Result<bool, Problem> {
    let mut scanner = Scanner { depth, ..Scanner::default() };
    loop {
        let (count, stop) = scanner.scan(text.ahead()?);
        text.take(count)?;
        match (stop, until) {
            (Some(Stop::End), _) => return Ok(false),
            _ if count == 0 => return Ok(false),
            (Some(Stop::Array), Until::List) if Wrapper::may_open(&text.row) => return Ok(true),
            (_, Until::Bytes(limit)) if text.row.len() >= limit => return Ok(true),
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
