//! Overwrites the `:authority` of HTTP/2 requests before the `h2` crate reads it (decision 0088).
//!
//! Released clients send a list of addresses or a URL there, and `h2` resets such a stream. No service reads the value.
//!
//! The filter follows the frames (RFC 9113) and the fields of their header blocks (RFC 7541), and changes bytes in
//! place. It buffers nothing, decodes no string, and skips the payload of all other frames.
//!
//! Invariant: the new value has as many bytes as the old one, and no more characters. So the server's header table
//! holds every entry that the client's does, at the same index. A malformed block is left for `h2` to refuse.

#[cfg(test)]
mod tests;

use cribwork_rpc::stream_windows::PREFACE;

const FRAME_HEADER_BYTES: usize = 9;
const HEADERS: u8 = 0x1;
const CONTINUATION: u8 = 0x9;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;

const NAME: &[u8] = b":authority";
const HUFFMAN_NAME: &[u8] = b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f";
const STATIC_INDEX: u32 = 1;
const FIRST_DYNAMIC_INDEX: u32 = 62;
/// Whole fields of the static table. `h2` refuses an empty authority, but accepts a request without one.
const EMPTY_AUTHORITY: u8 = 0x81;
const EMPTY_VIA: u8 = 0xbc;
/// The Huffman codes of `~` and of `X`. No character of a URL has a longer code than the first.
const LONG_CODE: u32 = 0x1ffd;
const LONG_CODE_BITS: u64 = 13;
const BYTE_CODE: u8 = 0xfc;

/// The position in the bytes that one client sends.
pub(super) struct AuthorityFilter {
    place: Place,
    fields: Fields,
}

#[derive(Clone, Copy)]
enum Place {
    Preface {
        seen: usize,
    },
    /// The connection does not speak HTTP/2.
    Elsewhere,
    Header {
        bytes: [u8; FRAME_HEADER_BYTES],
        seen: usize,
    },
    PadLength {
        before: usize,
        rest: usize,
    },
    /// The bytes that are left before, in and after the frame's part of a header block.
    Payload {
        before: usize,
        block: usize,
        after: usize,
    },
}

impl Place {
    const NEXT_FRAME: Self = Self::Header { bytes: [0; FRAME_HEADER_BYTES], seen: 0 };

    fn after_header([high, middle, low, kind, flags, ..]: [u8; FRAME_HEADER_BYTES]) -> Self {
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        let before = if flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES };
        match kind {
            HEADERS if flags & PADDED != 0 && length > 0 => {
                Self::PadLength { before, rest: length - 1 }
            }
            HEADERS => Self::payload(length, before, 0),
            CONTINUATION => Self::payload(length, 0, 0),
            _ => Self::payload(length, length, 0),
        }
    }

    fn payload(length: usize, before: usize, after: usize) -> Self {
        match length.checked_sub(before + after) {
            Some(block) => Self::Payload { before, block, after },
            None => Self::Elsewhere,
        }
    }
}

/// Splits up to `wanted` bytes off `input`, and subtracts their number.
fn take<'i>(input: &mut &'i mut [u8], wanted: &mut usize) -> &'i mut [u8] {
    let count = input.len().min(*wanted);
    let (taken, rest) = std::mem::take(input).split_at_mut(count);
    *input = rest;
    *wanted -= count;
    taken
}

impl AuthorityFilter {
    pub(super) fn new() -> Self {
        Self { place: Place::Preface { seen: 0 }, fields: Fields::default() }
    }

    /// Filters the connection's next bytes, which may end anywhere.
    pub(super) fn apply(&mut self, mut input: &mut [u8]) {
        while !input.is_empty() {
            self.place = match self.place {
                Place::Elsewhere => return,
                Place::Preface { seen } => {
                    let taken = take(&mut input, &mut (PREFACE.len() - seen));
                    match seen + taken.len() {
                        _ if !PREFACE[seen..].starts_with(taken) => Place::Elsewhere,
                        seen if seen < PREFACE.len() => Place::Preface { seen },
                        _ => Place::NEXT_FRAME,
                    }
                }
                Place::Header { mut bytes, seen } => {
                    let taken = take(&mut input, &mut (FRAME_HEADER_BYTES - seen));
                    bytes[seen..][..taken.len()].copy_from_slice(taken);
                    match seen + taken.len() {
                        FRAME_HEADER_BYTES => Place::after_header(bytes),
                        seen => Place::Header { bytes, seen },
                    }
                }
                Place::PadLength { before, rest } => {
                    Place::payload(rest, before, take(&mut input, &mut 1)[0].into())
                }
                Place::Payload { mut before, mut block, mut after } => {
                    take(&mut input, &mut before);
                    self.fields.apply(take(&mut input, &mut block));
                    take(&mut input, &mut after);
                    match before + block + after {
                        0 => Place::NEXT_FRAME,
                        _ => Place::Payload { before, block, after },
                    }
                }
            };
        }
    }
}

/// The position in a connection's header blocks.
#[derive(Default)]
struct Fields {
    step: Step,
    /// The current field's name is `:authority`, as far as it has arrived.
    is_authority: bool,
    /// The current field enters the dynamic table.
    is_stored: bool,
    /// The current string has Huffman codes.
    is_huffman: bool,
    /// Which entries of the dynamic table are authorities, with the newest in bit 0. It has at most 128.
    stored: u128,
}

#[derive(Clone, Copy, Default)]
enum Step {
    #[default]
    Field,
    Length(Text),
    /// The further bytes of a number that did not fit its first.
    Number {
        meaning: Number,
        value: u32,
        shift: u32,
    },
    Text {
        text: Text,
        length: usize,
        left: usize,
    },
}

#[derive(Clone, Copy)]
enum Text {
    Name,
    Value,
}

#[derive(Clone, Copy)]
enum Number {
    /// The index of a whole field, or a new size of the table.
    Alone,
    NameIndex,
    Length(Text),
}

impl Fields {
    fn apply(&mut self, mut input: &mut [u8]) {
        while !input.is_empty() {
            self.step = match self.step {
                Step::Field => self.begin_field(&mut take(&mut input, &mut 1)[0]),
                Step::Length(text) => {
                    let byte = take(&mut input, &mut 1)[0];
                    self.is_huffman = byte & 0x80 != 0;
                    self.begin_number(Number::Length(text), byte, 0x7f)
                }
                Step::Number { meaning, value, shift } => {
                    let byte = take(&mut input, &mut 1)[0];
                    let value = value.saturating_add(u32::from(byte & 0x7f).unbounded_shl(shift));
                    match byte & 0x80 {
                        0 => self.end_number(meaning, value),
                        _ => Step::Number { meaning, value, shift: shift.saturating_add(7) },
                    }
                }
                Step::Text { text, length, mut left } => {
                    let offset = length - left;
                    self.visit(text, length, offset, take(&mut input, &mut left));
                    self.continue_text(text, length, left)
                }
            };
        }
    }

    fn begin_field(&mut self, byte: &mut u8) -> Step {
        if *byte == EMPTY_AUTHORITY {
            *byte = EMPTY_VIA;
        }
        self.is_stored = *byte & 0xc0 == 0x40;
        match *byte {
            0x80.. => self.begin_number(Number::Alone, *byte, 0x7f),
            0x40..0x80 => self.begin_number(Number::NameIndex, *byte, 0x3f),
            0x20..0x40 => self.begin_number(Number::Alone, *byte, 0x1f),
            ..0x20 => self.begin_number(Number::NameIndex, *byte, 0x0f),
        }
    }

    fn begin_number(&mut self, meaning: Number, byte: u8, mask: u8) -> Step {
        match byte & mask {
            value if value == mask => Step::Number { meaning, value: value.into(), shift: 0 },
            value => self.end_number(meaning, value.into()),
        }
    }

    fn end_number(&mut self, meaning: Number, value: u32) -> Step {
        match meaning {
            Number::Alone => Step::Field,
            Number::NameIndex if value == 0 => Step::Length(Text::Name),
            Number::NameIndex => {
                self.is_authority = match value.checked_sub(FIRST_DYNAMIC_INDEX) {
                    Some(age) => self.stored.unbounded_shr(age) & 1 == 1,
                    None => value == STATIC_INDEX,
                };
                Step::Length(Text::Value)
            }
            Number::Length(text) => {
                let length = value as usize;
                if matches!(text, Text::Name) {
                    self.is_authority = length == self.name().len();
                }
                self.continue_text(text, length, length)
            }
        }
    }

    fn name(&self) -> &'static [u8] {
        if self.is_huffman { HUFFMAN_NAME } else { NAME }
    }

    /// Compares or overwrites the `piece` at `offset` of a string of `length` bytes.
    fn visit(&mut self, text: Text, length: usize, offset: usize, piece: &mut [u8]) {
        match text {
            _ if !self.is_authority => {}
            Text::Name => self.is_authority = self.name()[offset..].starts_with(piece),
            Text::Value if self.is_huffman => {
                for (byte, at) in piece.iter_mut().zip(offset as u64..) {
                    *byte = huffman_filler(length as u64, at);
                }
            }
            Text::Value => piece.fill(b'X'),
        }
    }

    fn continue_text(&mut self, text: Text, length: usize, left: usize) -> Step {
        match text {
            _ if left > 0 => Step::Text { text, length, left },
            Text::Name => Step::Length(Text::Value),
            Text::Value => {
                if self.is_stored {
                    self.stored = (self.stored << 1) | u128::from(self.is_authority);
                }
                Step::Field
            }
        }
    }
}

/// Byte `at` of the valid authority with the fewest characters whose Huffman codes take `length` bytes: `~` as often as
/// it fits, after one `X` if a whole byte would remain. The padding is the start of another `~`, which is all ones.
fn huffman_filler(length: u64, at: u64) -> u8 {
    let leading = u64::from(8 * length % LONG_CODE_BITS >= 8);
    let Some(at) = at.checked_sub(leading) else { return BYTE_CODE };
    let two_codes = (LONG_CODE << LONG_CODE_BITS) | LONG_CODE;
    (two_codes >> (2 * LONG_CODE_BITS - 8 - 8 * at % LONG_CODE_BITS)) as u8
}
