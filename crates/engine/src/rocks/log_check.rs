//! Checks the record types in RocksDB's log files before RocksDB reads them.
//!
//! RocksDB has two sets of record types: normal ones, and those for *recycled* (overwritten) log files. Its reader
//! (11.8) acts on the type before it verifies the checksum. If a bit flip turns a normal type into a recycled one in
//! the middle of a log, the reader loops forever. At the start of a log, it takes the record for a leftover and the
//! whole log for empty, silently losing even synced writes. Recycling is disabled (see `options`), so a recycled type
//! is always corruption. The checksums cover everything else.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::EngineError;
use crate::encryption::files::Files;
use crate::encryption::reader::is_log;

#[cfg(test)]
mod fuzz;

/// Records do not cross block boundaries.
const BLOCK_BYTES: usize = 32 << 10;
/// `checksum u32, length u16, kind u8`, little-endian.
const HEADER_BYTES: usize = 7;
/// Record types of recycled files: full, first, middle, last, timestamp size and predecessor WAL info.
const RECYCLED: [u8; 6] = [5, 6, 7, 8, 11, 131];

/// Checks every write-ahead log and manifest in `database`. Both use the same record format.
pub(crate) fn check_logs(database: &Path, encrypted: Option<&Files>) -> Result<(), EngineError> {
    let fail = |path: &Path, error| EngineError::from_io("read log", path, &error);
    let files = std::fs::read_dir(database).map_err(|error| fail(database, error))?;
    for file in files {
        let path = file.map_err(|error| fail(database, error))?.path();
        if !is_log(&path) {
            continue;
        }
        let found = match encrypted {
            Some(files) => files.content(&path).and_then(|it| recycled_record(it.into_stream())),
            None => File::open(&path).and_then(recycled_record),
        };
        if let Some((at, kind)) = found.map_err(|error| fail(&path, error))? {
            let path = path.display();
            let detail = format!("{path}: the record at offset {at} has invalid type {kind}");
            return Err(EngineError::Corruption { what: "log", detail });
        }
    }
    Ok(())
}

/// Offset and type of the first record with a recycled type.
fn recycled_record(mut file: impl Read) -> io::Result<Option<(usize, u8)>> {
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    let mut before = 0;
    loop {
        block.clear();
        file.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut block)?;
        let mut rest = &block[..];
        while let Some(([.., low, high, kind], body)) = rest.split_first_chunk::<HEADER_BYTES>() {
            if RECYCLED.contains(kind) {
                return Ok(Some((before + block.len() - rest.len(), *kind)));
            }
            // A length past the end of the block, or of a torn file, is left to RocksDB's checksums.
            let length = usize::from(u16::from_le_bytes([*low, *high]));
            rest = body.get(length..).unwrap_or_default();
        }
        before += block.len();
        if block.len() < BLOCK_BYTES {
            return Ok(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(kind: u8, length: u16) -> Vec<u8> {
        let [low, high] = length.to_le_bytes();
        [&[1, 2, 3, 4, low, high, kind][..], &vec![5; usize::from(length)]].concat()
    }

    #[test]
    fn records_are_found_by_their_lengths_and_within_their_blocks() {
        let found = |bytes: &[u8]| recycled_record(bytes).unwrap();
        // The bodies consist of fives, which is also a recycled type.
        let plain = [record(130, 20), record(1, 600), record(3, 0)].concat();
        assert_eq!(found(&plain), None);
        assert_eq!(found(&[]), None);
        for kind in RECYCLED {
            let damaged = [&plain[..], &record(kind, 9)].concat();
            assert_eq!(found(&damaged), Some((plain.len(), kind)));
            // A torn tail is ignored.
            assert_eq!(found(&[&plain[..], &record(1, 900)[..800]].concat()), None);
        }
        // A block that ends with too few bytes for a header, followed by another record.
        let filler = record(1, (BLOCK_BYTES - HEADER_BYTES - 3) as u16);
        let two = [&filler[..], &[0; 3], &record(6, 1)].concat();
        assert_eq!(found(&two), Some((BLOCK_BYTES, 6)));
    }
}
