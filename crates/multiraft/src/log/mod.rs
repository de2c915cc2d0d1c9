//! The Raft log of one range. Entries go to the `raft` column family through the store's log writer, and the newest
//! stay in memory as encoded bytes. [`entry_cache`] limits that memory across all logs.
//!
//! Invariants:
//! * Entries are contiguous: an append must start right after the last entry, or it is refused.
//! * A read returns exactly the requested contiguous run, possibly shortened to a byte limit. openraft resends forever
//!   if a reader returns anything else.
//! * Entries that are not yet durable are always cached, so a read never races the log writer.
//! * After `close`, nothing more reaches the writer.

mod entry_cache;
pub(crate) mod tail;
mod terms;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_engine::{Cursor, Engine, EngineError, LogWrite, LogWriter};
use cribwork_types::mutant;
use cribwork_types::{Cf, RangeId, WriteBatch};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::format::log_id::{HardState, LogId};
use crate::format::{keys, records};
use crate::options::LOG_READ_BYTES_MAX;

pub(crate) use entry_cache::EntryCaches;

/// The most entries, and bytes, that are cached when a log is opened. Building an instance makes openraft search for
/// term boundaries with many reads. For a short log, these then need no cursor.
const OPENED_TAIL_ENTRIES: usize = 16;
const OPENED_TAIL_BYTES: usize = 4 << 10;

/// The applied entries that stay cached, for a deferred follower. Keeping more would only spread the cache over memory
/// that the CPU has not seen lately.
const APPLIED_ENTRIES_KEPT: u64 = 64;

/// Receives the result of an append once it is durable.
pub(crate) type Flushed = Box<dyn FnOnce(Result<(), EngineError>) + Send>;

pub(crate) struct RangeLog {
    range: RangeId,
    engine: Arc<dyn Engine>,
    writer: LogWriter,
    caches: Arc<EntryCaches>,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    closed: bool,
    vote: Option<HardState>,
    /// The last vote that was made durable since the log was opened.
    saved_vote: Option<HardState>,
    purged: Option<LogId>,
    last: Option<LogId>,
    /// Index up to which entries are durable.
    durable: Option<u64>,
    /// The last entry reported as durable to the leader since the log was opened.
    acked: Option<LogId>,
    /// The number of truncations.
    truncations: u64,
    /// The newest entries, contiguous, ending at `last`.
    tail: VecDeque<(LogId, Bytes)>,
    tail_bytes: usize,
    /// See [`RangeLog::unpurged_bytes`].
    unpurged_bytes: u64,
}

impl Inner {
    fn next_index(&self) -> u64 {
        self.last.max(self.purged).map_or(0, |last| last.index + 1)
    }

    /// Caches the newest entries, from `cursor` backwards, up to the limits for an opened log.
    fn load_tail(&mut self, cursor: &mut (impl Cursor + ?Sized)) -> io::Result<()> {
        // Stop at a gap: the cache must be contiguous, and a later read reports the gap.
        let mut expected = self.last.map(|last| last.index);
        let first = self.purged.map_or(0, |purged| purged.index + 1);
        while let Some(index) = expected.filter(|index| *index >= first)
            && index_of(cursor.key())? == index
            && self.tail.len() < OPENED_TAIL_ENTRIES
            && self.tail_bytes + cursor.value().len() <= OPENED_TAIL_BYTES
        {
            let bytes = Bytes::copy_from_slice(cursor.value());
            let (term, _) = records::decode_entry(bytes.clone()).map_err(io::Error::other)?;
            self.tail_bytes += bytes.len();
            self.tail.push_front((LogId { term, index }, bytes));
            // Purged entries lie below, and the cursor would have to skip over them.
            if index == first || !cursor.prev().map_err(io::Error::other)? {
                break;
            }
            expected = index.checked_sub(1);
        }
        Ok(())
    }

    /// Drops the oldest cached entries over the limit, but none that is not durable yet.
    fn evict(&mut self, bytes_max: usize) {
        while self.tail_bytes > bytes_max {
            let Some((position, bytes)) = self.tail.front() else {
                return;
            };
            if self.durable.is_none_or(|durable| position.index > durable) {
                return;
            }
            self.tail_bytes -= bytes.len();
            self.tail.pop_front();
        }
    }

    /// Evicts all durable entries from the cache.
    fn drop_cache(&mut self) {
        self.evict(0);
        self.tail.shrink_to_fit();
    }
}

fn closed() -> io::Error {
    io::Error::other("this instance of the replica is closed")
}

fn broken(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl RangeLog {
    /// Loads the vote, the last purged log id and the last log id of `range`.
    pub(crate) fn open(
        range: RangeId,
        engine: Arc<dyn Engine>,
        writer: LogWriter,
        caches: Arc<EntryCaches>,
    ) -> io::Result<Arc<Self>> {
        let inner = Arc::new(Mutex::new(Self::load(range, engine.as_ref())?));
        Ok(Arc::new(Self { range, engine, writer, caches, inner }))
    }

    fn load(range: RangeId, engine: &dyn Engine) -> io::Result<Inner> {
        let snapshot = engine.snapshot();
        let vote = snapshot.get(Cf::Raft, &keys::vote(range)).map_err(io::Error::other)?;
        let purged = snapshot.get(Cf::Raft, &keys::purged(range)).map_err(io::Error::other)?;
        let mut inner = Inner {
            vote: vote.map(records::decode_vote).transpose().map_err(io::Error::other)?,
            purged: purged.map(records::decode_position).transpose().map_err(io::Error::other)?,
            ..Inner::default()
        };
        inner.last = inner.purged;
        let mut cursor = snapshot.cursor(Cf::Raft, &keys::all_entries(range));
        if cursor.seek_to_last().map_err(io::Error::other)? {
            let index = index_of(cursor.key())?;
            let (term, _) = records::decode_entry(Bytes::copy_from_slice(cursor.value()))
                .map_err(io::Error::other)?;
            inner.last = inner.last.max(Some(LogId { term, index }));
            if !mutant!("log-read-with-a-hole") {
                inner.load_tail(&mut *cursor)?;
            }
        }
        inner.durable = inner.last.map(|last| last.index);
        // Count the entries of earlier incarnations too, or a log of large values would never be compacted.
        let first = inner.purged.map_or(0, |purged| purged.index + 1);
        if inner.next_index() > first + inner.tail.len() as u64 {
            let stored = keys::entries(range, first, inner.next_index());
            inner.unpurged_bytes = engine.approximate_size_bytes(Cf::Raft, &stored);
        }
        Ok(inner)
    }

    pub(crate) fn vote(&self) -> Option<HardState> {
        self.inner.lock().vote
    }

    /// The last vote that was made durable since this log was opened.
    pub(crate) fn saved_vote(&self) -> Option<HardState> {
        self.inner.lock().saved_vote
    }

    /// The last entry reported as durable to the leader since the log was opened.
    pub(crate) fn acked(&self) -> Option<LogId> {
        self.inner.lock().acked
    }

    /// A snapshot up to `position` is durable.
    pub(crate) fn note_snapshot(&self, position: Option<LogId>) {
        let mut inner = self.inner.lock();
        inner.acked = inner.acked.max(position);
    }

    /// Evicts cached entries that lie well before the `applied` index.
    pub(crate) fn note_applied(&self, applied: u64) {
        let mut inner = self.inner.lock();
        let end = inner.durable.unwrap_or(0).min(applied.saturating_sub(APPLIED_ENTRIES_KEPT));
        while let Some((_, bytes)) = inner.tail.pop_front_if(|(position, _)| position.index < end) {
            inner.tail_bytes -= bytes.len();
        }
    }

    /// Frees the cached entries that are durable.
    pub(crate) fn drop_cache(&self) {
        let mut inner = self.inner.lock();
        inner.drop_cache();
        self.caches.forget(self.range);
    }

    /// The last purged log id and the last log id.
    pub(crate) fn bounds(&self) -> (Option<LogId>, Option<LogId>) {
        let inner = self.inner.lock();
        (inner.purged, inner.last.max(inner.purged))
    }

    /// The approximate size of the log. A purge assumes that all entries have the same size.
    pub(crate) fn unpurged_bytes(&self) -> u64 {
        self.inner.lock().unpurged_bytes
    }

    /// Makes `vote` durable.
    pub(crate) async fn save_vote(&self, vote: HardState) -> io::Result<()> {
        {
            let mut inner = self.inner.lock();
            if inner.closed {
                return Err(closed());
            }
            inner.vote = Some(vote);
        }
        if mutant!("lost-vote") && !vote.committed {
            self.inner.lock().saved_vote = Some(vote);
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raft, keys::vote(self.range), records::encode_vote(vote));
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |result| {
            let _ = sender.send(result);
        });
        self.submit(batch, !mutant!("vote-unsynced"), done).await?;
        receiver.await.map_err(|_| closed())?.map_err(io::Error::other)?;
        self.inner.lock().saved_vote = Some(vote);
        Ok(())
    }

    /// Appends encoded entries, and returns once they are queued and readable. Calls `flushed` when they are durable.
    pub(crate) async fn append(
        &self,
        entries: Vec<(LogId, Bytes)>,
        flushed: Flushed,
    ) -> io::Result<()> {
        let Some(last) = entries.last().map(|(position, _)| *position) else {
            flushed(Ok(()));
            return Ok(());
        };
        let mut batch = WriteBatch { mutations: Vec::with_capacity(entries.len()) };
        let truncations = {
            let mut inner = self.inner.lock();
            if inner.closed {
                return Err(closed());
            }
            for (position, bytes) in entries {
                if position.index != inner.next_index() {
                    return Err(broken(format!(
                        "range {}: append at index {} but the log continues at {}",
                        self.range,
                        position.index,
                        inner.next_index()
                    )));
                }
                batch.put(Cf::Raft, keys::entry(self.range, position.index), bytes.clone());
                inner.last = Some(position);
                inner.tail_bytes += bytes.len();
                inner.unpurged_bytes += bytes.len() as u64;
                inner.tail.push_back((position, bytes));
            }
            inner.truncations
        };
        let (range, log, caches) = (self.range, self.inner.clone(), self.caches.clone());
        let done = Box::new(move |result: Result<(), EngineError>| {
            if result.is_ok() {
                let mut inner = log.lock();
                // After a truncation, other entries may have replaced these while the write was in flight.
                if inner.truncations == truncations {
                    inner.durable = inner.durable.max(Some(last.index));
                    inner.acked = inner.acked.max(Some(last));
                }
                inner.evict(caches.each_max);
                let crowded_out = match inner.closed {
                    true => Vec::new(),
                    false => caches.note(range, &log, inner.tail_bytes),
                };
                drop(inner);
                crowded_out.iter().for_each(|log| log.lock().drop_cache());
            }
            flushed(result);
        });
        self.submit(batch, true, done).await
    }

    /// Drops every entry after `keep`.
    pub(crate) async fn truncate_after(&self, keep: Option<LogId>) -> io::Result<()> {
        let first = keep.map_or(0, |keep| keep.index + 1);
        let mut batch = WriteBatch::new();
        {
            let mut inner = self.inner.lock();
            if inner.closed {
                return Err(closed());
            }
            let end = if mutant!("truncation-forgotten") { first } else { inner.next_index() };
            for index in first..end {
                batch.delete(Cf::Raft, keys::entry(self.range, index));
            }
            while inner.tail.back().is_some_and(|(position, _)| position.index >= first) {
                let dropped = inner.tail.pop_back().map_or(0, |(_, bytes)| bytes.len());
                inner.tail_bytes -= dropped;
            }
            inner.last = keep.max(inner.purged);
            inner.acked = inner.acked.min(inner.last);
            inner.truncations += 1;
            inner.durable = inner.durable.min(inner.last.map(|last| last.index));
        }
        // No sync is needed: a later append syncs the same WAL, and until then this replica has acknowledged nothing
        // here to the new leader. But the deletion must be written before this returns. The replacing entries may be
        // applied at once, and a crash must not leave them applied while the log still ends in the dropped ones.
        let (sender, written) = oneshot::channel();
        let done = Box::new(move |result| {
            let _ = sender.send(result);
        });
        self.submit(batch, false, done).await?;
        written.await.map_err(|_| closed())?.map_err(io::Error::other)
    }

    /// Drops every entry up to and including `upto`. Their effects survive a crash, because they precede this write in
    /// the same WAL.
    pub(crate) async fn purge(&self, upto: LogId) -> io::Result<()> {
        let mut batch = WriteBatch::new();
        {
            let mut inner = self.inner.lock();
            if inner.closed {
                return Err(closed());
            }
            let first = inner.purged.map_or(0, |purged| purged.index + 1);
            let [held, kept] =
                [first, upto.index + 1].map(|from| inner.next_index().saturating_sub(from));
            inner.unpurged_bytes = inner.unpurged_bytes / held.max(1) * kept.min(held);
            let more = if mutant!("purge-too-far") { 8 } else { 0 };
            batch.delete_range(Cf::Raft, keys::entries(self.range, first, upto.index + 1 + more));
            inner.purged = inner.purged.max(Some(upto));
            // Compare by index: a snapshot may replace entries of a later term.
            if inner.last.is_none_or(|last| last.index <= upto.index) {
                inner.last = Some(upto);
                inner.acked = inner.acked.min(inner.last);
            }
            inner.durable = inner.durable.max(Some(upto.index));
            while inner.tail.front().is_some_and(|(position, _)| position.index <= upto.index) {
                let dropped = inner.tail.pop_front().map_or(0, |(_, bytes)| bytes.len());
                inner.tail_bytes -= dropped;
            }
        }
        batch.put(Cf::Raft, keys::purged(self.range), records::encode_position(upto));
        self.submit(batch, false, Box::new(|_| {})).await
    }

    /// Repeats the purge after a snapshot up to `applied`, which a crash may have undone. openraft does this itself
    /// unless the log ends in a later term.
    pub(crate) async fn catch_up_with(&self, applied: Option<LogId>) -> io::Result<()> {
        match (self.bounds().1, applied) {
            (Some(last), Some(at)) if last.index < at.index && last.term > at.term => {
                self.purge(at).await
            }
            _ => Ok(()),
        }
    }

    /// Entries from `start` up to, not including, `end`: at least one if there is any, cut short at
    /// [`LOG_READ_BYTES_MAX`]. Those that come from the disk have been verified.
    pub(crate) fn read(&self, start: u64, end: u64) -> io::Result<Vec<(LogId, Bytes)>> {
        let (cached_from, mut cached) = {
            let inner = self.inner.lock();
            if start < inner.purged.map_or(0, |purged| purged.index + 1) {
                return Err(broken(format!("range {}: entry {start} is purged", self.range)));
            }
            let end = end.min(inner.next_index());
            let from = inner.tail.front().map_or(end, |(position, _)| position.index.min(end));
            let skip = start.saturating_sub(from) as usize;
            let take = end.saturating_sub(start.max(from)) as usize;
            let tail: Vec<_> = inner.tail.iter().skip(skip).take(take).cloned().collect();
            (from, tail)
        };
        let mut entries = match start < cached_from {
            true if mutant!("log-read-with-a-hole") => return Ok(cached),
            true => self.read_engine(start, cached_from)?,
            false => Vec::new(),
        };
        let read_all = entries.len() as u64 == cached_from.saturating_sub(start);
        if read_all {
            entries.append(&mut cached);
        }
        let mut bytes = 0;
        let fits = entries.iter().position(|(_, entry)| {
            bytes += entry.len();
            bytes > LOG_READ_BYTES_MAX
        });
        if let Some(count) = fits {
            entries.truncate(count.max(1));
        }
        self.check_contiguous(start, &entries)?;
        Ok(entries)
    }

    /// True if the log has an entry with exactly this log id.
    pub(crate) fn holds(&self, position: LogId) -> bool {
        let read = self.read(position.index, position.index.saturating_add(1));
        read.is_ok_and(|entries| entries.first().is_some_and(|(at, _)| *at == position))
    }

    /// The last entry of each term from `first` to `last`.
    pub(crate) fn term_ends(&self, first: LogId, last: LogId) -> io::Result<Vec<LogId>> {
        let cached = self.inner.lock().tail.front().map(|(position, _)| position.index);
        terms::term_ends(first, last, cached.unwrap_or(u64::MAX), |index| {
            let position = self.read(index, index + 1)?.first().map(|(position, _)| *position);
            position.ok_or_else(|| broken(format!("range {}: no entry {index}", self.range)))
        })
    }

    fn read_engine(&self, start: u64, end: u64) -> io::Result<Vec<(LogId, Bytes)>> {
        let snapshot = self.engine.snapshot();
        let mut cursor = snapshot.cursor(Cf::Raft, &keys::entries(self.range, start, end));
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut found = cursor.seek_to_first().map_err(io::Error::other)?;
        while found && bytes <= LOG_READ_BYTES_MAX {
            let value = Bytes::copy_from_slice(cursor.value());
            bytes += value.len();
            let index = index_of(cursor.key())?;
            let (term, _) = records::decode_entry(value.clone()).map_err(io::Error::other)?;
            entries.push((LogId { term, index }, value));
            // A step past the last entry would read the next block, which may hold a large entry.
            found = index + 1 < end && cursor.next().map_err(io::Error::other)?;
        }
        Ok(entries)
    }

    fn check_contiguous(&self, start: u64, entries: &[(LogId, Bytes)]) -> io::Result<()> {
        let whole =
            entries.iter().zip(start..).all(|((position, _), index)| position.index == index);
        match whole {
            true => Ok(()),
            false => {
                Err(broken(format!("range {}: the log has a gap after index {start}", self.range)))
            }
        }
    }

    /// True once the log is closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.inner.lock().closed
    }

    /// Refuses all further writes.
    pub(crate) fn close(&self) {
        let mut inner = self.inner.lock();
        inner.closed = true;
        // Do this under the lock, so that an append still in flight does not register the cache again.
        self.caches.forget(self.range);
    }

    async fn submit(&self, batch: WriteBatch, sync: bool, done: Flushed) -> io::Result<()> {
        self.writer.append(LogWrite { batch, sync, done }).await.map_err(io::Error::other)
    }
}

fn index_of(key: &[u8]) -> io::Result<u64> {
    keys::index_of(key).map_err(io::Error::other)
}

#[cfg(test)]
pub(crate) mod tests;
