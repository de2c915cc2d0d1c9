//! Turns a packed tuple into its notation.

use super::{
    BYTES, DEPTH_MAX, DOUBLE, ESCAPE, FALSE, FLOAT, INTEGER_BYTES_MAX, INTEGER_ZERO, NESTED, NULL,
    SIGN, STRING, TRUE, UUID, UUID_BYTES, flip, hex,
};
use crate::text::is_control;

/// `None` unless `key` is a whole tuple with at least one element.
pub(super) fn tuple(key: &[u8]) -> Option<String> {
    let mut unread = Unread(key);
    let mut elements = vec![unread.element(1)?];
    while !unread.0.is_empty() {
        elements.push(unread.element(1)?);
    }
    Some(enclosed(&elements))
}

fn enclosed(elements: &[String]) -> String {
    format!("({}{})", elements.join(", "), if elements.len() == 1 { "," } else { "" })
}

struct Unread<'k>(&'k [u8]);

impl Unread<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*taken)
    }

    fn skip(&mut self, expected: &[u8]) -> bool {
        self.0.strip_prefix(expected).map(|rest| self.0 = rest).is_some()
    }

    fn element(&mut self, depth: usize) -> Option<String> {
        let [code] = self.take()?;
        Some(match code {
            NULL => "None".to_owned(),
            BYTES => format!("b\"{}\"", self.string()?.escape_ascii()),
            STRING => quoted(std::str::from_utf8(&self.string()?).ok()?),
            NESTED if depth < DEPTH_MAX => self.nested(depth + 1)?,
            FLOAT => format!("Float32({:?})", f32::from_be_bytes(self.float()?)),
            DOUBLE => format!("{:?}", f64::from_be_bytes(self.float()?)),
            FALSE => "False".to_owned(),
            TRUE => "True".to_owned(),
            UUID => {
                let id = self.take::<UUID_BYTES>()?;
                let groups = [0..4, 4..6, 6..8, 8..10, 10..16].map(|group| hex(&id[group]));
                format!("UUID(\"{}\")", groups.join("-"))
            }
            _ if code.abs_diff(INTEGER_ZERO) <= INTEGER_BYTES_MAX => {
                self.integer(code)?.to_string()
            }
            _ => return None,
        })
    }

    fn nested(&mut self, depth: usize) -> Option<String> {
        let mut elements = Vec::new();
        loop {
            if self.skip(&[NULL, ESCAPE]) {
                elements.push("None".to_owned());
            } else if self.skip(&[NULL]) {
                return Some(enclosed(&elements));
            } else {
                elements.push(self.element(depth)?);
            }
        }
    }

    fn string(&mut self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        loop {
            let [byte] = self.take()?;
            if byte == NULL && !self.skip(&[ESCAPE]) {
                return Some(bytes);
            }
            bytes.push(byte);
        }
    }

    fn float<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take::<N>().map(|digits| flip(digits, digits[0] < SIGN))
    }

    fn integer(&mut self, code: u8) -> Option<i128> {
        let size = code.abs_diff(INTEGER_ZERO);
        let mut number = 0;
        for _ in 0..size {
            let [digit] = self.take()?;
            number = number << 8 | i128::from(digit);
        }
        Some(if code < INTEGER_ZERO { number + 1 - (1 << (8 * size)) } else { number })
    }
}

fn quoted(text: &str) -> String {
    let mut out = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            c if !is_control(c) => out.push(c),
            c if c.is_ascii() => out.extend((c as u8).escape_ascii().map(char::from)),
            c => out += &format!("\\u{:04x}", u32::from(c)),
        }
    }
    out + "\""
}
