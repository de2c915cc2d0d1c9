//! The handle of an open transaction.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::cribwork::steps::{Change, change};
use cribwork_proto::cribwork::txn::ReadSpan;
use cribwork_proto::kvrpcpb::{Mutation, Op};
use cribwork_types::expiry::Expiry;
use cribwork_types::limits::SCAN_LIMIT_MAX;
use cribwork_types::{KeyRange, SpanSet, Timestamp, mutant};
use parking_lot::Mutex;

use super::appends::{self, Append, LogEntry, Work};
use super::buffer::Buffer;
use super::commit::Committer;
use super::detached_commit::DetachedCommit;
use super::history;
use super::limits::Limits;
use super::options::{Isolation, Mode, TransactionOptions};
use super::paged_scan::PagedScan;
use super::pessimistic::Locks;
use super::progress::{Counts, Progress};
use super::read_set::{ReadSet, point};
use super::reservation::LostRun;
use super::service_safe_point::ServiceSafePoint;
use super::snapshot::Snapshot;
use super::wait::Waiting;
use crate::ClientError;
use crate::routing::core::Core;
use crate::routing::pages::{KvPair, successor};
use crate::validate::{
    checked_expiry, checked_key, checked_limit, checked_ttl_ms, checked_value, ttl_millis,
};

/// Most keys that a transaction may write.
const TRANSACTION_KEYS_MAX: usize = 1 << 20;
/// Most bytes of keys and values that a transaction may write. The client buffers all of them until the commit; a store
/// holds only a few requests at a time.
const TRANSACTION_BYTES_MAX: usize = 256 << 20;
/// Most entries that a transaction may append to logs.
const APPENDS_MAX: usize = 10_000;

/// A transaction. It reads the data committed before it began, and its own writes.
///
/// Writes are buffered, and invisible to other transactions until [`Self::commit`]. The commit fails if another
/// transaction has written one of the same keys in the meantime or, for a [serializable](Isolation::Serializable)
/// transaction, a key that it read. Clones are handles of the same transaction. Dropping the last one discards the
/// writes and releases any [pessimistic](Mode::Pessimistic) locks.
#[derive(Clone)]
pub struct Transaction {
    core: Arc<Core>,
    /// Identifies the transaction.
    start_ts: Timestamp,
    /// At the start timestamp, or at a later one if the transaction locked its keys up front.
    pub(super) snapshot: Snapshot,
    /// On the clock of the runtime.
    begun: Duration,
    options: TransactionOptions,
    /// `None` for an optimistic transaction, unless it locked its keys up front.
    locks: Option<Arc<Locks>>,
    progress: Arc<Counts>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    buffer: Buffer,
    appends: Vec<Append>,
    /// What a serializable transaction refreshes, and what any waits for.
    reads: ReadSet,
    /// Protects the snapshot from garbage collection if `lives_for` is set.
    kept: Option<ServiceSafePoint>,
    finished: bool,
    /// After a failed commit, the keys that it tried to write, in order.
    lost: Vec<Bytes>,
    /// Once the commit of a repeated attempt has begun, what that attempt would reserve.
    run: Option<LostRun>,
}

impl State {
    fn is_read_only(&self) -> bool {
        self.buffer.len() == 0 && self.appends.is_empty()
    }
}

impl Transaction {
    pub(crate) fn new(
        core: Arc<Core>,
        start_ts: Timestamp,
        options: TransactionOptions,
        kept: Option<ServiceSafePoint>,
    ) -> Self {
        let begun = core.runtime.now();
        let locks = match options.mode {
            Mode::Optimistic => None,
            Mode::Pessimistic => Some(Locks::new(core.clone(), start_ts, begun, options)),
        };
        Self {
            start_ts,
            snapshot: Snapshot::of_transaction(core.clone(), start_ts),
            begun,
            core,
            options,
            locks,
            progress: Arc::default(),
            state: Arc::new(Mutex::new(State { kept, ..State::default() })),
        }
    }

    /// Locks the sorted `keys` before any read, and moves the snapshot to a timestamp after the last lock. The
    /// transaction thus sees one consistent snapshot, in which these keys cannot change until it ends.
    pub(crate) async fn lock_up_front(mut self, keys: &[Bytes]) -> Result<Self, ClientError> {
        let (core, start_ts, begun) = (self.core.clone(), self.start_ts, self.begun);
        let options = self.options;
        let new = || Locks::new(core, start_ts, begun, options);
        let reads_at = self.locks.get_or_insert_with(new).acquire_up_front(keys).await?;
        // The commit releases only locks on buffered keys, so buffer these even if they are never written.
        keys.iter().try_for_each(|key| self.lock(key.clone()))?;
        self.snapshot = Snapshot::of_transaction(self.core.clone(), reads_at);
        Ok(self)
    }

    /// Returns the start timestamp, which identifies the transaction in errors. It is also the read timestamp, except
    /// in a [`crate::Client::transact`] attempt that locked its keys first.
    pub fn start_ts(&self) -> Timestamp {
        self.start_ts
    }

    /// Returns the number of keys written or locked so far.
    pub fn writes(&self) -> usize {
        self.state.lock().buffer.len()
    }

    /// Returns the progress of the commit. Call it on a clone from another task while [`Self::commit`] runs.
    pub fn progress(&self) -> Progress {
        self.progress.read()
    }

    /// Returns the value of a key; `None` if it is absent.
    ///
    /// # Errors
    /// As [`Snapshot::get`]; [`ClientError::Finished`] if the transaction is serializable and has ended, because the
    /// read could no longer be validated.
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

    /// Returns when the value that `key` had before this transaction expires; `None` if it is absent, or does not.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn deadline(
        &self,
        key: impl Into<Bytes>,
    ) -> Result<Option<std::time::SystemTime>, ClientError> {
        let key = checked_key(key)?;
        let found = self.snapshot.get_with_deadline(key.clone()).await?;
        self.has_read([point(key)])?;
        Ok(found.and_then(|(_, deadline)| deadline))
    }

    /// Returns the value of a key that the transaction is about to write.
    ///
    /// An optimistic transaction reads it like [`Self::get`], and its commit fails if another transaction writes the
    /// key in the meantime. A pessimistic transaction waits for the key's lock, acquires it, and reads the latest
    /// value, which [`Self::get`] also returns from then on.
    ///
    /// # Errors
    /// As [`Self::get`] and [`Self::lock`]; [`ClientError::Deadlock`] on a deadlock, and [`ClientError::Locked`] if the
    /// lock wait timed out. A failed lock request ends a pessimistic transaction and releases its locks.
    pub async fn get_for_update(
        &self,
        key: impl Into<Bytes>,
    ) -> Result<Option<Bytes>, ClientError> {
        let key = checked_key(key)?;
        self.lock_for_update(std::slice::from_ref(&key)).await?;
        self.get(key).await
    }

    /// As [`Self::get_for_update`], for several keys. Returns those that exist, with their values, in key order.
    ///
    /// A pessimistic transaction locks them in key order, whatever their order in `keys`. So transactions that take all
    /// their locks in one such call never deadlock with each other. Each range costs at least one round trip.
    ///
    /// ```no_run
    /// # async fn example(transaction: cribwork_client::Transaction) -> Result<(), cribwork_client::ClientError> {
    /// for (key, value) in transaction.batch_get_for_update(["to", "from"]).await? {
    ///     transaction.put(key, [&value[..], b"!"].concat())?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Self::get_for_update`]. [`TransactionOptions::lock_wait`] applies to each key.
    pub async fn batch_get_for_update(
        &self,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<Vec<KvPair>, ClientError> {
        let mut keys = keys.into_iter().map(checked_key).collect::<Result<Vec<_>, _>>()?;
        keys.sort_unstable();
        keys.dedup();
        self.lock_for_update(&keys).await?;
        self.batch_get(keys).await
    }

    /// Buffers a lock on each of the sorted `keys`. A pessimistic transaction also acquires them, and buffers the values.
    async fn lock_for_update(&self, keys: &[Bytes]) -> Result<(), ClientError> {
        keys.iter().try_for_each(|key| self.lock(key.clone()))?;
        // An optimistic transaction may hold locks too, but never reads anything newer than its snapshot.
        let Some(locks) = self.locks.as_ref().filter(|_| self.options.mode == Mode::Pessimistic)
        else {
            return Ok(());
        };
        let wanted: Vec<Bytes> = keys.iter().filter(|key| !locks.holds(key)).cloned().collect();
        if wanted.is_empty() {
            return Ok(());
        }
        let taken = Box::pin(locks.acquire(&wanted)).await.and_then(|values| {
            wanted.iter().zip(values).try_for_each(|(key, value)| self.hold(locks, key, value))
        });
        if let Err(error) = &taken
            && self.finish().is_ok()
        {
            Box::pin(locks.abort(error)).await;
        }
        taken
    }

    /// Buffers the value of a newly locked key. If the transaction has already written the key, that write may depend
    /// on an earlier read, so a newer version is a conflict.
    fn hold(&self, locks: &Locks, key: &Bytes, value: Option<Bytes>) -> Result<(), ClientError> {
        let untouched = self.change(|buffer| buffer.hold(key.clone(), value))?;
        match locks.newer_commit_ts(key).filter(|_| !untouched) {
            None => Ok(()),
            Some(winner_commit_ts) => Err(locks.conflict(key, winner_commit_ts)),
        }
    }

    /// Adds `spans` to the read set. Called after the read, because only results that
    /// reach the caller need validation.
    fn has_read(&self, spans: impl IntoIterator<Item = KeyRange>) -> Result<(), ClientError> {
        let mut state = self.state.lock();
        if state.finished && self.options.isolation == Isolation::Serializable {
            return Err(ClientError::Finished);
        }
        spans.into_iter().for_each(|span| state.reads.add(span));
        Ok(())
    }

    /// Returns the given keys that exist, with their values, in key order.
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

    /// Returns the first `limit` keys of `span` with their values, in key order.
    ///
    /// # Errors
    /// As [`Self::get`] and [`Snapshot::scan`].
    pub async fn scan(&self, span: KeyRange, limit: u32) -> Result<Vec<KvPair>, ClientError> {
        self.scan_any(span, limit, false).await
    }

    /// Returns the last `limit` keys of `span` with their values, in descending order.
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
        // Copy the current writes. Those made during the scan are not included.
        let buffer = self.state.lock().buffer.part(&span);
        let asked = limit.saturating_add(buffer.hidden(&span) as u32);
        let rows = self.snapshot.scan_any(span.clone(), asked, reverse).await?;
        self.has_read(seen(&span, &rows, asked, reverse))?;
        Ok(buffer.overlay(&span, rows, limit as usize, reverse))
    }

    /// Scans all of `span` in key order, one page at a time. Use it for results that do not fit in memory. Each page
    /// includes the transaction's writes up to that moment, so the scan sees keys written ahead of its position.
    pub fn scan_pages(&self, span: KeyRange) -> PagedScan {
        self.snapshot.scan_pages(span).seen_by(self.clone())
    }

    /// Returns the part of `rest` that one page may cover, so that a page stays bounded however many writes are
    /// buffered.
    pub(super) fn page_of(&self, rest: &KeyRange, reverse: bool) -> KeyRange {
        let part = if reverse { Buffer::last } else { Buffer::first };
        part(&self.state.lock().buffer, rest, SCAN_LIMIT_MAX as usize)
    }

    /// Applies the buffered writes to `rows`, the snapshot's rows in `part`, and records the read.
    pub(super) fn overlay_page(
        &self,
        part: KeyRange,
        rows: Vec<KvPair>,
        reverse: bool,
    ) -> Result<Vec<KvPair>, ClientError> {
        let mut state = self.state.lock();
        // The buffer is gone, so this page would be inconsistent with the previous ones.
        if state.finished {
            return Err(ClientError::Finished);
        }
        let rows = state.buffer.overlay(&part, rows, usize::MAX, reverse);
        state.reads.add(part);
        Ok(rows)
    }

    /// Writes a key.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] if the key, the value or the transaction is too large. A transaction with more than
    /// 1,048,576 keys or 256 MiB can no longer commit. [`ClientError::Finished`] if the transaction has ended.
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<(), ClientError> {
        let (key, value) = (checked_key(key)?, checked_value(value)?);
        self.change(|buffer| buffer.put(key, value))
    }

    /// Writes a key that expires `ttl` after the commit, as if it were deleted then.
    ///
    /// # Errors
    /// As [`Self::put`]; [`ClientError::Invalid`] if `ttl` is zero or over ten years.
    pub fn put_with_ttl(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<(), ClientError> {
        self.put_expiring(key, value, Expiry::After(ttl_millis(ttl)))
    }

    /// Writes a key with a time to live or a fixed deadline.
    ///
    /// # Errors
    /// As [`Self::put_with_ttl`].
    #[doc(hidden)]
    pub fn put_expiring(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        expiry: Expiry,
    ) -> Result<(), ClientError> {
        let key = checked_key(key)?;
        let value = checked_value(value)?;
        let expiry = checked_expiry(expiry)?;
        self.change(|buffer| buffer.put_expiring(key, value, expiry))
    }

    /// Appends `value` to the log whose keys start with `log`, such as a packed tuple. The entry's key is `log` followed
    /// by its number as a tuple's integer. Entries are numbered 1, 2, 3 in commit order, and appends never conflict.
    /// The transaction does not see its own. With a `ttl`, the entry expires.
    ///
    /// # Errors
    /// As [`Self::put_with_ttl`]; [`ClientError::Invalid`] in a pessimistic transaction.
    pub fn append(
        &self,
        log: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl: Option<Duration>,
    ) -> Result<LogEntry, ClientError> {
        if self.options.mode == Mode::Pessimistic {
            let why = "a pessimistic transaction cannot append; use an optimistic one".to_owned();
            return Err(ClientError::Invalid { what: "append", why });
        }
        let log = checked_key(log)?;
        let ttl_ms = ttl.map(ttl_millis).map(checked_ttl_ms).transpose()?;
        let change = Change::of(change::Kind::Append(checked_value(value)?), ttl_ms);
        let entry = LogEntry::default();
        let mut state = self.state.lock();
        if state.finished {
            return Err(ClientError::Finished);
        }
        let count = state.appends.len() + 1;
        crate::validate::check_at_most("transaction", count, APPENDS_MAX, "appends")?;
        state.appends.push(Append { log, change, entry: entry.clone() });
        Ok(entry)
    }

    /// Rolls the transaction back, and returns what waits for a change of the keys that it has read.
    pub(crate) fn begin_wait(&self, futile_runs: u32) -> Result<Waiting, ClientError> {
        let State { buffer, mut reads, .. } = self.finish()?;
        drop(self.locks.as_ref().map(|locks| locks.release()));
        // A pessimistic transaction reads these under their locks.
        let is_pessimistic = self.options.mode == Mode::Pessimistic;
        buffer
            .locked_keys()
            .filter(|_| is_pessimistic)
            .for_each(|key| reads.add(point(key.clone())));
        Waiting::new(reads.into_unguarded(|_| false), self.snapshot.ts(), futile_runs)
    }

    /// Writes the empty key, which [`Self::put`] rejects. TiKV's clients can write it, so a restore must be able to.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub fn put_empty_key(&self, value: impl Into<Bytes>) -> Result<(), ClientError> {
        let value = checked_value(value)?;
        self.change(|buffer| buffer.put(Bytes::new(), value))
    }

    /// Writes a key that must be absent. If it exists, the commit fails with [`ClientError::AlreadyExists`].
    ///
    /// # Errors
    /// As [`Self::put`]; [`ClientError::AlreadyExists`] immediately if this transaction has written the key.
    pub fn insert(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<(), ClientError> {
        let (key, value) = (checked_key(key)?, checked_value(value)?);
        let inserted = self.change(|buffer| buffer.insert(key.clone(), value))?;
        if inserted { Ok(()) } else { Err(ClientError::AlreadyExists { key }) }
    }

    /// Deletes a key. Deleting an absent key succeeds.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub fn delete(&self, key: impl Into<Bytes>) -> Result<(), ClientError> {
        let key = checked_key(key)?;
        self.change(|buffer| buffer.delete(key))
    }

    /// Deletes the keys that a scan of `span` finds, and returns their number. After an error it has deleted none.
    pub(crate) async fn delete_span(&self, span: KeyRange) -> Result<usize, ClientError> {
        let (mut count, mut bytes) = self.change(|buffer| (buffer.len(), buffer.size_bytes()))?;
        let (mut scan, mut keys) = (self.scan_pages(span).keys_only(), Vec::new());
        while let Some(page) = scan.next().await? {
            let state = self.state.lock();
            for (key, _) in page {
                let replaced = state.buffer.size_of(&key);
                count += usize::from(replaced.is_none());
                bytes = (bytes + key.len()).saturating_sub(replaced.unwrap_or(0));
                keys.push(key);
            }
            if let Some(excess) = excess(count, bytes) {
                let why =
                    format!("the transaction would write {excess}; delete the range in parts");
                return Err(ClientError::Invalid { what: "delete range", why });
            }
        }
        let deleted = keys.len();
        self.change(|buffer| keys.into_iter().for_each(|key| buffer.delete(key)))?;
        Ok(deleted)
    }

    /// Makes the commit fail if another transaction writes `key` in the meantime, without writing the key. Use it to
    /// prevent write skew when a decision depends on a value that was read.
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

    /// Commits the transaction atomically. Returns the timestamp from which its writes are visible. A transaction
    /// without writes sends no request and returns its start timestamp.
    ///
    /// The commit takes one round trip if the keys are in one range (1PC) or are few (async commit). Otherwise it takes
    /// two more. So does a serializable transaction that writes in several ranges, if it has read other keys.
    ///
    /// If the keys span ranges, this returns before the last locks are released. That matters only if the program exits
    /// immediately: see [`crate::Client::wait_for_cleanup`].
    ///
    /// # Ordering
    /// A transaction that begins after this returns sees the writes and commits at a later timestamp. Concurrent
    /// transactions that wrote different keys may have commit timestamps in a different order than their commits
    /// returned: with 1PC and async commit, the stores choose the lowest timestamp that no earlier read rules out. So a
    /// third transaction, concurrent with both, may see only the later one. TiDB prevents this by fetching a timestamp
    /// before the prewrites. That would cost the round trip saved here, for an order that even strict serializability
    /// does not promise to overlapping transactions.
    ///
    /// # Cancellation
    /// Dropping the future, as a timeout does, does not stop a commit that has started to write. It continues in the
    /// background within its own time limits, so its outcome is unknown, as after [`ClientError::Unknown`]. To bound
    /// the time and still learn the outcome, set [`TransactionOptions::commit_timeout`].
    ///
    /// # Errors
    /// [`ClientError::Unknown`] if the outcome could not be determined. After any other error, such as
    /// [`ClientError::Conflict`], [`ClientError::AlreadyExists`], [`ClientError::Locked`] or [`ClientError::Aborted`],
    /// none of the writes has taken effect or ever will.
    pub async fn commit(&self) -> Result<Timestamp, ClientError> {
        let limits = Limits::of_commit(&self.options, &self.core);
        let history = self.check_history(limits).await;
        // The caller may have ignored the error from the write that exceeded the limit.
        let size = checked_size(&self.state.lock().buffer);
        if let Err(error) = size.and(history) {
            self.rollback();
            return Err(error);
        }
        let State { buffer, appends, reads, kept, .. } = self.finish()?;
        if !appends.is_empty() {
            return Box::pin(self.commit_with_appends(buffer, appends, reads, limits)).await;
        }
        let mutations = Arc::new(buffer.into_mutations());
        let outcome = self.commit_all(mutations.clone(), reads, kept, limits).await;
        if outcome.is_err() {
            let keys = mutations.iter().map(|mutation| mutation.key.clone());
            self.state.lock().lost = keys.collect();
        }
        outcome
    }

    async fn commit_with_appends(
        &self,
        buffer: Buffer,
        appends: Vec<Append>,
        reads: ReadSet,
        limits: Limits,
    ) -> Result<Timestamp, ClientError> {
        // The steps run under another start timestamp, and would wait for the locks that were taken up front.
        drop(self.locks.as_ref().map(|locks| locks.release()));
        let read = match self.options.isolation {
            Isolation::Serializable => reads.into_unguarded(|_| false),
            Isolation::Snapshot => Vec::new(),
        };
        let mutations = buffer.into_mutations();
        self.note_run(read.iter().cloned(), &mutations);
        let work = Work { mutations, appends, read, read_ts: self.snapshot.ts() };
        appends::commit(&self.core, self.start_ts, limits, work).await
    }

    /// In a repeated attempt, notes what that would reserve after another conflict.
    fn note_run(&self, read: impl Iterator<Item = KeyRange>, mutations: &[Mutation]) {
        if self.core.first_run_ts != Timestamp::ZERO {
            let spans = read.chain(mutations.iter().map(|it| point(it.key.clone()))).collect();
            let ended = self.core.runtime.now();
            let run = LostRun { spans, read_ts: self.snapshot.ts(), ended, is_read_only: false };
            self.state.lock().run = Some(run);
        }
    }

    /// Fails if the transaction is old enough to span a rollback of all disks, and does.
    async fn check_history(&self, limits: Limits) -> Result<(), ClientError> {
        let age = self.core.runtime.now().saturating_sub(self.begun);
        if age < history::CHECKED_AGE || self.state.lock().is_read_only() {
            return Ok(());
        }
        Box::pin(history::check(&self.core, limits, self.start_ts)).await
    }

    async fn commit_all(
        &self,
        mutations: Arc<Vec<Mutation>>,
        reads: ReadSet,
        kept: Option<ServiceSafePoint>,
        limits: Limits,
    ) -> Result<Timestamp, ClientError> {
        let start_ts = self.start_ts;
        let mut reads = self.to_refresh(reads, &mutations);
        self.add_expiring(&mut reads, &mutations);
        self.note_run(
            reads.iter().map(|it| KeyRange::new(it.start.clone(), it.end.clone())),
            &mutations,
        );
        self.progress.begin(mutations.len());
        let held = match &self.locks {
            Some(locks) if !mutations.is_empty() => {
                Some(Box::pin(locks.acquire_remaining(&mutations, limits, &self.progress)).await?)
            }
            _ => None,
        };
        let (core, begun, progress) = (self.core.clone(), self.begun, self.progress.clone());
        let committer =
            Committer::new(core, start_ts, begun, mutations, reads, held, limits, progress);
        match committer {
            Some(committer) => {
                let work = async move {
                    // Hold the safe point during the commit: stores reject prewrites below the GC safe point.
                    let _kept = kept;
                    committer.run().await
                };
                DetachedCommit::new(self.core.clone(), Box::pin(work)).await
            }
            None => Ok(start_ts),
        }
    }

    /// Takes the sorted keys that a failed commit tried to write. Empty on a second call.
    pub(crate) fn take_failed_keys(&self) -> Vec<Bytes> {
        std::mem::take(&mut self.state.lock().lost)
    }

    /// Takes what a failed commit has read and written, unless this is the first attempt.
    pub(crate) fn take_lost_run(&self) -> Option<LostRun> {
        self.state.lock().run.take()
    }

    /// Returns the reads of a serializable transaction that its own locks do not protect.
    ///
    /// Keys that it writes or locks need no refresh: the prewrite fails if another transaction has committed the key
    /// since this one began, and none can do so until this one commits. Those reads are valid at any commit timestamp,
    /// so a transaction that read nothing else may use 1PC or async commit.
    fn to_refresh(&self, mut reads: ReadSet, mutations: &[Mutation]) -> Vec<ReadSpan> {
        if self.options.isolation == Isolation::Snapshot || self.core.options.without_refresh {
            return Vec::new();
        }
        let mut locked = HashSet::with_capacity(mutations.len());
        for mutation in mutations {
            // An existence check is a read, and leaves no lock unless the key had a pessimistic lock.
            match self.locks.is_some() || mutation.op() != Op::CheckNotExists {
                true => drop(locked.insert(&mutation.key[..])),
                false => reads.add(point(mutation.key.clone())),
            }
        }
        // A key that was read and later locked at a newer `for_update_ts` may have changed in between.
        let newer_commit_ts =
            |key: &[u8]| self.locks.as_ref().and_then(|locks| locks.newer_commit_ts(key));
        let spans =
            reads.into_unguarded(|key| locked.contains(key) && newer_commit_ts(key).is_none());
        let from = self.snapshot.ts().get();
        let read = |KeyRange { start, end }| ReadSpan { start, end, from };
        spans.into_iter().map(read).collect()
    }

    /// Adds the keys of `mutations` whose values were read and expire. No lock keeps a value from expiring before the
    /// commit, but a refresh notices that.
    fn add_expiring(&self, reads: &mut Vec<ReadSpan>, mutations: &[Mutation]) {
        let seen = self.snapshot.expiring.as_ref().map(|it| std::mem::take(&mut *it.lock()));
        let seen: SpanSet =
            seen.unwrap_or_default().into_unguarded(|_| false).into_iter().collect();
        let locks = self.locks.as_ref();
        let known = reads.len();
        for key in
            mutations.iter().map(|it| &it.key).filter(|_| !mutant!("expiring-key-unrefreshed"))
        {
            if seen.contains(key) || locks.is_some_and(|locks| locks.expires(key)) {
                let from =
                    locks.and_then(|it| it.newer_commit_ts(key)).unwrap_or(self.snapshot.ts());
                reads.push(ReadSpan { start: key.clone(), end: successor(key), from: from.get() });
            }
        }
        if reads.len() > known {
            reads.sort_by(|one, other| one.start.cmp(&other.start));
        }
    }

    /// Discards all writes and releases any locks in the background. Dropping the transaction does the same.
    pub fn rollback(&self) {
        // A finished transaction has no writes left, and its commit releases its locks.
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
    match excess(buffer.len(), buffer.size_bytes()) {
        Some(why) => Err(ClientError::Invalid { what: "transaction", why }),
        None => Ok(()),
    }
}

/// Names the limit that a transaction of this size exceeds.
fn excess(keys: usize, bytes: usize) -> Option<String> {
    if keys > TRANSACTION_KEYS_MAX {
        return Some(format!("over {TRANSACTION_KEYS_MAX} keys"));
    }
    (bytes > TRANSACTION_BYTES_MAX).then(|| format!("over {TRANSACTION_BYTES_MAX} bytes"))
}

/// Returns the part of `span` that a scan has observed, if it requested `limit` rows and got `rows`.
fn seen(span: &KeyRange, rows: &[KvPair], limit: u32, reverse: bool) -> Option<KeyRange> {
    if rows.len() < limit as usize {
        return Some(span.clone());
    }
    // The scan observed nothing past its last row, and nothing at all with a limit of zero.
    let (last, _) = rows.last()?;
    Some(match reverse {
        false => KeyRange { start: span.start.clone(), end: successor(last) },
        true => KeyRange { start: last.clone(), end: span.end.clone() },
    })
}
