//! Data files: rows in key order, in one LZ4 frame.

use std::io::{Read, Write};

use bytes::Bytes;
use cribwork_types::codec::Reader;
use cribwork_types::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use cribwork_types::{CodecError, KeyRange, Timestamp};
use lz4_flex::frame::{BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

use super::{DataFile, Digest, sha256};

/// The largest size at which a file counts as full.
pub(crate) const FILE_BYTES: usize = 16 << 20;
/// The limit of a file, compressed or not. It leaves room for one more row of the largest size.
pub(crate) const FILE_BYTES_MAX: usize = 32 << 20;
/// The limit of rows in a file. It bounds the memory that small rows take once they are decoded.
pub(crate) const FILE_ROWS_MAX: u64 = 256 << 10;

/// The limit of a row's value. That of a namespace's change also has its key and its numbers.
pub(super) const ROW_VALUE_BYTES_MAX: usize = VALUE_BYTES_MAX + KEY_BYTES_MAX;

/// Names the encoding, with its version in the last byte.
const MAGIC: &[u8] = b"cribrows\x01";
const PLAIN: u8 = 1;
const EXPIRING: u8 = 2;
/// Only in format 5.
const WITH_DEADLINE: u8 = 3;
/// The most bytes that a row or a version takes besides its key and value.
pub(super) const ROW_OVERHEAD_MAX: usize = 1 + 8 + 8 + 4 + 4;
pub(super) const IN_MEMORY: &str = "writing to memory cannot fail";

/// One key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    /// The user key.
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    /// When a raw key expires, in Unix seconds.
    pub(crate) expires_s: Option<u64>,
    /// When a transactional key expires, in Unix milliseconds.
    pub(crate) deadline_ms: Option<u64>,
}

impl Row {
    /// A row that never expires.
    pub(crate) fn new(key: Bytes, value: Bytes) -> Self {
        Self { key, value, expires_s: None, deadline_ms: None }
    }

    pub(crate) fn expires(&self) -> bool {
        self.expires_s.is_some() || self.deadline_ms.is_some()
    }

    /// True if it has expired by the time of `ts`.
    pub(crate) fn is_expired_at(&self, ts: Timestamp) -> bool {
        let now_ms = ts.physical_ms();
        self.deadline_ms.is_some_and(|at| at <= now_ms)
            || self.expires_s.is_some_and(|at| at <= now_ms / 1000)
    }

    /// The bytes of the key and the value.
    pub(crate) fn bytes(&self) -> u64 {
        (self.key.len() + self.value.len()) as u64
    }
}

/// The totals that a manifest records for a file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
    /// Covers only rows that never expire.
    pub(crate) digest: Digest,
}

impl Totals {
    pub(crate) fn of(rows: &[Row]) -> Self {
        let mut totals = Self::default();
        rows.iter().for_each(|row| totals.add(row));
        totals
    }

    /// Returns the manifest's entry for a file with these totals, and its content.
    pub(super) fn describe(self, name: String, content: Vec<u8>) -> (DataFile, Bytes) {
        let Self { rows, bytes, digest } = self;
        let (size, sha256) = (content.len() as u64, sha256(&content));
        (DataFile { name, size, sha256, rows, bytes, digest }, content.into())
    }

    pub(super) fn check(&self, file: &DataFile) -> Result<(), String> {
        match *self == (Self { rows: file.rows, bytes: file.bytes, digest: file.digest }) {
            true => Ok(()),
            false => Err("its rows differ from the digest in the manifest".to_owned()),
        }
    }

    fn add(&mut self, row: &Row) {
        self.rows += 1;
        self.bytes += row.bytes();
        if !row.expires() {
            self.digest.add(&row.key, &row.value);
        }
    }
}

/// Builds one data file. Rows must be added in key order.
pub(crate) struct FileWriter {
    encoder: FrameEncoder<Vec<u8>>,
    totals: Totals,
}

impl FileWriter {
    pub(crate) fn new() -> Self {
        let mut encoder = encoder();
        encoder.write_all(MAGIC).expect(IN_MEMORY);
        Self { encoder, totals: Totals::default() }
    }

    pub(crate) fn add(&mut self, row: &Row) {
        let mut write = |bytes: &[u8]| self.encoder.write_all(bytes).expect(IN_MEMORY);
        match row
            .expires_s
            .map(|at| (EXPIRING, at))
            .or(row.deadline_ms.map(|at| (WITH_DEADLINE, at)))
        {
            None => write(&[PLAIN]),
            Some((kind, at)) => {
                write(&[kind]);
                write(&at.to_be_bytes());
            }
        }
        for field in [&row.key, &row.value] {
            write(&(field.len() as u32).to_be_bytes());
            write(field);
        }
        self.totals.add(row);
    }

    /// True if the keys and values take `file_bytes`, or a limit of the format is reached.
    pub(crate) fn is_full(&self, file_bytes: usize) -> bool {
        self.totals.bytes >= file_bytes.min(FILE_BYTES) as u64 || self.totals.rows >= FILE_ROWS_MAX
    }

    /// Returns the file's entry for the manifest, and its content.
    pub(crate) fn finish(self, name: String) -> (DataFile, Bytes) {
        self.totals.describe(name, self.encoder.finish().expect(IN_MEMORY))
    }
}

pub(super) fn encoder() -> FrameEncoder<Vec<u8>> {
    let frame = FrameInfo::new().block_size(BlockSize::Max256KB).content_checksum(true);
    FrameEncoder::with_frame_info(frame, Vec::new())
}

/// Decodes a file, and checks it against its entry in the manifest. The error says what is wrong.
pub(crate) fn decode(content: &[u8], file: &DataFile, span: &KeyRange) -> Result<Vec<Row>, String> {
    let rows = parse(decompress(content, file, MAGIC)?).map_err(|error| error.to_string())?;
    if [rows.first(), rows.last()].into_iter().flatten().any(|row| !span.contains(&row.key)) {
        return Err(format!("it has keys outside {span}"));
    }
    Totals::of(&rows).check(file)?;
    Ok(rows)
}

/// Checks the size and hash of a file as it is stored.
pub(crate) fn check_stored(content: &[u8], file: &DataFile) -> Result<(), String> {
    check_size(content.len() as u64, file)?;
    match sha256(content) == file.sha256 {
        true => Ok(()),
        false => Err("its SHA-256 differs from the one in the manifest".to_owned()),
    }
}

/// Decompresses no more of a file than its entry in the manifest allows.
pub(super) fn decompress(content: &[u8], file: &DataFile, magic: &[u8]) -> Result<Bytes, String> {
    let expected = file.bytes as usize + file.rows as usize * ROW_OVERHEAD_MAX + magic.len();
    let mut plain = Vec::with_capacity(expected);
    let read = FrameDecoder::new(content).take(expected as u64 + 1).read_to_end(&mut plain);
    read.map_err(|error| format!("it cannot be decompressed: {error}"))?;
    Ok(plain.into())
}

pub(crate) fn check_size(size: u64, file: &DataFile) -> Result<(), String> {
    let problem = match size.cmp(&file.size) {
        std::cmp::Ordering::Equal => return Ok(()),
        std::cmp::Ordering::Less => "is truncated or was replaced",
        std::cmp::Ordering::Greater => "was extended or replaced",
    };
    Err(format!("it {problem}: it has {size} bytes, and the manifest lists {}", file.size))
}

/// Parses the decompressed content of a file.
pub(super) fn parse(plain: Bytes) -> Result<Vec<Row>, CodecError> {
    let mut reader = Reader::new("rows", plain);
    for expected in MAGIC {
        if reader.u8()? != *expected {
            return Err(reader.malformed("unknown header"));
        }
    }
    let mut rows: Vec<Row> = Vec::new();
    while reader.remaining() > 0 {
        let (expires_s, deadline_ms) = match reader.u8()? {
            PLAIN => (None, None),
            EXPIRING => (Some(reader.u64()?), None),
            WITH_DEADLINE => (None, Some(reader.u64()?)),
            _ => return Err(reader.malformed("unknown kind of row")),
        };
        let (key, value) = (reader.bytes()?, reader.bytes()?);
        if key.len() > KEY_BYTES_MAX || value.len() > ROW_VALUE_BYTES_MAX {
            return Err(reader.malformed("a key or value is too long"));
        }
        if rows.last().is_some_and(|last| last.key >= key) {
            return Err(reader.malformed("keys are out of order"));
        }
        if rows.len() as u64 == FILE_ROWS_MAX {
            return Err(reader.malformed("too many rows"));
        }
        rows.push(Row { key, value, expires_s, deadline_ms });
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use cribwork_testkit::SplitMix64;

    use super::*;

    fn row(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Row {
        Row::new(key.into(), value.into())
    }

    fn file(rows: &[Row]) -> (DataFile, Bytes) {
        let mut writer = FileWriter::new();
        rows.iter().for_each(|row| writer.add(row));
        writer.finish(String::new())
    }

    #[test]
    fn a_file_with_a_valid_hash_is_still_checked() {
        let error = |rows: &[Row], span: KeyRange, change: fn(&mut DataFile)| {
            let (mut entry, content) = file(rows);
            change(&mut entry);
            decode(&content, &entry, &span).unwrap_err()
        };
        let rows = [row("a", "1"), row("b", "")];
        assert!(error(&rows, KeyRange::new("a", "b"), |_| {}).contains("outside"));
        assert!(error(&rows, KeyRange::all(), |it| it.digest.hash ^= 1).contains("digest"));
        assert!(error(&[row("b", ""), row("a", "")], KeyRange::all(), |_| {}).contains("order"));
    }

    #[test]
    fn the_fullest_file_is_within_the_limit() {
        let mut random = SplitMix64::new(1);
        let mut noise =
            |bytes: usize| (0..bytes / 8).flat_map(|_| random.next_u64().to_be_bytes()).collect();
        let (mut writer, each) = (FileWriter::new(), FILE_BYTES / FILE_ROWS_MAX as usize - 8);
        for number in 1..FILE_ROWS_MAX {
            let value: Vec<u8> = noise(each);
            writer
                .add(&Row { expires_s: Some(number), ..row(number.to_be_bytes().to_vec(), value) });
        }
        assert!(!writer.is_full(usize::MAX));
        writer.add(&row(vec![0xFF; KEY_BYTES_MAX], noise(VALUE_BYTES_MAX)));
        assert!(writer.is_full(usize::MAX));
        let (entry, content) = writer.finish(String::new());
        assert!(content.len() <= FILE_BYTES_MAX);
        assert_eq!(decode(&content, &entry, &KeyRange::all()).unwrap().len() as u64, FILE_ROWS_MAX);
    }
}
