//! Keeps spreadsheets from running a cell, or from changing it unnoticed.
//!
//! An apostrophe disarms a formula, but data may have apostrophes of its own. So `import` never removes one. Instead,
//! `export` puts the exact bytes into a second, hexadecimal column wherever the text is not reliable.

use std::borrow::Cow;

/// What starts a formula, including the full-width forms that East Asian versions of Excel accept.
const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
/// Spreadsheets show longer numbers with an exponent, and save what they show.
const NUMBER_CHARS_MAX: usize = 11;
/// Excel cuts off longer cells.
const CELL_CHARS_MAX: usize = 32_767;
/// Longer text is not taken for a date.
const DATE_CHARS_MAX: usize = 40;
/// The words in English dates and times, which may be abbreviated.
const DATE_WORDS: &str =
    "january february march april may june july august september october november december am pm";

/// Puts an apostrophe before everything that could start a formula. A number is no formula.
///
/// A spreadsheet that expects another separator ignores the quotes around a cell, so a formula may also start after
/// such a separator, or after a line break.
pub(super) fn disarmed(text: &str, separator: char) -> Cow<'_, str> {
    if !text.contains(FORMULA_STARTS) || is_number(text) {
        return text.into();
    }
    let (mut safe, mut may_start) = (String::with_capacity(text.len() + 1), true);
    for c in text.chars() {
        if may_start && FORMULA_STARTS.contains(&c) {
            safe.push('\'');
        }
        safe.push(c);
        let ends_cell = matches!(c, ',' | ';' | '\t' | '\r' | '\n') && c != separator;
        may_start = ends_cell || (may_start && (c.is_whitespace() || c == '"'));
    }
    safe.into()
}

/// True for text that a spreadsheet is likely to save differently, such as `007`, `1/2`, `Mar 1` or `true`.
pub(super) fn is_fragile(text: &str) -> bool {
    let is_symbol = |c: char| c.is_ascii_digit() || " .,:/+-%$€£()".contains(c);
    let is_numeric = text.split(is_symbol).all(|word| match word {
        "" | "e" | "E" | "T" => true,
        _ if word.len() < 2 || text.len() > DATE_CHARS_MAX => false,
        _ => DATE_WORDS
            .split(' ')
            .any(|it| it.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))),
    }) && text.bytes().any(|byte| byte.is_ascii_digit());
    (is_numeric && !is_plain_number(text))
        || ["true", "false"].iter().any(|word| word.eq_ignore_ascii_case(text))
        || text.starts_with(['\'', ' '])
        || text.ends_with(' ')
        || text.contains(['\r', '\n', '\t'])
        || text.len() > CELL_CHARS_MAX
}

/// True if `cell` is empty, or shows `bytes` apart from protective apostrophes and the kind of line end.
pub(super) fn shows(cell: &str, bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else { return cell.is_empty() };
    let comparable = |text: &str| {
        let mut kept = String::with_capacity(text.len());
        for c in text.trim_start_matches('\'').replace("\r\n", "\n").chars() {
            if FORMULA_STARTS.contains(&c) {
                kept.truncate(kept.trim_end_matches('\'').len());
            }
            kept.push(if c == '\r' { '\n' } else { c });
        }
        kept
    };
    cell.is_empty() || cell == text || comparable(cell) == comparable(text)
}

/// True for digits with an optional sign, marks between them, exponent and percent sign, such as `-1,250.00`.
fn is_number(text: &str) -> bool {
    let has_digits = |text: &str, marks: &[u8]| {
        let rest = text.strip_prefix(['+', '-']).unwrap_or(text);
        rest.bytes().any(|byte| byte.is_ascii_digit())
            && rest.bytes().all(|byte| byte.is_ascii_digit() || marks.contains(&byte))
    };
    let text = text.strip_suffix('%').unwrap_or(text);
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    has_digits(mantissa, b".,") && has_digits(exponent, b"")
}

/// True for a number that a spreadsheet saves as it was.
fn is_plain_number(text: &str) -> bool {
    text.len() <= NUMBER_CHARS_MAX
        && text != "-0"
        && text.parse::<f64>().is_ok_and(|number| number.is_finite() && number.to_string() == text)
}
