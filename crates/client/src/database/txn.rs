//! [`Txn`]: a transaction that reads and writes.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use cribwork_types::Timestamp;
use parking_lot::Mutex;

use super::range::IntoKeyRange;
use super::retry_cause::RetryCause;
use super::scan::{Scan, Source};
use crate::txn::wait::Waiting;
use crate::validate::{all_copied, copied};
use crate::{ClientError, KvPair, LogEntry, Transaction};

/// A transaction, from [`Database::run`](crate::Database::run) or [`Database::begin`](crate::Database::begin). It reads
/// one snapshot and its own writes, which the client buffers until the commit.
///
/// Clones are handles of the same transaction. Dropping the last one discards the writes and releases any locks.
#[derive(Clone)]
pub struct Txn {
    inner: Transaction,
    cause: RetryCause,
    /// Set if the retry loop commits it.
    run: Option<Arc<Run>>,
}

/// What the attempts of one call of `run` share until it waits.
#[derive(Default)]
pub(super) struct Run {
    pub(super) futile_runs: u32,
    /// Set by [`Txn::wait`].
    pub(super) waiting: Mutex<Option<Waiting>>,
}

impl From<Transaction> for Txn {
    fn from(inner: Transaction) -> Self {
        Self { inner, cause: RetryCause::default(), run: None }
    }
}

impl Txn {
    pub(super) fn of_run(inner: Transaction, cause: RetryCause, run: Arc<Run>) -> Self {
        Self { inner, cause, run: Some(run) }
    }

    /// Returns the start timestamp, which identifies the transaction in errors and feeds.
    pub fn start_ts(&self) -> Timestamp {
        self.inner.start_ts()
    }

    /// Returns the value of a key; `None` if it is absent.
    ///
    /// # Errors
    /// As [`Transaction::get`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, ClientError> {
        self.cause.note(self.inner.get(copied(key)).await)
    }

    /// Returns the given keys that exist, with their values, in key order.
    ///
    /// # Errors
    /// As [`Transaction::batch_get`].
    pub async fn batch_get(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<KvPair>, ClientError> {
        self.cause.note(self.inner.batch_get(all_copied(keys)).await)
    }

    /// Reads and [locks](Self::lock) a key. A [pessimistic](crate::Database::pessimistic) transaction waits for the lock,
    /// and reads the latest value.
    ///
    /// # Errors
    /// As [`Transaction::get_for_update`].
    pub async fn get_for_update(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<Bytes>, ClientError> {
        self.cause.note(self.inner.get_for_update(copied(key)).await)
    }

    /// As [`Self::get_for_update`], for several keys. They are locked in key order, so such calls do not deadlock.
    ///
    /// # Errors
    /// As [`Transaction::batch_get_for_update`].
    pub async fn batch_get_for_update(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<KvPair>, ClientError> {
        self.cause.note(self.inner.batch_get_for_update(all_copied(keys)).await)
    }

    /// Scans `range`. Each page includes the transaction's writes up to the moment when it is fetched.
    pub fn scan(&self, range: impl IntoKeyRange) -> Scan {
        let source = Source::Transaction(Box::new(self.inner.clone()), self.cause.clone());
        Scan::new(source, range.into_key_range())
    }

    /// Writes a key.
    ///
    /// # Errors
    /// As [`Transaction::put`].
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), ClientError> {
        self.inner.put(copied(key), copied(value))
    }

    /// Writes a key that expires `ttl` after the commit, as if it were deleted then.
    ///
    /// # Errors
    /// As [`Transaction::put_with_ttl`].
    pub fn put_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<(), ClientError> {
        self.inner.put_with_ttl(copied(key), copied(value), ttl)
    }

    /// Returns when the value that `key` had before this transaction expires; `None` if it is absent, or does not.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn deadline(&self, key: impl AsRef<[u8]>) -> Result<Option<SystemTime>, ClientError> {
        self.cause.note(self.inner.deadline(copied(key)).await)
    }

    /// Appends `value` to the log whose keys start with `log`, such as a packed tuple. The result has the entry's number
    /// once the transaction has committed.
    ///
    /// # Errors
    /// As [`Transaction::append`].
    pub fn append(
        &self,
        log: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<LogEntry, ClientError> {
        self.inner.append(copied(log), copied(value), None)
    }

    /// As [`Self::append`], for an entry that expires `ttl` after the commit.
    ///
    /// # Errors
    /// As [`Transaction::append`].
    pub fn append_with_ttl(
        &self,
        log: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<LogEntry, ClientError> {
        self.inner.append(copied(log), copied(value), Some(ttl))
    }

    /// Discards this run, and makes [`Database::run`](crate::Database::run) start the next one once something that it has
    /// read has changed or expired. It never succeeds: pass its error on with `?`.
    ///
    /// ```no_run
    /// # async fn example(db: cribwork_client::Database) -> Result<(), cribwork_client::ClientError> {
    /// let config = db.run(async |txn| txn.get("config").await?.map_or_else(|| txn.wait(), Ok)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `run` returns [`ClientError::Invalid`] if the transaction has read nothing. So does this call outside `run`.
    pub fn wait<T>(&self) -> Result<T, ClientError> {
        let Some(run) = &self.run else {
            let why = "only a transaction of `Database::run` can wait".to_owned();
            return Err(ClientError::Invalid { what: "wait", why });
        };
        *run.waiting.lock() = Some(self.inner.begin_wait(run.futile_runs)?);
        Err(ClientError::Finished)
    }

    /// Writes a key that must be absent. If it exists, the commit fails with [`ClientError::AlreadyExists`].
    ///
    /// # Errors
    /// As [`Transaction::insert`].
    pub fn insert(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<(), ClientError> {
        self.inner.insert(copied(key), copied(value))
    }

    /// Deletes a key. Deleting an absent key succeeds.
    ///
    /// # Errors
    /// As [`Transaction::delete`].
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<(), ClientError> {
        self.inner.delete(copied(key))
    }

    /// Deletes every key in `range` that this transaction sees, and returns their number. It scans the keys, and each
    /// one counts as a write.
    ///
    /// A key that another transaction adds meanwhile is kept under snapshot isolation. It is a conflict for a
    /// [serializable](crate::Database::serializable) transaction.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] if the transaction would exceed 1,048,576 keys or 256 MiB; otherwise as [`Self::get`].
    /// After an error, this call has deleted nothing.
    pub async fn delete_range(&self, range: impl IntoKeyRange) -> Result<usize, ClientError> {
        self.cause.note(self.inner.delete_span(range.into_key_range()).await)
    }

    /// Makes the commit fail if another transaction writes `key` in the meantime, without writing the key.
    ///
    /// # Errors
    /// As [`Transaction::lock`].
    pub fn lock(&self, key: impl AsRef<[u8]>) -> Result<(), ClientError> {
        self.inner.lock(copied(key))
    }

    /// Commits a transaction from [`Database::begin`](crate::Database::begin), and returns the timestamp from which its
    /// writes are visible.
    ///
    /// # Errors
    /// As [`Transaction::commit`]; [`ClientError::Invalid`] inside [`Database::run`](crate::Database::run).
    pub async fn commit(self) -> Result<Timestamp, ClientError> {
        if self.run.is_some() {
            let why = "`Database::run` commits when its closure returns `Ok`".to_owned();
            return Err(ClientError::Invalid { what: "commit", why });
        }
        self.inner.commit().await
    }

    /// Discards all writes and releases any locks. Inside [`Database::run`](crate::Database::run), return an error instead.
    pub fn rollback(self) {
        self.inner.rollback();
    }
}
