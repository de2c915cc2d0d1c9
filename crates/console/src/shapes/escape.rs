//! Makes arbitrary text and bytes safe to show on a terminal or a page.

use std::borrow::Cow;

/// True for characters that a terminal acts on, or that reorder the text around them.
pub fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202E}' | '\u{2066}'..='\u{2069}')
}

/// `text` on one line, with control characters written as `\n`, `\x1b` or `\u{202e}`.
pub fn escaped(text: &str) -> Cow<'_, str> {
    escaped_except(text, &[])
}

/// Like [`escaped`], but keeps newlines and tabs.
pub fn escaped_lines(text: &str) -> Cow<'_, str> {
    escaped_except(text, &['\n', '\t'])
}

fn escaped_except<'t>(text: &'t str, kept: &[char]) -> Cow<'t, str> {
    if !text.contains(is_control) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            c if !is_control(c) || kept.contains(&c) => out.push(c),
            c if c.is_ascii() => out.extend((c as u8).escape_ascii().map(char::from)),
            c => out.extend(c.escape_unicode()),
        }
    }
    Cow::Owned(out)
}

/// Encodes bytes as hexadecimal digits, without `0x`.
pub fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

/// Formats a key so that it can be passed as an argument.
pub fn as_argument(key: &[u8]) -> String {
    match std::str::from_utf8(key) {
        Ok(text) if !text.starts_with("0x") && escaped(text) == text => text.to_owned(),
        _ => format!("0x{}", hex(key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hex_has_two_lowercase_digits_per_byte() {
        assert_eq!(hex(&[0, 0xAB]), "00ab");
    }
}
