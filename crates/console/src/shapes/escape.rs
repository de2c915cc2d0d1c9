//! Makes arbitrary text and bytes safe to show on a terminal or a page.

pub use cribwork_types::text::{escaped, escaped_lines, is_control};
use cribwork_types::tuple_text::is_lookalike;

/// Encodes bytes as hexadecimal digits, without `0x`.
pub fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

/// Formats a key so that it can be passed as an argument.
pub fn as_argument(key: &[u8]) -> String {
    match std::str::from_utf8(key) {
        Ok(text) if !text.starts_with("0x") && !is_lookalike(key) && escaped(text) == text => {
            text.to_owned()
        }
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
