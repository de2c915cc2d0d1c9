//! Parts: runs of consecutive rows, and what is known about them without reading them.

use std::ops::AddAssign;

use cribwork_types::Cf;

use super::large::LargeValues;
use super::row::{Times, Versions, unversioned};

/// An amount of data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// Keys and values as stored, before compression.
    pub bytes: u64,
    /// Stored rows. Each version of a key is one.
    pub rows: u64,
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Self) {
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.rows = self.rows.saturating_add(other.rows);
    }
}

/// Consecutive rows of one file. The file's versions of a key are all in one part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    /// The first and the last stored key.
    pub(crate) first: Vec<u8>,
    pub(crate) last: Vec<u8>,
    pub(crate) size: Size,
    /// See [`Times::of_row`].
    pub(crate) times: Times,
    /// The safe points at which records become garbage, whatever other files hold.
    pub(crate) garbage: Times,
    /// In `write`, the deadlines of its records.
    pub(crate) deadlines: Times,
    /// In `write`, the key of the newest record; otherwise empty. It finds one new record that a compaction has put
    /// among old ones.
    pub(crate) newest: Vec<u8>,
    /// The latest time of the rows other than `newest`; 0 without any.
    pub(crate) others_last: u64,
}

impl Part {
    /// A part of which only the bounds and the size are known.
    pub(crate) fn unknown(first: Vec<u8>, last: Vec<u8>, size: Size) -> Self {
        Self {
            first,
            last,
            size,
            times: Times::ALL,
            garbage: Times::ALL,
            deadlines: Times::ALL,
            newest: Vec::new(),
            others_last: u64::MAX,
        }
    }

    fn empty(first: &[u8]) -> Self {
        let (times, garbage) = (Times::NONE, Times::NONE);
        let part = Self::unknown(first.to_vec(), Vec::new(), Size::default());
        Self { times, garbage, deadlines: Times::NONE, others_last: 0, ..part }
    }

    /// Takes in the times of later rows, of which `newest` is the newest.
    fn add_times(&mut self, times: Times, newest: &[u8], others_last: u64) {
        self.others_last = self.others_last.max(others_last).max(self.times.last.min(times.last));
        if times.last > self.times.last {
            self.newest.clear();
            self.newest.extend_from_slice(newest);
        }
        self.times = self.times.join(times);
    }

    /// Takes in the part that follows.
    fn append(&mut self, next: &mut Part) {
        self.add_times(next.times, &next.newest, next.others_last);
        self.last = std::mem::take(&mut next.last);
        self.size += next.size;
        self.garbage = self.garbage.join(next.garbage);
        self.deadlines = self.deadlines.join(next.deadlines);
    }

    /// The memory that it takes.
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.first.capacity() + self.last.capacity() + self.newest.capacity()
    }
}

/// The summary of one table file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    /// In key order.
    pub(crate) parts: Vec<Part>,
    /// False for a file that an older release has written. It has one [unknown](Part::unknown) part.
    pub(crate) is_known: bool,
    /// The key and value of the largest row; 0 if unknown.
    pub(crate) row_bytes_max: u64,
    /// Its large values, in the file or in blob files; `None` if an older release has written it.
    pub(crate) large: Option<LargeValues>,
    /// RocksDB's own counts of tombstones, which every file has. Parts count only values.
    pub(crate) point_deletions: u64,
    pub(crate) range_deletions: u64,
}

/// Divides rows, which arrive in key order, into a bounded number of parts of similar size.
pub(crate) struct PartsBuilder {
    cf: Cf,
    parts_max: usize,
    parts: Vec<Part>,
    /// A part ends once it has this many bytes. Starts at 0, so each key of a small file has its own part.
    part_bytes: u64,
    pub(crate) total_bytes: u64,
    pub(crate) row_bytes_max: u64,
    versions: Versions,
}

impl PartsBuilder {
    pub(crate) fn new(cf: Cf, parts_max: usize) -> Self {
        let (parts, versions) = Default::default();
        Self { cf, parts_max, parts, part_bytes: 0, total_bytes: 0, row_bytes_max: 0, versions }
    }

    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.add_row(key, value, value.len() as u64, Times::of_row(self.cf, key, value));
    }

    /// Adds a row whose value is in a blob file, and therefore has no expiry.
    pub(crate) fn add_separated(&mut self, key: &[u8], value_bytes: u64) {
        self.add_row(key, &[], value_bytes, Times::NONE);
    }

    fn add_row(&mut self, key: &[u8], value: &[u8], value_bytes: u64, times: Times) {
        let (cf, open) = (self.cf, self.parts.last());
        if open.is_none_or(|part| unversioned(cf, &part.last) != unversioned(cf, key)) {
            self.versions = Versions::default();
            if open.is_none_or(|part| part.size.bytes >= self.part_bytes) {
                if self.parts.len() >= self.parts_max {
                    self.reduce_to(self.parts_max / 2);
                }
                self.parts.push(Part::empty(key));
            }
        }
        let Some(part) = self.parts.last_mut() else { return };
        let bytes = key.len() as u64 + value_bytes;
        part.last.clear();
        part.last.extend_from_slice(key);
        part.size += Size { bytes, rows: 1 };
        self.total_bytes += bytes;
        self.row_bytes_max = self.row_bytes_max.max(bytes);
        if cf == Cf::Write {
            part.add_times(times, key, 0);
            part.garbage = part.garbage.join(self.versions.garbage(times, value));
            part.deadlines = part.deadlines.join(Times::of_deadline(value));
        } else {
            part.add_times(times, &[], times.last);
        }
    }

    /// Joins neighbours until at most `count` parts remain, or one.
    pub(crate) fn reduce_to(&mut self, count: usize) {
        self.part_bytes = self.total_bytes / count.max(1) as u64 + 1;
        self.parts.dedup_by(|next, part| {
            let has_room = part.size.bytes < self.part_bytes;
            if has_room {
                part.append(next);
            }
            has_room
        });
    }

    pub(crate) fn parts(&self) -> &[Part] {
        &self.parts
    }
}
