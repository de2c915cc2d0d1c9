//! The handle of an open transaction.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::cribwork::txn::ReadSpan;
use cribwork_proto::kvrpcpb::write_conflict::Reason;
use cribwork_proto::kvrpcpb::{Mutation, Op};
use cribwork_types::limits::SCAN_LIMIT_MAX;
use cribwork_types::{KeyRange, Timestamp};
use parking_lot::Mutex;

use super::buffer::Buffer;
use super::commit::Committer;
use super::keep::KeptVersions;
use super::limits::Limits;
use super::locks::Locks;
use super::options::{Isolation, Mode, TransactionOptions};
use super::progress::{Counts, Progress};
use super::reads::{ReadSet, point};
use super::snapshot::Snapshot;
use super::under_way::UnderWay;
use super::walk::RowsWalk;
use crate::core::Core;
use crate::pages::successor;
use crate::raw::{KvPair, checked_key, checked_limit, checked_value};
use crate::{ClientError, Conflict};

/// Most keys that a transaction may write.
const TRANSACTION_KEYS_MAX: usize = 1 << 20;
/// Most bytes of keys and values that a transaction may write. The client holds all of them until it has committed; a
/// store has only a few requests of them at a time.
const TRANSACTION_BYTES_MAX: usize = 256 << 20;

/// A transaction: it reads what was committed before it began and its own writes; committing it fails if
/// another transaction wrote one of its keys since, and if it is [serializable](Isolation::Serializable) also if
/// one wrote what it has read. Nothing is visible to others before [`Self::commit`]; dropping it discards it, and
/// lets go what a [pessimistic](Mode::Pessimistic) one has locked. Clones are handles of the same transaction.
#[derive(Clone)]
pub struct Transaction {
    core: Arc<Core>,
    /// Its name.
    start_ts: Timestamp,
    /// As of its start, or of when it had locked the keys that it was to hold before anything else.
    snapshot: Snapshot,
    /// On the clock of the runtime.
    begun: Duration,
    options: TransactionOptions,
    /// None if it is optimistic, unless it holds keys all the same.
    locks: Option<Arc<Locks>>,
    progress: Arc<Counts>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    buffer: Buffer,
    /// Empty unless it is serializable.
    reads: ReadSet,
    /// What it reads, if it may take longer than garbage collection waits.
    kept: Option<KeptVersions>,
    finished: bool,
    /// The keys that its commit was to write, in order, if that has failed.
    lost: Vec<Bytes>,
}

impl Transaction {
    pub(crate) fn new(
        core: Arc<Core>,
        start_ts: Timestamp,
        options: TransactionOptions,
        kept: Option<KeptVersions>,
    ) -> Self {
        let begun = core.runtime.now();
        let locks = match options.mode {
            Mode::Optimistic => None,
            Mode::Pessimistic => Some(Locks::new(core.clone(), start_ts, begun, options)),
        };
        Self {
            start_ts,
            snapshot: Snapshot::new(core.clone(), start_ts),
            begun,
            core,
            options,
            locks,
            progress: Arc::default(),
            state: Arc::new(Mutex::new(State { kept, ..State::default() })),
        }
    }

    /// Locks `keys`, which are in order, before anything is read; then all reads are as of when it had the last of
    /// them. So it sees one state of the data, in which these keys are as they will be until it ends.
    pub(super) async fn holding(mut self, keys: &[Bytes]) -> Result<Self, ClientError> {
        let (core, start_ts, begun) = (self.core.clone(), self.start_ts, self.begun);
        let options = self.options;
        let new = || Locks::new(core, start_ts, begun, options);
        let reads_at = self.locks.get_or_insert_with(new).take_ahead(keys).await?;
        // Its commit sees to all locks that it finds here, whether or not their keys are written.
        keys.iter().try_for_each(|key| self.lock(key.clone()))?;
        self.snapshot = Snapshot::new(self.core.clone(), reads_at);
        Ok(self)
    }

    /// Its name in conflicts, and the timestamp that it reads at. Only in a run of [`crate::Client::transact`] that
    /// began with locks it reads at a later one.
    pub fn start_ts(&self) -> Timestamp {
        self.start_ts
    }

    /// Number of keys that it writes so far.
    pub fn writes(&self) -> usize {
        self.state.lock().buffer.len()
    }

    /// How far its commit has got. To be asked by another task, on a clone, while [`Self::commit`] is waited for.
    pub fn progress(&self) -> Progress {
        self.progress.read()
    }

    /// The value of a key; `None` if it is absent.
    ///
    /// # Errors
    /// As [`Snapshot::get`]; [`ClientError::Finished`] if the transaction is serializable and over: nothing would
    /// vouch for the answer.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, ClientError> {
        let key = checked_key(key)?;
        let own = self.state.lock().buffer.get(&key);
        if let Some(own) = own {
            return Ok(own);
        }
        let value = self.snapshot.get(key.clone()).await?;
        self.has_read([point(key)])?;
        Ok(value)
    }

    /// The value of a key that the transaction is about to write.
    ///
    /// An optimistic transaction reads it as [`Self::get`] does, and its commit fails if another one writes the key
    /// meanwhile. A pessimistic one waits until nobody else has locked the key, locks it, and reads the newest
    /// value, which [`Self::get`] returns from then on, too.
    ///
    /// # Errors
    /// As [`Self::get`] and [`Self::lock`]. After an error a pessimistic transaction is over, and its locks are let
    /// go: [`ClientError::Deadlock`] if waiting would not have ended, [`ClientError::Locked`] if it took too long.
    pub async fn get_for_update(
        &self,
        key: impl Into<Bytes>,
    ) -> Result<Option<Bytes>, ClientError> {
        let key = checked_key(key)?;
        self.lock(key.clone())?;
        // An optimistic one may hold keys, too, and still reads nothing that is newer than the rest.
        let locks = self.locks.as_ref().filter(|_| self.options.mode == Mode::Pessimistic);
        if let Some(locks) = locks.filter(|locks| !locks.holds(&key)) {
            let taken = match Box::pin(locks.take(&key)).await {
                Ok(value) => self.hold(locks, &key, value),
                Err(error) => Err(error),
            };
            if let Err(error) = taken {
                if self.finish().is_ok() {
                    Box::pin(locks.give_up(&error)).await;
                }
                return Err(error);
            }
        }
        self.get(key).await
    }

    /// Takes in what a locked key holds. What the transaction has written there before may rest on what it had
    /// read: then nobody else may have written it since.
    fn hold(&self, locks: &Locks, key: &Bytes, value: Option<Bytes>) -> Result<(), ClientError> {
        let untouched = self.change(|buffer| buffer.hold(key.clone(), value))?;
        match locks.passed_at(key).filter(|_| !untouched) {
            None => Ok(()),
            Some(winner_commit_ts) => Err(ClientError::Conflict(Box::new(Conflict {
                key: key.clone(),
                start_ts: self.start_ts(),
                winner_start_ts: Timestamp::ZERO,
                winner_commit_ts,
                read_only: false,
                reason: Reason::PessimisticRetry,
            }))),
        }
    }

    /// Notes what was read, if somebody has to look at it again. Only what the caller gets to see counts, so this
    /// comes after the read.
    fn has_read(&self, spans: impl IntoIterator<Item = KeyRange>) -> Result<(), ClientError> {
        if self.options.isolation == Isolation::Snapshot {
            return Ok(());
        }
        let mut state = self.state.lock();
        if state.finished {
            return Err(ClientError::Finished);
        }
        spans.into_iter().for_each(|span| state.reads.add(span));
        Ok(())
    }

    /// The keys of `keys` that exist, with their values, in key order.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<Vec<KvPair>, ClientError> {
        let (mut rows, mut asked) = (Vec::new(), Vec::new());
        for key in keys {
            let key = key.into();
            let own = self.state.lock().buffer.get(&key);
            match own {
                Some(own) => rows.extend(own.map(|value| (key, value))),
                None => asked.push(key),
            }
        }
        rows.extend(self.snapshot.batch_get(asked.iter().cloned()).await?);
        self.has_read(asked.into_iter().map(point))?;
        rows.sort_unstable();
        Ok(rows)
    }

    /// The first `limit` keys of `span`, in order, with their values.
    ///
    /// # Errors
    /// As [`Self::get`] and [`Snapshot::scan`].
    pub async fn scan(&self, span: KeyRange, limit: u32) -> Result<Vec<KvPair>, ClientError> {
        self.scan_any(span, limit, false).await
    }

    /// The last `limit` keys of `span`, in descending order, with their values.
    ///
    /// # Errors
    /// As [`Self::scan`].
    pub async fn reverse_scan(
        &self,
        span: KeyRange,
        limit: u32,
    ) -> Result<Vec<KvPair>, ClientError> {
        self.scan_any(span, limit, true).await
    }

    async fn scan_any(
        &self,
        span: KeyRange,
        limit: u32,
        reverse: bool,
    ) -> Result<Vec<KvPair>, ClientError> {
        checked_limit(limit)?;
        // The writes of now: others made while the snapshot is read are not seen.
        let buffer = self.state.lock().buffer.part(&span);
        let asked = limit.saturating_add(buffer.hidden(&span) as u32);
        let rows = self.snapshot.scan_any(span.clone(), asked, reverse).await?;
        self.has_read(seen(&span, &rows, asked, reverse))?;
        Ok(buffer.overlay(&span, rows, limit as usize, reverse))
    }

    /// All keys of `span`, in order, a page at a time: for more than fits into memory. Each page shows what the
    /// transaction has written by then, so what it writes ahead of the walk is met by it.
    pub fn walk(&self, span: KeyRange) -> RowsWalk {
        self.snapshot.walk(span).seen_by(self.clone())
    }

    /// As much of `rest` as a page of a walk may cover: however much the transaction has written there, a page has
    /// to end.
    pub(super) fn page_of(&self, rest: &KeyRange) -> KeyRange {
        self.state.lock().buffer.first(rest, SCAN_LIMIT_MAX as usize)
    }

    /// What the transaction reads in `part`, of which its snapshot holds `rows`.
    pub(super) fn sees(
        &self,
        part: KeyRange,
        rows: Vec<KvPair>,
    ) -> Result<Vec<KvPair>, ClientError> {
        let mut state = self.state.lock();
        // Its writes are gone then: the next page would not go with the last one.
        if state.finished {
            return Err(ClientError::Finished);
        }
        let rows = state.buffer.overlay(&part, rows, usize::MAX, false);
        if self.options.isolation == Isolation::Serializable {
            state.reads.add(part);
        }
        Ok(rows)
    }

    /// Writes a key.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] if the key or the value is too large, or the transaction becomes so: with more than
    /// 1,048,576 keys or 256 MiB it cannot be committed any more. [`ClientError::Finished`] after the end.
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<(), ClientError> {
        let (key, value) = (checked_key(key)?, checked_value(value)?);
        self.change(|buffer| buffer.put(key, value))
    }

    /// Writes a key that must be absent: if it exists, commit fails with
    /// [`ClientError::AlreadyExists`].
    ///
    /// # Errors
    /// As [`Self::put`]; [`ClientError::AlreadyExists`] at once if this transaction has written it.
    pub fn insert(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<(), ClientError> {
        let (key, value) = (checked_key(key)?, checked_value(value)?);
        let inserted = self.change(|buffer| buffer.insert(key.clone(), value))?;
        if inserted { Ok(()) } else { Err(ClientError::AlreadyExists { key }) }
    }

    /// Removes a key, present or not.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub fn delete(&self, key: impl Into<Bytes>) -> Result<(), ClientError> {
        let key = checked_key(key)?;
        self.change(|buffer| buffer.delete(key))
    }

    /// Makes commit fail if another transaction writes `key` meanwhile, without writing it: what
    /// protects a decision that rests on a value read (write skew).
    ///
    /// # Errors
    /// As [`Self::put`].
    pub fn lock(&self, key: impl Into<Bytes>) -> Result<(), ClientError> {
        let key = checked_key(key)?;
        self.change(|buffer| buffer.lock(key))
    }

    fn change<T>(&self, change: impl FnOnce(&mut Buffer) -> T) -> Result<T, ClientError> {
        let mut state = self.state.lock();
        if state.finished {
            return Err(ClientError::Finished);
        }
        let outcome = change(&mut state.buffer);
        checked_size(&state.buffer)?;
        Ok(outcome)
    }

    /// Makes all writes visible at once: the timestamp from which they are. A transaction without
    /// writes commits at its start without asking anybody.
    ///
    /// It takes one round trip if all keys lie in one range, or if they are few; else two more, and so if it is
    /// serializable and has read what it does not write.
    ///
    /// If the keys lie in several ranges, it returns before the last locks are gone. That concerns nobody, unless the
    /// program ends at once: see [`crate::Client::settled`].
    ///
    /// # What the timestamp promises
    /// Whoever begins after this has returned sees the writes, and commits above them. Transactions that were open
    /// at the same time and wrote different keys may be ordered otherwise than their commits returned: where stores
    /// decide about a commit, its timestamp is the first that no reader rules out, and is not fetched from anywhere.
    /// So a third one, open beside both, may see the later one alone. TiDB rules that out with a timestamp
    /// fetched before the prewrites. That would cost the round trip that is saved here, for an order that not even
    /// strict serializability promises to transactions that overlap.
    ///
    /// # Giving up
    /// Whoever drops the future before it is ready, as a timeout does, does not stop a commit that has begun to write: it
    /// goes on in the background, within its own time limits, and succeeds or fails there. So the outcome is unknown, as
    /// after [`ClientError::Unknown`]. To bound the time and learn the outcome, set
    /// [`TransactionOptions::commit_timeout`].
    ///
    /// # Errors
    /// [`ClientError::Conflict`], [`ClientError::AlreadyExists`], [`ClientError::Locked`] or
    /// [`ClientError::Aborted`]: none of the writes took effect, or will.
    /// [`ClientError::Unknown`]: the outcome could not be learnt. Any other error: no effect.
    pub async fn commit(&self) -> Result<Timestamp, ClientError> {
        // Whoever was told that a write is too much may go on all the same.
        let size = checked_size(&self.state.lock().buffer);
        if let Err(error) = size {
            self.rollback();
            return Err(error);
        }
        let State { buffer, reads, kept, .. } = self.finish()?;
        let mutations = Arc::new(buffer.into_mutations());
        let outcome = self.commit_all(mutations.clone(), reads, kept).await;
        if outcome.is_err() {
            let keys = mutations.iter().map(|mutation| mutation.key.clone());
            self.state.lock().lost = keys.collect();
        }
        outcome
    }

    async fn commit_all(
        &self,
        mutations: Arc<Vec<Mutation>>,
        reads: ReadSet,
        kept: Option<KeptVersions>,
    ) -> Result<Timestamp, ClientError> {
        let start_ts = self.start_ts;
        let reads = self.to_refresh(reads, &mutations);
        self.progress.begin(mutations.len());
        let limits = Limits::of_commit(&self.options, &self.core);
        let held = match &self.locks {
            Some(locks) if !mutations.is_empty() => {
                Some(Box::pin(locks.take_rest(&mutations, limits, &self.progress)).await?)
            }
            _ => None,
        };
        let (core, begun, progress) = (self.core.clone(), self.begun, self.progress.clone());
        let committer =
            Committer::new(core, start_ts, begun, mutations, reads, held, limits, progress);
        match committer {
            Some(committer) => {
                let work = async move {
                    // A store refuses the locks of a transaction that is older than what it keeps.
                    let _kept = kept;
                    committer.run().await
                };
                UnderWay::new(self.core.clone(), Box::pin(work)).await
            }
            None => Ok(start_ts),
        }
    }

    /// The keys that its commit was to write, in order, if that has failed. None the second time.
    pub(super) fn take_lost(&self) -> Vec<Bytes> {
        std::mem::take(&mut self.state.lock().lost)
    }

    /// What a serializable transaction has read and does not itself keep as it was.
    ///
    /// What it writes or locks needs no second look: the prewrite fails if anybody has committed the key since the
    /// transaction began, and until its commit record is there nobody else can. So the read stands wherever the commit
    /// lies. That is why prewrites may decide about a transaction that has read nothing else.
    fn to_refresh(&self, mut reads: ReadSet, mutations: &[Mutation]) -> Vec<ReadSpan> {
        if self.options.isolation == Isolation::Snapshot || self.core.options.without_refresh {
            return Vec::new();
        }
        let mut locked = HashSet::with_capacity(mutations.len());
        for mutation in mutations {
            // A check is a read, and leaves no lock unless the key was locked before.
            match self.locks.is_some() || mutation.op() != Op::CheckNotExists {
                true => drop(locked.insert(&mutation.key[..])),
                false => reads.add(point(mutation.key.clone())),
            }
        }
        // What was read before it was locked, as of a later time, may have changed in between.
        let passed_at = |key: &[u8]| self.locks.as_ref().and_then(|locks| locks.passed_at(key));
        let spans = reads.into_unguarded(|key| locked.contains(key) && passed_at(key).is_none());
        let from = self.snapshot.ts().get();
        let read = |KeyRange { start, end }| ReadSpan { start, end, from };
        spans.into_iter().map(read).collect()
    }

    /// Discards all writes, and lets go what is locked, in the background. Dropping does the same.
    pub fn rollback(&self) {
        // A transaction that is over has no writes left, and its commit sees to its locks.
        if let (Ok(_), Some(locks)) = (self.finish(), &self.locks) {
            drop(locks.release());
        }
    }

    fn finish(&self) -> Result<State, ClientError> {
        let mut state = self.state.lock();
        if state.finished {
            return Err(ClientError::Finished);
        }
        Ok(std::mem::replace(&mut *state, State { finished: true, ..State::default() }))
    }
}

fn checked_size(buffer: &Buffer) -> Result<(), ClientError> {
    let why = if buffer.len() > TRANSACTION_KEYS_MAX {
        format!("over {TRANSACTION_KEYS_MAX} keys")
    } else if buffer.size_bytes() > TRANSACTION_BYTES_MAX {
        format!("over {TRANSACTION_BYTES_MAX} bytes")
    } else {
        return Ok(());
    };
    Err(ClientError::Invalid { what: "transaction", why })
}

/// What a scan of `span` tells about if it has asked for `limit` rows and got `rows`.
fn seen(span: &KeyRange, rows: &[KvPair], limit: u32, reverse: bool) -> Option<KeyRange> {
    if rows.len() < limit as usize {
        return Some(span.clone());
    }
    // Nothing is known of what lies behind the last row, and nothing at all if none was asked for.
    let (last, _) = rows.last()?;
    Some(match reverse {
        false => KeyRange { start: span.start.clone(), end: successor(last) },
        true => KeyRange { start: last.clone(), end: span.end.clone() },
    })
}
