//! Frees the space of deleted and overwritten values in blob files (docs/decisions/0107).
//!
//! RocksDB deletes a blob file once no table file points into it. A compaction can copy the live values of the oldest
//! blob files to new ones. RocksDB's own garbage collection does so in every compaction, even if nothing was deleted.
//! This module asks for it only when enough garbage has built up.

use cribwork_types::scale::scaled;
use cribwork_types::{Cf, KeyRange};
use rocksdb::properties::{BASE_LEVEL, num_files_at_level};

use super::database::Database;
use super::options::LAST_LEVEL;
use super::properties::{BlobFile, File};
use super::{GARBAGE_BYTES_MIN, summaries};

/// A pass copies at most this many times the size of the table files that it rewrites, or [`Limits::pass_bytes`] if
/// that is more. A longer one would hold up the compactions of level 0, and shorter ones would repeat the rewriting.
pub(super) const COPIED_FACTOR: u64 = 4;
/// Dead values may take the size of a family's files divided by this, which adds a third to the live ones.
pub(super) const BOUND_DIVISOR: u64 = 4;
/// That bound is the sum of two parts: the garbage that RocksDB has counted, and what upper levels may still hide.
const COUNTED_DIVISOR: u64 = 5;
pub(super) const HIDDEN_DIVISOR: u64 = 20;
/// The first part on a full disk. Of a terabyte, that is the space which ends the full state.
const FULL_DISK_DIVISOR: u64 = 1024;

/// What one step of garbage collection may do.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) is_disk_full: bool,
    /// The live values that a pass may always copy, if it has the room.
    pub(super) pass_bytes: u64,
    /// The free space that a pass may take. It frees none before its last step.
    pub(super) room_bytes: u64,
}

impl Limits {
    /// Garbage is collected once it makes up the size of the files divided by this.
    fn divisor(self) -> u64 {
        if self.is_disk_full { FULL_DISK_DIVISOR } else { COUNTED_DIVISOR }
    }
}

pub(super) fn garbage_bytes(database: &Database, cf: Cf) -> u64 {
    database.property(cf, c"rocksdb.live-blob-file-garbage-size")
}

/// Compacts one table file, if that is due. Returns whether it did.
pub(super) fn step(database: &Database, cf: Cf, limits: impl FnOnce() -> Limits) -> bool {
    let garbage_bytes = garbage_bytes(database, cf);
    let has_upper_levels = database.property(cf, BASE_LEVEL) < LAST_LEVEL
        || database.property(cf, num_files_at_level(0)) > 0;
    if !(garbage_bytes > 0 || has_upper_levels) || !database.has_blob_files(cf) {
        return false;
    }
    let (files, limits) = (summaries::files_of(database, cf), limits());
    let (blobs, mut tables) = (files.list_blobs(), files.list(&KeyRange::all()));
    let table_bytes: u64 = tables.iter().map(|table| table.file_bytes).sum();
    let all_bytes = table_bytes + blobs.iter().map(|blob| blob.bytes).sum::<u64>();
    tables.retain(File::has_blobs);
    tables.sort_by_key(|table| table.oldest_blob);
    let is_worthwhile = limits.is_disk_full || garbage_bytes >= scaled(GARBAGE_BYTES_MIN);
    let count = if is_worthwhile { files_to_empty(&blobs, &tables, limits) } else { 0 };
    if let (1.., Some(table)) = (count, tables.first()) {
        // RocksDB takes the count as a fraction, and rounds it down.
        return files.compact(table, (count as f64 + 0.5) / blobs.len() as f64);
    }
    // An overwritten value counts as garbage only once a compaction has met the pointer to its successor. RocksDB goes
    // by the size of the pointers, and would leave them in an upper level for weeks.
    tables.retain(|table| table.level < LAST_LEVEL);
    let pointed = summaries::of_files(database, cf, &tables);
    let pointed = pointed.iter().map(|summary| summary.large.unwrap_or_default().bytes);
    let hidden_bytes: u64 = pointed.clone().sum();
    let is_due = hidden_bytes >= scaled(GARBAGE_BYTES_MIN).max(all_bytes / HIDDEN_DIVISOR)
        && hidden_bytes + garbage_bytes >= all_bytes / BOUND_DIVISOR
        && limits.room_bytes > 0;
    let largest = pointed.zip(&tables).max_by_key(|(bytes, _)| *bytes);
    is_due && largest.is_some_and(|(_, table)| files.compact(table, 0.0))
}

/// What it takes to empty some of the oldest blob files.
#[derive(Clone, Copy, Default)]
struct Pass {
    count: usize,
    live_bytes: u64,
    garbage_bytes: u64,
    /// The table files that point into them.
    table_bytes: u64,
}

impl Pass {
    /// Not negative if the garbage is at least the size of all files of the pass divided by `divisor`.
    fn gain(&self, divisor: u64) -> i128 {
        let all_bytes = self.live_bytes + self.garbage_bytes + self.table_bytes;
        i128::from(self.garbage_bytes) * i128::from(divisor) - i128::from(all_bytes)
    }
}

/// How many of `blobs` the current pass empties. They and `tables` are ordered by the age of their blobs.
///
/// The copied values of a pass count as garbage in their old files, so its later steps are due too.
fn files_to_empty(blobs: &[BlobFile], tables: &[File], limits: Limits) -> usize {
    let (mut tables, mut pass, mut passes) = (tables.iter().peekable(), Pass::default(), vec![]);
    for blob in blobs {
        while let Some(table) = tables.next_if(|table| table.oldest_blob <= blob.number) {
            pass.table_bytes += table.file_bytes;
        }
        pass.count += 1;
        pass.live_bytes += blob.bytes.saturating_sub(blob.garbage_bytes);
        pass.garbage_bytes += blob.garbage_bytes;
        passes.push(pass);
    }
    let best = passes.iter().max_by_key(|it| it.gain(limits.divisor()));
    let Some(best) = best.filter(|_| pass.gain(limits.divisor()) >= 0) else { return 0 };
    let copied_max = limits.pass_bytes.max(COPIED_FACTOR * best.table_bytes);
    let fits = |pass: &&Pass| {
        (pass.count == 1 || pass.live_bytes <= copied_max) && pass.live_bytes <= limits.room_bytes
    };
    passes[..best.count].iter().take_while(fits).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    const AMPLE: Limits = Limits { is_disk_full: false, pass_bytes: 1000, room_bytes: 1000 };

    /// The result for blob files of 100 bytes with this much garbage, and one table file that points into all.
    fn emptied(garbage: &[u64], table_bytes: u64, limits: Limits) -> usize {
        let blob = |(number, &garbage_bytes)| BlobFile {
            number,
            bytes: 100,
            garbage_bytes,
            ..BlobFile::default()
        };
        let blobs: Vec<BlobFile> = (1..).zip(garbage).map(blob).collect();
        let table = File { file_bytes: table_bytes, oldest_blob: 1, ..File::default() };
        files_to_empty(&blobs, &[table], limits)
    }

    #[test]
    fn a_pass_waits_for_a_fifth_of_garbage_and_ends_where_the_garbage_does() {
        assert_eq!(emptied(&[40, 30, 5, 0], 0, AMPLE), 0);
        assert_eq!(emptied(&[40, 30, 10, 0], 0, AMPLE), 2);
        assert_eq!(emptied(&[0, 0, 99, 99, 0], 0, AMPLE), 4, "only the oldest can be emptied");
        assert_eq!(emptied(&[1, 0, 0, 0], 0, Limits { is_disk_full: true, ..AMPLE }), 1);
        assert_eq!(emptied(&[], 0, AMPLE), 0);
    }

    #[test]
    fn large_table_files_are_not_rewritten_for_little_garbage() {
        assert_eq!([300, 301].map(|bytes| emptied(&[50, 50], bytes, AMPLE)), [2, 0]);
    }

    #[test]
    fn a_pass_stays_within_its_size_and_the_free_space() {
        let emptied = |table_bytes, pass_bytes, room_bytes| {
            emptied(&[50; 8], table_bytes, Limits { is_disk_full: false, pass_bytes, room_bytes })
        };
        assert_eq!([emptied(0, 150, 1000), emptied(50, 150, 1000), emptied(0, 1, 1000)], [3, 4, 1]);
        assert_eq!([emptied(0, 1000, 100), emptied(0, 1000, 49)], [2, 0]);
    }
}
