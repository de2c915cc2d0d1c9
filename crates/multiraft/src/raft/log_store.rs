//! [`RangeLog`] as openraft's log storage.

use std::fmt::Debug;
use std::io;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::sync::Arc;

use cribwork_types::quirk::fires;
use futures::{Stream, TryStreamExt, stream};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{AsyncRuntime, LogState, OptionalSend, RaftLogReader};

use super::types;
use super::types::{Entry, RaftLogId, Types, Vote};
use crate::context::events::RangeChange;
use crate::format::log_id::LogId;
use crate::log::RangeLog;
use crate::replica::Replica;

pub(super) struct LogStore<A> {
    replica: Arc<Replica>,
    log: Arc<RangeLog>,
    /// openraft is told that the log is purged up to this entry.
    hidden: Option<LogId>,
    runtime: PhantomData<fn() -> A>,
}

impl<A> LogStore<A> {
    pub(super) fn new(replica: Arc<Replica>, log: Arc<RangeLog>) -> Self {
        Self { replica, log, hidden: None, runtime: PhantomData }
    }

    pub(super) fn hiding(self, hidden: Option<LogId>) -> Self {
        Self { hidden, ..self }
    }

    /// Like [`Self::read`], but an error if a range that is not empty has no entry.
    fn read_some(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.read(start, end)?;
        if entries.is_empty() && start < end {
            return Err(io::Error::other(format!("no entry at {start} in a log read up to {end}")));
        }
        Ok(entries)
    }

    fn read(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.log.read(start, end)?;
        let entry = |(position, bytes)| types::verified_entry(position, bytes);
        entries.into_iter().map(entry).collect::<Result<_, _>>().map_err(io::Error::other)
    }
}

/// The first index of `range`, and the one after its last.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end + 1,
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl<A: AsyncRuntime> RaftLogReader<Types<A>> for LogStore<A> {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (start, end) = bounds(&range);
        let mut entries = Vec::new();
        // This call must return the whole range, but the log returns bounded pieces.
        let mut next = start;
        while next < end {
            let mut piece = self.read(next, end)?;
            if piece.is_empty() {
                break;
            }
            next += piece.len() as u64;
            entries.append(&mut piece);
        }
        Ok(entries)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read_some(start, end)
    }

    /// Reads committed entries for the state machine, one bounded piece at a time. The stream is pending between two
    /// pieces, which tells the state machine to apply what it has. openraft purges only below a finished snapshot, so
    /// the later pieces stay in the log.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (store, (start, end)) = (&*self, bounds(&range));
        let pieces = stream::try_unfold(start, move |next| async move {
            if next >= end {
                return Ok(None);
            }
            if next > start {
                tokio::task::yield_now().await;
            }
            let until = if fires("small-apply-pieces", 4) { next + 1 } else { end };
            let piece = store.read_some(next, until)?;
            let after = next + piece.len() as u64;
            let entries = stream::iter(piece.into_iter().map(Ok::<Entry, io::Error>));
            Ok::<_, io::Error>(Some((entries, after)))
        });
        pieces.try_flatten()
    }

    async fn get_key_log_ids(
        &mut self,
        range: RangeInclusive<RaftLogId>,
    ) -> io::Result<Vec<RaftLogId>> {
        let (first, last) = (types::position(range.start()), types::position(range.end()));
        Ok(self.log.term_ends(first, last)?.into_iter().map(types::log_id).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.log.vote().map(types::vote))
    }
}

impl<A: AsyncRuntime> RaftLogStorage<Types<A>> for LogStore<A> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types<A>>> {
        let (purged, last) = self.log.bounds();
        Ok(LogState {
            last_purged_log_id: purged.max(self.hidden).map(types::log_id),
            last_log_id: last.map(types::log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        Self::new(self.replica.clone(), self.log.clone())
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.log.save_vote(types::vote_record(vote)).await
    }

    /// Stores nothing: it only notes the time of the commit, for traces.
    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> io::Result<()> {
        if let Some(position) = committed.as_ref().map(types::position) {
            let now = || self.replica.context().runtime.now();
            self.replica.proposals().pending().note_committed(position.index, now);
        }
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types<A>>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let encode = |entry: Entry| (types::position(&entry.log_id), types::encode_entry(&entry));
        let encoded = entries.into_iter().map(encode).collect();
        let flushed = Box::new(move |result: Result<(), cribwork_engine::EngineError>| {
            callback.io_completed(result.map_err(io::Error::other));
        });
        self.log.append(encoded, flushed).await
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> io::Result<()> {
        let (keep, (_, end)) = (last.as_ref().map(types::position), self.log.bounds());
        self.log.truncate_after(keep).await?;
        let first = keep.map_or(0, |keep| keep.index + 1);
        if let Some(end) = end.filter(|end| end.index >= first) {
            let change = RangeChange::Truncated { first, last: end.index };
            self.replica.context().events.record(self.replica.range_id(), change);
        }
        Ok(())
    }

    async fn purge(&mut self, upto: RaftLogId) -> io::Result<()> {
        self.log.purge(types::position(&upto)).await
    }
}
