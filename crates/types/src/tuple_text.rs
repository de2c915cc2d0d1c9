//! Keys in FoundationDB's tuple encoding, as people read and type them: `("user", 48)`.
//!
//! The notation is Python's. An element is a string, `b"bytes"`, an integer of up to 64 bits, a float, `Float32(1.5)`,
//! `UUID("...")`, `True`, `False`, `None` or a tuple. Further bytes may follow, as in `("orders",)+0xff`, which is the
//! counter of a log. [`parse`] reverses [`format()`] exactly.

mod parser;
mod printer;
#[cfg(test)]
mod tests;

use std::fmt;

pub use self::parser::parse;
use crate::text::is_control;

const NULL: u8 = 0x00;
const BYTES: u8 = 0x01;
const STRING: u8 = 0x02;
const NESTED: u8 = 0x05;
/// An integer starts with this, plus or minus the number of its bytes.
const INTEGER_ZERO: u8 = 0x14;
const INTEGER_BYTES_MAX: u8 = 8;
const FLOAT: u8 = 0x20;
const DOUBLE: u8 = 0x21;
const FALSE: u8 = 0x26;
const TRUE: u8 = 0x27;
const UUID: u8 = 0x30;
const UUID_BYTES: usize = 16;
/// A zero ends a string or a nested tuple, unless this follows it.
const ESCAPE: u8 = 0xff;
const SIGN: u8 = 0x80;
/// The most tuples within each other. It bounds the recursion.
const DEPTH_MAX: usize = 32;

/// The notation of `key`, if it is a tuple or the counter of a log that a tuple names.
pub fn format(key: &[u8]) -> Option<String> {
    let counter = || Some(printer::tuple(key.strip_suffix(&[0xff])?)? + "+0xff");
    // Some text, and binary numbers with leading zeros, are valid tuples by accident.
    let is_text = std::str::from_utf8(key).is_ok_and(|text| !text.contains(is_control));
    if is_text || key.first() == Some(&NULL) {
        return None;
    }
    // The notation of an integer with needless bytes, or of most NaNs, would name another key.
    printer::tuple(key).or_else(counter).filter(|text| parse(text).is_ok_and(|it| it == key))
}

/// True if `key` is text that [`parse`] would take for another key.
pub fn is_lookalike(key: &[u8]) -> bool {
    key.starts_with(b"(") && std::str::from_utf8(key).is_ok_and(|text| parse(text).is_ok())
}

/// The notation of a tuple, or hexadecimal for text that looks like one. `None` for every other key.
pub fn spelled(key: &[u8]) -> Option<String> {
    match is_lookalike(key) {
        true => Some(format!("0x{}", hex(key))),
        false => format(key),
    }
}

/// The bytes that start every tuple whose first element is a string that starts with `text`.
pub fn string_prefix(text: &[u8]) -> Vec<u8> {
    let mut prefix = vec![STRING];
    put_escaped(&mut prefix, text);
    prefix
}

/// Displays a key as [`spelled`], or else as escaped ASCII. Logs use [`Shown`](crate::redact::Shown), which also redacts.
#[derive(Clone, Copy, Debug)]
pub struct Readable<'a>(pub &'a [u8]);

impl fmt::Display for Readable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match spelled(self.0) {
            Some(text) => f.write_str(&text),
            None => write!(f, "{}", self.0.escape_ascii()),
        }
    }
}

/// Displays a key as a tuple, or else as escaped ASCII in quotes.
#[derive(Clone, Copy, Debug)]
pub struct Quoted<'a>(pub &'a [u8]);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match format(self.0) {
            Some(text) => f.write_str(&text),
            None => write!(f, "\"{}\"", self.0.escape_ascii()),
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn put_escaped(out: &mut Vec<u8>, bytes: &[u8]) {
    for &byte in bytes {
        out.push(byte);
        if byte == NULL {
            out.push(ESCAPE);
        }
    }
}

/// Flips all bits of a negative float, and the sign of any other, so that the bytes sort as the numbers do.
fn flip<const N: usize>(mut digits: [u8; N], is_negative: bool) -> [u8; N] {
    if is_negative {
        return digits.map(|digit| !digit);
    }
    digits[0] ^= SIGN;
    digits
}
