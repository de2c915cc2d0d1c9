//! [`BulkWriter`], its rows and its errors.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::expiry;
use cribwork_types::tuple_text::Quoted;
use futures_util::{StreamExt, stream};

use super::raw::{self, Change};
use super::{Retry, parts};
use crate::channel::is_connection_code;
use crate::raw::seconds;
use crate::routing::send::PARALLEL_MAX;
use crate::{Client, ClientError, Isolation, TransactOptions, Transaction, TransactionOptions};

/// When a key expires. Only [`Self::Deadline`] applies to a transactional key, and only the others to a raw one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expiry {
    /// It does not.
    #[default]
    Never,
    /// This long after it is written; zero means never.
    After(Duration),
    /// At this time on the clock of [`Client::now`]. A key that is due by the time of its write is deleted.
    At(Duration),
    /// At this Unix time in milliseconds, by the cluster's timestamps. A value that is due is written, but never seen.
    Deadline(u64),
}

/// A put or a deletion. The key may be empty.
#[derive(Clone, Debug, Default)]
pub struct BulkRow {
    /// The key.
    pub key: Bytes,
    /// `None` deletes the key.
    pub value: Option<Bytes>,
    /// The column family of a raw key; empty for the default.
    pub family: &'static str,
    /// When the value expires.
    pub expiry: Expiry,
}

/// Why a batch was not written completely.
#[derive(Debug, PartialEq, Eq)]
pub enum BulkError {
    /// The store refuses one row. The rows before it are written.
    Refused {
        /// The index of the row.
        row: usize,
        /// Later rows may be written too, because each range takes or refuses its own part.
        may_have_later_rows: bool,
        /// Names the key and the cause.
        error: ClientError,
    },
    /// The [guard](BulkWriter::guarded) has another value.
    Superseded,
    /// Any of the rows may be written. Only after [`ClientError::Unknown`] may a raw write still arrive.
    Failed(ClientError),
}

impl From<BulkError> for ClientError {
    fn from(error: BulkError) -> Self {
        match error {
            BulkError::Refused { error, .. } | BulkError::Failed(error) => error,
            BulkError::Superseded => ClientError::server("another writer has taken over".into()),
        }
    }
}

/// Writes batches of rows through failovers. Once a batch is written, none of its attempts can overwrite a later write.
///
/// A late transaction conflicts with the one that repeats it. A late raw write is fenced before it is repeated.
#[derive(Clone)]
pub struct BulkWriter {
    client: Client,
    is_raw: bool,
    guard: Option<(Bytes, Bytes)>,
    timeout: Option<Duration>,
}

impl BulkWriter {
    /// A writer of raw keys, or else of transactional ones. Its requests have a low priority.
    pub fn new(client: &Client, is_raw: bool) -> Self {
        Self { client: client.with_low_priority(), is_raw, guard: None, timeout: None }
    }

    /// Writes only while a transactional key has a value. Each attempt reads the key, and a transaction commits only if
    /// it is unchanged.
    pub fn guarded(self, key_and_value: Option<(Bytes, Bytes)>) -> Self {
        Self { guard: key_and_value, ..self }
    }

    /// Limits the time for all attempts at one batch.
    pub fn within(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Writes one batch. Of several rows for a key, the last one wins.
    ///
    /// A store refuses a request as a whole. The writer then halves the batch until it has found the row, or until the
    /// store accepts the parts.
    ///
    /// # Errors
    /// [`BulkError`].
    pub async fn write(&self, rows: &[BulkRow]) -> Result<(), BulkError> {
        let is_divided = !self.is_raw && parts::should_divide(rows);
        if is_divided {
            match self.commit_in_parts(rows).await {
                Ok(true) => return Ok(()),
                Ok(false) => return Err(BulkError::Superseded),
                Err(error) if !is_refusal(&error) => return Err(BulkError::Failed(error)),
                Err(_) => {}
            }
        }
        let (mut done, mut rows_max) = (0, rows.len());
        while done < rows.len() {
            let part = &rows[done..rows.len().min(done + rows_max)];
            let client = self.client.within(self.timeout);
            match retry(&client).run(|| self.attempt(&client, part)).await {
                Ok(true) => done += part.len(),
                Ok(false) => return Err(BulkError::Superseded),
                Err(error) if !is_refusal(&error) => return Err(BulkError::Failed(error)),
                Err(_) if part.len() > 1 => rows_max = part.len().div_ceil(2),
                Err(error) => {
                    let error = naming(&part[0].key, error);
                    let may_have_later_rows = self.is_raw || is_divided;
                    return Err(BulkError::Refused { row: done, may_have_later_rows, error });
                }
            }
        }
        Ok(())
    }

    /// Commits each part by itself. It waits for all of them, so that none can overwrite a later write. Returns false if
    /// the guard has another value.
    async fn commit_in_parts(&self, rows: &[BulkRow]) -> Result<bool, ClientError> {
        let client = &self.client.within(self.timeout);
        let parts = retry(client).run(|| parts::divide(client.core(), rows)).await?;
        let has_failed = &AtomicBool::new(false);
        let commit = |index: usize| {
            let part = &parts[index];
            async move {
                if has_failed.load(Ordering::Relaxed) {
                    return Ok(true);
                }
                let outcome = retry(client).run(|| self.commit(client, part)).await;
                has_failed.fetch_or(outcome != Ok(true), Ordering::Relaxed);
                outcome
            }
        };
        let commits = stream::iter(0..parts.len()).map(commit).buffer_unordered(PARALLEL_MAX);
        let outcomes = commits.collect::<Vec<_>>().await;
        // After a refusal the caller writes again, which an unknown outcome must prevent.
        let failures = outcomes.into_iter().filter(|outcome| *outcome != Ok(true));
        failures.min_by_key(|outcome| outcome.as_ref().is_err_and(is_refusal)).unwrap_or(Ok(true))
    }

    /// Returns false if the guard has another value.
    async fn attempt(&self, client: &Client, rows: &[BulkRow]) -> Result<bool, ClientError> {
        if !self.is_raw {
            return self.commit(client, &Vec::from_iter(rows)).await;
        }
        if self.guard.is_some() && !self.holds_guard(&client.begin().await?).await? {
            return Ok(false);
        }
        for ((family, _), changes) in raw_changes(rows, client.now()) {
            raw::write(&client.core().for_raw(), family, changes).await?;
        }
        Ok(true)
    }

    async fn holds_guard(&self, transaction: &Transaction) -> Result<bool, ClientError> {
        let Some((key, value)) = &self.guard else { return Ok(true) };
        Ok(transaction.get(key.clone()).await?.as_ref() == Some(value))
    }

    async fn commit(&self, client: &Client, rows: &[&BulkRow]) -> Result<bool, ClientError> {
        let is_guarded = self.guard.is_some();
        let isolation = if is_guarded { Isolation::Serializable } else { Isolation::Snapshot };
        let options = TransactOptions {
            timeout: client.core().options.timeout,
            // A lock on the guard would keep the next writer out, and the empty key cannot be locked.
            locks_after_conflict: !is_guarded && rows.iter().all(|row| !row.key.is_empty()),
            transaction: TransactionOptions { isolation, ..Default::default() },
            ..Default::default()
        };
        let body = |transaction: Transaction| async move {
            if !self.holds_guard(&transaction).await? {
                return Ok(false);
            }
            for BulkRow { key, value, expiry, .. } in rows {
                match (value.clone(), *expiry) {
                    (Some(value), Expiry::Deadline(ms)) => {
                        transaction.put_expiring(key.clone(), value, expiry::Expiry::At(ms))?;
                    }
                    (Some(value), _) if key.is_empty() => transaction.put_empty_key(value)?,
                    (Some(value), _) => transaction.put(key.clone(), value)?,
                    (None, _) => transaction.delete(key.clone())?,
                }
            }
            Ok(true)
        };
        Ok(client.transact(options, body).await?.value)
    }
}

/// The attempts at one batch, within the deadline of `client`.
fn retry(client: &Client) -> Retry<'_> {
    Retry::before(&*client.core().runtime, client.core().deadline())
}

/// The last row of each key, by column family and by whether it is a put.
fn raw_changes(rows: &[BulkRow], now: Duration) -> BTreeMap<(&'static str, bool), Vec<Change>> {
    let mut latest = BTreeMap::new();
    for row in rows {
        latest.insert((row.family, &row.key), row);
    }
    let mut changes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for row in latest.into_values() {
        let ttl = match row.expiry {
            Expiry::Never | Expiry::Deadline(_) => Some(Duration::ZERO),
            Expiry::After(ttl) => Some(ttl),
            Expiry::At(at) => (at > now).then(|| at - now),
        };
        let change = Change { key: row.key.clone(), put: row.value.clone().zip(ttl.map(seconds)) };
        changes.entry((row.family, change.put.is_some())).or_default().push(change);
    }
    changes
}

/// True if a row may be the cause. A store that does not accept the connection has seen none.
fn is_refusal(error: &ClientError) -> bool {
    match error {
        ClientError::Refused { server_code, retryable, .. } => {
            !retryable && !is_connection_code(server_code)
        }
        error => matches!(error, ClientError::Invalid { .. }),
    }
}

/// Adds the key to the text of a refusal.
fn naming(key: &[u8], mut error: ClientError) -> ClientError {
    if let ClientError::Invalid { why: text, .. } | ClientError::Refused { message: text, .. } =
        &mut error
    {
        *text = format!("cannot write the key {}: {text}", Quoted(key));
    }
    error
}
