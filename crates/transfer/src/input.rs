//! What all readers of text share.

use std::io::Read;

use bytes::Bytes;

/// Maximum line length, excluding the line ending. The largest value fits even as both text and hexadecimal.
pub const LINE_BYTES_MAX: usize = 32 << 20;
pub const BOM: &[u8] = b"\xEF\xBB\xBF";
/// The error code for invalid or unreadable input.
pub const BAD_INPUT: &str = "CW-CLI-INPUT";

pub type Source = Box<dyn Read + Send>;

/// Decodes hexadecimal digits, with or without `0x`, ignoring whitespace.
pub fn from_hex(text: &[u8]) -> Result<Bytes, String> {
    let text = text.trim_ascii();
    let digits = text.strip_prefix(b"0x").unwrap_or(text);
    let mut bytes = vec![0; digits.len() / 2];
    let decoded = hex::decode_to_slice(digits, &mut bytes).map(|()| bytes).or_else(|_| {
        let digits = digits.iter().copied().filter(|byte| !byte.is_ascii_whitespace());
        hex::decode(digits.collect::<Vec<_>>())
    });
    decoded.map(Bytes::from).map_err(|error| format!("is not hexadecimal: {error}"))
}
