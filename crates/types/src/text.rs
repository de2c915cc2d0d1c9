//! Users' text, made safe for a terminal.

use std::borrow::Cow;

const EXCERPT_CHARS_MAX: usize = 40;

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

/// The start of `text` in quotes, for a message.
pub fn excerpt(text: &str) -> String {
    match text.char_indices().nth(EXCERPT_CHARS_MAX) {
        Some((end, _)) => format!("\"{}...\"", escaped(&text[..end])),
        None => format!("\"{}\"", escaped(text)),
    }
}
