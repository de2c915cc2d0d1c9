//! A summary of the newest entries of a log, from the entry cache or from a bounded read of the engine.

use std::collections::VecDeque;

use cribwork_engine::Engine;
use cribwork_types::{Cf, RangeId};

use super::RangeLog;
use crate::error::RaftError;
use crate::format::log_id::LogId;
use crate::format::{keys, records};

/// Maximum number of entries in a tail.
const ENTRIES_MAX: usize = 64;
/// No further entry is read from the engine once the tail's entries have this size.
const READ_BYTES_MAX: u64 = 256 << 10;

/// A log entry without its contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntrySummary {
    /// Its index.
    pub index: u64,
    /// The term in which it was appended.
    pub term: u64,
    /// `blank`, `membership`, or the name of its first command, such as `write`.
    pub kind: &'static str,
    /// Its encoded size.
    pub bytes: u64,
}

impl EntrySummary {
    fn of(index: u64, encoded: &[u8]) -> Option<Self> {
        let (term, kind) = records::peek_entry(encoded)?;
        Some(Self { index, term, kind, bytes: encoded.len() as u64 })
    }
}

/// The bounds of a log, and its newest entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogTail {
    /// The oldest entry that has not been compacted away.
    pub first_index: u64,
    /// The newest entry, even if it has been compacted away.
    pub last_index: u64,
    /// At most 64 entries, contiguous up to `last_index`.
    pub entries: VecDeque<EntrySummary>,
    /// The size of the entries that had to be read from the engine.
    pub read_bytes: u64,
}

impl LogTail {
    /// A log without entries.
    pub(crate) fn after(purged: Option<LogId>) -> Self {
        Self {
            first_index: purged.map_or(0, |purged| purged.index + 1),
            last_index: purged.map_or(0, |purged| purged.index),
            ..Self::default()
        }
    }

    /// Reads the tail of a log that is not open.
    pub(crate) fn stored(range: RangeId, engine: &dyn Engine) -> Result<Self, RaftError> {
        let purged = engine.get(Cf::Raft, &keys::purged(range))?;
        let mut tail = Self::after(purged.map(records::decode_position).transpose()?);
        tail.read_before(u64::MAX, range, engine)?;
        Ok(tail)
    }

    /// False if the log ends before `position`, or is seen to have another entry there.
    pub(crate) fn agrees_with(&self, position: LogId) -> bool {
        let differs = |it: &EntrySummary| it.index == position.index && it.term != position.term;
        position.index <= self.last_index && !self.entries.iter().any(differs)
    }

    /// Prepends the stored entries below `end`, up to the limits.
    fn read_before(
        &mut self,
        end: u64,
        range: RangeId,
        engine: &dyn Engine,
    ) -> Result<(), RaftError> {
        let cached_bytes: u64 = self.entries.iter().map(|entry| entry.bytes).sum();
        let has_room = |tail: &Self| {
            tail.entries.len() < ENTRIES_MAX && cached_bytes + tail.read_bytes < READ_BYTES_MAX
        };
        if end <= self.first_index || !has_room(self) {
            return Ok(());
        }
        let snapshot = engine.snapshot();
        let mut cursor = snapshot.cursor(Cf::Raft, &keys::entries(range, self.first_index, end));
        let mut found = cursor.seek_to_last()?;
        while found
            && let Some(entry) = EntrySummary::of(keys::index_of(cursor.key())?, cursor.value())
        {
            match self.entries.front() {
                None => self.last_index = entry.index,
                Some(next) if entry.index + 1 == next.index && entry.term <= next.term => {}
                // The log was truncated after the cache was read.
                Some(_) => break,
            }
            self.read_bytes += entry.bytes;
            self.entries.push_front(entry);
            found = has_room(self) && cursor.prev()?;
        }
        Ok(())
    }
}

impl RangeLog {
    /// The log's tail. Entries that are not cached are read from `engine`, and stay uncached.
    pub(crate) fn tail(&self, engine: &dyn Engine) -> Result<LogTail, RaftError> {
        let inner = self.inner.lock();
        let cached = inner.tail.range(inner.tail.len().saturating_sub(ENTRIES_MAX)..);
        let mut tail = LogTail {
            last_index: inner.next_index().saturating_sub(1),
            entries: cached.filter_map(|(at, bytes)| EntrySummary::of(at.index, bytes)).collect(),
            ..LogTail::after(inner.purged)
        };
        let end = tail.entries.front().map_or(inner.next_index(), |entry| entry.index);
        drop(inner);
        tail.read_before(end, self.range, engine)?;
        Ok(tail)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cribwork_engine::MemoryEngine;
    use cribwork_types::WriteBatch;

    use super::*;
    use crate::format::records::Payload;
    use crate::log::EntryCaches;
    use crate::log::tests::grown_among;

    const RANGE: RangeId = RangeId(1);

    fn indexes(tail: &LogTail) -> Vec<u64> {
        tail.entries.iter().map(|entry| entry.index).collect()
    }

    #[tokio::test]
    async fn only_uncached_entries_are_read_from_the_engine() {
        const BLANK_BYTES: usize = 14;
        for (cached, read) in [(100, 0), (10, 54), (0, 64)] {
            let engine = MemoryEngine::new();
            let caches = Arc::new(EntryCaches::new(cached * BLANK_BYTES, 1 << 20));
            let log = grown_among(&caches, RANGE, &engine, 100).await;
            let tail = log.tail(&*engine).unwrap();
            assert_eq!(indexes(&tail), (36..100).collect::<Vec<u64>>());
            assert_eq!(tail.read_bytes, read * BLANK_BYTES as u64);
            assert_eq!(LogTail::stored(RANGE, &*engine).unwrap().entries, tail.entries);
            log.purge(LogId { term: 1, index: 97 }).await.unwrap();
            assert_eq!(indexes(&log.tail(&*engine).unwrap()), [98, 99]);
        }
    }

    #[test]
    fn large_entries_shorten_the_tail() {
        let (engine, mut batch) = (MemoryEngine::new(), WriteBatch::new());
        let entry = records::encode_entry(3, &Payload::Commands(vec![0_u8; 200 << 10].into()));
        for index in 0..10 {
            batch.put(Cf::Raft, keys::entry(RANGE, index), entry.clone());
        }
        engine.write(&batch).unwrap();
        let tail = LogTail::stored(RANGE, &*engine).unwrap();
        assert_eq!((tail.first_index, tail.last_index, indexes(&tail)), (0, 9, vec![8, 9]));
        let agrees = |term, index| tail.agrees_with(LogId { term, index });
        assert_eq!([agrees(3, 9), agrees(4, 9), agrees(3, 10)], [true, false, false]);
    }
}
