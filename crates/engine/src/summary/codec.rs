//! The stored form of a file's summary: the bytes of its largest row, and then its parts.
//!
//! Numbers are variable-length. A key is the length that it shares with the key before it, then the length of the rest,
//! then the rest. RocksDB checksums the whole. Another format needs another [`PROPERTY`]; a release that finds no
//! property that it knows treats the file as unknown.

use std::ffi::CStr;

use cribwork_types::mutant;

use super::part::{Part, PartsBuilder, Size, Summary};
use super::row::Times;

/// The name of the table property.
pub(crate) const PROPERTY: &CStr = c"cribwork.summary.1";
/// The property with the deadlines of each part. A file without deadlines lacks it, and older releases ignore it.
pub(crate) const DEADLINES_PROPERTY: &CStr = c"cribwork.deadlines.1";
/// Limits of a summary, which RocksDB keeps in memory while the file is open. A single part may exceed the bytes.
pub(crate) const FILE_PARTS_MAX: usize = 128;
pub(crate) const SUMMARY_BYTES_MAX: usize = 12 << 10;

/// Encodes the parts, after joining as many as [`SUMMARY_BYTES_MAX`] requires.
pub(crate) fn encode(builder: &mut PartsBuilder) -> Vec<u8> {
    loop {
        let (mut out, mut previous) = (Vec::new(), &[][..]);
        put_number(&mut out, builder.row_bytes_max);
        for part in builder.parts() {
            put_key(&mut out, previous, &part.first);
            put_key(&mut out, &part.first, &part.last);
            put_key(&mut out, &part.last, &part.newest);
            put_times(&mut out, part.times);
            put_times(&mut out, part.garbage);
            for number in [part.size.bytes, part.size.rows, part.times.last - part.others_last] {
                put_number(&mut out, number);
            }
            previous = &part.last;
        }
        let count = builder.parts().len();
        if out.len() <= SUMMARY_BYTES_MAX || count <= 1 {
            return out;
        }
        builder.reduce_to(count * 3 / 4);
    }
}

/// `None` if `input` is not what [`encode`] writes.
pub(crate) fn decode(mut input: &[u8]) -> Option<Summary> {
    let (mut parts, input) = (Vec::<Part>::new(), &mut input);
    let row_bytes_max = take_number(input)?;
    while !input.is_empty() {
        let first = take_key(input, parts.last().map_or(&[][..], |part| &part.last))?;
        let last = take_key(input, &first)?;
        let newest = take_key(input, &last)?;
        let (times, garbage) = (take_times(input)?, take_times(input)?);
        let size = Size { bytes: take_number(input)?, rows: take_number(input)? };
        let others_last = times.last.checked_sub(take_number(input)?)?;
        let deadlines = Times::NONE;
        parts.push(Part { first, last, size, times, garbage, deadlines, newest, others_last });
    }
    parts.shrink_to_fit();
    Some(Summary { parts, is_known: true, row_bytes_max, ..Summary::default() })
}

/// Encodes the deadlines of the parts that [`encode`] has left. The result is empty if there are none.
pub(crate) fn encode_deadlines(parts: &[Part]) -> Vec<u8> {
    let mut out = Vec::new();
    if parts.iter().any(|part| !part.deadlines.is_none()) {
        parts.iter().for_each(|part| put_times(&mut out, part.deadlines));
    }
    out
}

/// Gives `parts` the deadlines that [`encode_deadlines`] wrote. A part whose own are unreadable may have any.
pub(crate) fn decode_deadlines(mut input: &[u8], parts: &mut [Part]) {
    if !input.is_empty() && !mutant!("file-deadlines-ignored") {
        for part in parts {
            part.deadlines = take_times(&mut input).unwrap_or(Times::ALL);
        }
    }
}

fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(crate) fn take_number(input: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *input.split_off_first()?;
        number |= u64::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn put_key(out: &mut Vec<u8>, previous: &[u8], key: &[u8]) {
    let shared = previous.iter().zip(key).take_while(|(a, b)| a == b).count();
    put_number(out, shared as u64);
    put_number(out, (key.len() - shared) as u64);
    out.extend_from_slice(&key[shared..]);
}

fn take_key(input: &mut &[u8], previous: &[u8]) -> Option<Vec<u8>> {
    let shared = previous.get(..usize::try_from(take_number(input)?).ok()?)?;
    let length = usize::try_from(take_number(input)?).ok()?;
    Some([shared, input.split_off(..length)?].concat())
}

fn put_times(out: &mut Vec<u8>, times: Times) {
    if times.is_none() {
        return put_number(out, 0);
    }
    put_number(out, times.first);
    put_number(out, times.last - times.first);
}

fn take_times(input: &mut &[u8]) -> Option<Times> {
    match take_number(input)? {
        0 => Some(Times::NONE),
        first => Some(Times { first, last: first.checked_add(take_number(input)?)? }),
    }
}
