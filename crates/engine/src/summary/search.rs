//! Finds the spans that hold the rows of an interval of time.
//!
//! Every row of a snapshot is in the memtables or in a part of a file. A part whose times meet the interval yields its
//! whole span. Where a scan of that span would mostly read other files, the search reads the part alone and yields
//! single keys. If that read fails, as when a compaction has deleted the file, the whole span stands.
//!
//! The result only says where to look. It may name rows that are deleted, or newer than the snapshot.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_types::{Cf, KeyRange, SpanSet, mutant};

use super::part::{Part, Summary};
use super::row::{Times, Versions, unversioned};

/// Limits on the keys that the memtables or one part yield in a call, and on the rows that the call reads in either.
const KEYS_MAX: usize = 1024;
const ROWS_MAX: usize = 64 << 10;
/// A call begins no further part once it has this many spans.
const SPANS_MAX: usize = 4 * KEYS_MAX;
/// Nor does it read a further part once whole parts of this many bytes await the caller, which may stop among them.
const WHOLE_BYTES_MAX: u64 = 2 << 20;
/// Follows an encoded key, to sort after all of its versions.
const AFTER_VERSIONS: [u8; 9] = [0xFF; 9];

/// The rows to find, and the time that counts for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sought {
    /// `write` records of any kind, by commit timestamp.
    Commits,
    /// `write` records, by the safe point at which they become garbage. The spans hold all versions of their keys.
    Garbage,
    /// Raw values, by expiry in Unix milliseconds.
    Expiry,
    /// `write` records, by deadline in Unix milliseconds. The spans hold all versions of their keys.
    Deadlines,
}

impl Sought {
    fn times_of_row(self, cf: Cf, key: &[u8], value: &[u8]) -> Times {
        match self {
            Self::Deadlines => Times::of_deadline(value),
            _ => Times::of_row(cf, key, value),
        }
    }

    fn times_of(self, part: &Part) -> Times {
        if self == Self::Deadlines { part.deadlines } else { part.times }
    }

    /// True if only the newest row of `part` can be above `after`.
    fn is_one_row(self, part: &Part, after: u64) -> bool {
        self != Self::Deadlines && part.others_last <= after && !part.newest.is_empty()
    }

    fn takes_all_versions(self) -> bool {
        matches!(self, Self::Garbage | Self::Deadlines)
    }
}

/// Parameters of [`EngineSnapshot::search`](crate::EngineSnapshot::search).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Search {
    /// The rows to find.
    pub sought: Sought,
    /// Their times are above this one,
    pub after: u64,
    /// and at or below this one.
    pub up_to: u64,
}

/// The result of a [`Search`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// Sorted and disjoint. They hold every sought row before `resume`, and may hold others.
    pub spans: Vec<KeyRange>,
    /// Where the next call starts, if this one stopped at a limit. Above the start of the range.
    pub resume: Option<Bytes>,
    /// A lower bound on the times above `up_to` of the rows before `resume`; `None` if there is no such time.
    pub next: Option<u64>,
}

impl Found {
    /// Takes in `rows` of `range` that the search has not seen. It is unknown which other versions their keys have.
    pub(crate) fn add_rows(
        &mut self,
        cf: Cf,
        range: &KeyRange,
        search: Search,
        rows: &[(Bytes, Bytes)],
    ) {
        let Search { sought, after, up_to } = search;
        let mut finder = Finder::new(cf, range, search, &[]);
        (finder.spans, finder.next) = (std::mem::take(&mut self.spans), self.next);
        for (key, value) in rows {
            let mut times = sought.times_of_row(cf, key, value);
            if sought == Sought::Garbage {
                // Another version may turn it into garbage at any later time.
                times.last = u64::MAX;
            }
            finder.note_next(times.next_after(up_to));
            if times.meets(after, up_to) {
                finder.add_key(key);
            }
        }
        self.spans = SpanSet::from_iter(finder.spans).clip(range).collect();
        self.next = finder.next;
    }
}

/// Receives the key and the value of a row, and returns whether it wants the next one.
pub(crate) type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> bool;

/// A search in progress. It gets the rows of the memtables first, and then turns to the files.
pub(crate) struct Finder<'a> {
    cf: Cf,
    search: Search,
    /// Its end moves down to the key at which the next call resumes.
    range: KeyRange,
    is_cut_short: bool,
    /// Upper levels first.
    files: &'a [Arc<Summary>],
    spans: Vec<KeyRange>,
    next: Option<u64>,
    /// The keys found and the rows read in the memtables or the current part.
    keys: usize,
    rows: usize,
    /// The key of the last memtable row, without its timestamp, and its versions so far.
    current: (Vec<u8>, Versions),
}

impl<'a> Finder<'a> {
    pub(crate) fn new(cf: Cf, range: &KeyRange, search: Search, files: &'a [Arc<Summary>]) -> Self {
        let (range, (spans, next, current)) = (range.clone(), Default::default());
        Self {
            cf,
            search,
            range,
            is_cut_short: false,
            files,
            spans,
            next,
            keys: 0,
            rows: 0,
            current,
        }
    }

    /// Takes the next row of the memtables. Returns whether it wants more.
    pub(crate) fn add_recent(&mut self, key: &[u8], value: &[u8]) -> bool {
        if !self.admit(key) {
            return false;
        }
        let times = self.search.sought.times_of_row(self.cf, key, value);
        let mut garbage = Times::NONE;
        let unit = self.unit(key);
        if self.search.sought == Sought::Garbage {
            if self.current.0 != unit {
                self.current = (unit.to_vec(), Versions::default());
            }
            garbage = self.current.1.garbage(times, value);
        }
        let (after, next) = self.judge(times, garbage, (unit, unit), 0);
        self.note_next(next);
        if after.is_some() {
            self.add_key(key);
        }
        true
    }

    /// Searches the files. `read` visits the rows of one of them from a key on, and returns false if it fails.
    pub(crate) fn finish(mut self, mut read: impl FnMut(usize, &[u8], Visit<'_>) -> bool) -> Found {
        let (files, mut wanted) = (self.files, Vec::new());
        let sought = self.search.sought;
        for (index, file) in files.iter().enumerate() {
            if !file.is_known && mutant!("unknown-file-skipped") {
                continue;
            }
            let from = file.parts.partition_point(|part| part.last[..] < self.range.start[..]);
            for part in &file.parts[from..] {
                if !self.is_before_end(&part.first) {
                    break;
                }
                let (after, next) =
                    self.judge(sought.times_of(part), part.garbage, self.units(part), index + 1);
                self.note_next(next);
                wanted.extend(after.map(|after| (index, part, after)));
            }
        }
        wanted.sort_by_key(|&(_, part, _)| &part.first);
        let (mut rows, mut whole_bytes) = (0, 0);
        for (index, part, after) in wanted {
            let is_read =
                files[index].is_known && !sought.is_one_row(part, after) && self.is_sparse(part);
            let is_full = self.spans.len() >= SPANS_MAX
                || (is_read && (rows >= ROWS_MAX || whole_bytes >= WHOLE_BYTES_MAX));
            if !self.is_before_end(&part.first) || (is_full && self.stop_before(&part.first)) {
                break;
            }
            (self.keys, self.rows) = (0, 0);
            if sought.is_one_row(part, after) {
                self.add_key(&part.newest);
            } else if !is_read
                || !self.add_keys(part, after, |start, visit| read(index, start, visit))
            {
                let (first, last) = self.units(part);
                self.spans.push(self.span(first, last));
                whole_bytes += part.size.bytes;
            }
            rows += self.rows;
        }
        let spans = SpanSet::from_iter(self.spans).clip(&self.range).collect();
        Found { spans, resume: self.is_cut_short.then_some(self.range.end), next: self.next }
    }

    /// Judges rows with these `times` between two keys, over the files from index `below` on. Returns the time above
    /// which such a row marks its key as sought, if any does, and [`Found::next`].
    ///
    /// Of two versions in different files, the upper one marks the key. It is usually the newer one, but need not be.
    fn judge(
        &self,
        times: Times,
        garbage: Times,
        keys: (&[u8], &[u8]),
        below: usize,
    ) -> (Option<u64>, Option<u64>) {
        let Search { sought, after, up_to } = self.search;
        if sought != Sought::Garbage {
            return (times.meets(after, up_to).then_some(after), times.next_after(up_to));
        }
        let lower = self.files[below..].iter().flat_map(|file| self.overlapping(file, keys));
        let lower = lower.fold(Times::NONE, |all, part| all.join(part.times));
        if lower.is_none() || mutant!("garbage-across-files-missed") {
            return (garbage.meets(after, up_to).then_some(after), garbage.next_after(up_to));
        }
        let after = if lower.meets(after, up_to) { 0 } else { after };
        let next = times.next_after(up_to).into_iter().chain(lower.next_after(up_to)).min();
        let is_due =
            garbage.meets(after, up_to) || (lower.first <= up_to && times.meets(after, up_to));
        (is_due.then_some(after), next)
    }

    /// True if most of the bytes in the span of `part` are of parts that need no reading.
    fn is_sparse(&self, part: &Part) -> bool {
        let (Search { sought, after, up_to }, (mut needed, mut all)) = (self.search, (0, 0));
        let (first, last) = self.units(part);
        let last = if self.is_before_end(last) { last } else { &self.range.end[..] };
        let keys = (first.max(&self.range.start[..]), last);
        for other in self.files.iter().flat_map(|file| self.overlapping(file, keys)) {
            all += other.size.bytes;
            if sought.times_of(other).meets(after, up_to) && !sought.is_one_row(other, after) {
                needed += other.size.bytes;
            }
        }
        // Upper files mark garbage that lower ones hold, so a lower part with such times may need no reading.
        let needed = if self.search.sought == Sought::Garbage { part.size.bytes } else { needed };
        needed < all / 2
    }

    /// Reads `part`, and adds the keys of its rows above `after`. Returns false if the read fails.
    fn add_keys(
        &mut self,
        part: &Part,
        after: u64,
        read: impl FnOnce(&[u8], Visit<'_>) -> bool,
    ) -> bool {
        let start = part.first.as_slice().max(&self.range.start[..]).to_vec();
        let is_read = read(&start, &mut |key, value| {
            let is_within = key <= &part.last[..] && self.is_before_end(key) && self.admit(key);
            let Search { sought, up_to, .. } = self.search;
            if is_within && sought.times_of_row(self.cf, key, value).meets(after, up_to) {
                self.add_key(key);
            }
            is_within
        });
        is_read || mutant!("unreadable-file-skipped")
    }

    /// Counts a row. Returns false if the call has reached a limit, and ends before this row.
    fn admit(&mut self, key: &[u8]) -> bool {
        self.rows += 1;
        !((self.keys >= KEYS_MAX || self.rows > ROWS_MAX) && self.stop_before(key))
    }

    /// Ends the call before `key`, unless it would then make no progress.
    fn stop_before(&mut self, key: &[u8]) -> bool {
        let unit = self.unit(key);
        let has_advanced = unit > &self.range.start[..];
        if has_advanced {
            (self.range.end, self.is_cut_short) = (Bytes::copy_from_slice(unit), true);
        }
        has_advanced
    }

    fn add_key(&mut self, key: &[u8]) {
        let span = self.span(self.unit(key), self.unit(key));
        if self.spans.last() != Some(&span) {
            self.keys += 1;
            self.spans.push(span);
        }
    }

    fn note_next(&mut self, next: Option<u64>) {
        self.next = self.next.into_iter().chain(next).min();
    }

    fn is_before_end(&self, key: &[u8]) -> bool {
        self.range.end.is_empty() || key < &self.range.end[..]
    }

    /// What the search finds or leaves as a whole: a row, or all versions of its key.
    fn unit<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        if self.search.sought.takes_all_versions() { unversioned(self.cf, key) } else { key }
    }

    fn units<'p>(&self, part: &'p Part) -> (&'p [u8], &'p [u8]) {
        (self.unit(&part.first), self.unit(&part.last))
    }

    /// The span from one [unit](Self::unit) to another, inclusive.
    fn span(&self, first: &[u8], last: &[u8]) -> KeyRange {
        let after =
            if self.search.sought.takes_all_versions() { &AFTER_VERSIONS[..] } else { &[0] };
        KeyRange::new(first.to_vec(), [last, after].concat())
    }

    /// The parts of `file` that reach between two [units](Self::unit), inclusive.
    fn overlapping<'f>(&self, file: &'f Summary, (first, last): (&[u8], &[u8])) -> &'f [Part] {
        let rest = &file.parts[file.parts.partition_point(|part| self.unit(&part.last) < first)..];
        &rest[..rest.partition_point(|part| self.unit(&part.first) <= last)]
    }
}
