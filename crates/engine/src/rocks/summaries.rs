//! Sizes and searches over RocksDB: the rows of the memtables, and the summaries of the table files.
//!
//! Invariant: the iterator over the memtables exists before the files are listed. A row that a flush moves meanwhile is
//! then in both, never in neither, and a compaction keeps every row that a snapshot sees.

use std::collections::HashMap;
use std::sync::Arc;

use cribwork_types::{Cf, KeyRange, mutant};
use rocksdb::{Range, properties};

use super::database::Database;
use super::properties::{File, Files, Properties};
use crate::summary::codec::{self, FILE_PARTS_MAX};
use crate::summary::part::{Part, PartsBuilder, Summary};
use crate::summary::search::Finder;
use crate::summary::{Found, Search, Size, SizeProfile};
use crate::{Cursor, EngineError};

/// Decoded summaries take at most the size of the block cache divided by this, and at most the second limit.
const CACHE_DIVISOR: u64 = 16;
const CACHE_BYTES_MAX: u64 = 256 << 20;
/// Files whose properties one call to RocksDB asks for.
const DESCRIBED_MAX: usize = 64;

pub(super) fn files_of(database: &Database, cf: Cf) -> Files<'_> {
    Files { db: &database.db, family: database.family(cf) }
}

/// The files that overlap `range` now, upper levels first. Opens none.
pub(super) fn list(database: &Database, cf: Cf, range: &KeyRange) -> Vec<File> {
    files_of(database, cf).list(range)
}

/// The files that overlap `range` now, upper levels first, and their summaries. Reads no data block.
pub(super) fn in_range(
    database: &Database,
    cf: Cf,
    range: &KeyRange,
) -> (Vec<File>, Vec<Arc<Summary>>) {
    let files = list(database, cf, range);
    let summaries = of_files(database, cf, &files);
    (files, summaries)
}

/// The summaries of listed `files`.
pub(super) fn of_files(database: &Database, cf: Cf, files: &[File]) -> Vec<Arc<Summary>> {
    let cache = &database.summaries;
    let mut found: Vec<_> = files.iter().map(|file| cache.lock().get(file.number)).collect();
    let missing: Vec<usize> = (0..files.len()).filter(|at| found[*at].is_none()).collect();
    for batch in missing.chunks(DESCRIBED_MAX) {
        let keys: Vec<&[u8]> = batch.iter().map(|at| &files[*at].first[..]).collect();
        let described = files_of(database, cf).describe(&keys);
        let block_cache_bytes = database.property(cf, properties::BLOCK_CACHE_CAPACITY);
        cache.lock().set_limit((block_cache_bytes / CACHE_DIVISOR).min(CACHE_BYTES_MAX));
        for &at in batch {
            if let Some(properties) = described.iter().find(|it| it.path == files[at].path) {
                let summary = Arc::new(summary_of(&files[at], properties));
                cache.lock().insert(files[at].number, summary.clone());
                found[at] = Some(summary);
            }
        }
    }
    // A compaction has replaced the file since it was listed, or it cannot be read. A scan will tell.
    let vanished = |file: &File| {
        let size = Size { bytes: file.file_bytes, rows: 1 };
        Arc::new(summary_of(file, &Properties { size, ..Properties::default() }))
    };
    let summaries = found.into_iter().zip(files);
    summaries.map(|(found, file)| found.unwrap_or_else(|| vanished(file))).collect()
}

fn summary_of(file: &File, properties: &Properties) -> Summary {
    let mut known = properties.summary.as_deref().and_then(codec::decode);
    if let Some(known) = &mut known {
        codec::decode_deadlines(&properties.deadlines, &mut known.parts);
    }
    let known = known.unwrap_or_else(|| Summary {
        parts: vec![Part::unknown(file.first.clone(), file.last.clone(), properties.size)],
        ..Summary::default()
    });
    let Properties { large, point_deletions, range_deletions, .. } = *properties;
    Summary { large, point_deletions, range_deletions, ..known }
}

/// [`EngineSnapshot::sizes`](crate::EngineSnapshot::sizes), given a cursor over the memtables within `range`.
pub(super) fn sizes(
    database: &Database,
    cf: Cf,
    range: &KeyRange,
    memtables: &mut dyn Cursor,
) -> Result<SizeProfile, EngineError> {
    let (files, summaries) = in_range(database, cf, range);
    let parts = || summaries.iter().flat_map(|summary| &summary.parts);
    // RocksDB counts compressed bytes, and none in blob files.
    let measure = || {
        if files.iter().any(File::has_blobs) {
            return None;
        }
        let last = files.iter().map(|file| &file.last[..]).max().unwrap_or_default();
        let after_last = [last.max(&range.start[..]), &[0]].concat();
        let end = if range.end.is_empty() { &after_last[..] } else { &range.end[..] };
        let span = [Range::new(&range.start, end)];
        let stored: u64 =
            database.db.get_approximate_sizes_cf(&database.family(cf), &span).iter().sum();
        let plain: u64 = parts().map(|part| part.size.bytes).sum();
        let compressed: u64 = files.iter().map(|file| file.file_bytes).sum();
        Some((stored as f64 * plain as f64 / compressed.max(1) as f64) as u64)
    };
    let mut profile = SizeProfile::of_files(cf, range, parts(), measure);
    let mut recent = PartsBuilder::new(cf, FILE_PARTS_MAX);
    let mut more = memtables.seek_to_first()?;
    while more {
        recent.add(memtables.key(), memtables.value());
        more = memtables.next()?;
    }
    profile.add(SizeProfile::of_files(cf, range, recent.parts().iter(), || None));
    Ok(profile)
}

/// [`EngineSnapshot::search`](crate::EngineSnapshot::search), given a cursor over the memtables within `range`.
pub(super) fn search(
    database: &Database,
    cf: Cf,
    range: &KeyRange,
    search: Search,
    memtables: &mut dyn Cursor,
) -> Result<Found, EngineError> {
    let (files, summaries) = in_range(database, cf, range);
    let mut finder = Finder::new(cf, range, search, &summaries);
    let mut more = memtables.seek_to_first()? && !mutant!("memtables-unsearched");
    while more && finder.add_recent(memtables.key(), memtables.value()) {
        more = memtables.next()?;
    }
    let mut readers = HashMap::new();
    Ok(finder.finish(|index, start, visit| {
        let open = || files_of(database, cf).open(&files[index]);
        readers.entry(index).or_insert_with(open).as_ref().is_some_and(|it| it.read(start, visit))
    }))
}

#[cfg(test)]
mod tests;
