//! Running a transaction again until it commits.
//!
//! The first run of an optimistic transaction locks nothing ahead: mostly nobody is in its way. Where many write the
//! same few keys, trying that again and again would leave it to chance who gets through, and when. So one lost run is
//! enough: the next one holds the keys before it reads anything. Servers hand locks on to the oldest first, and nobody
//! can take these keys from it any more. To wait for a second loss would save little: locks cost a round trip or two,
//! and another lost run costs all of it.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::{Runtime, Timestamp};
use futures::future::{Either, select};

use super::options::{Mode, TransactionOptions};
use super::transaction::Transaction;
use crate::backoff::Backoff;
use crate::{Client, ClientError};

/// Longest pause before a run that gets its keys in turn: all it does is to keep quick errors from a busy loop.
const PAUSE_IN_LINE_MAX: Duration = Duration::from_millis(50);

/// How long [`Client::transact`] tries, and how.
#[derive(Clone, Copy, Debug)]
pub struct TransactOptions {
    /// Most runs of the body; at least one happens.
    pub attempts_max: u32,
    /// No run begins later than this after the first.
    pub timeout: Duration,
    /// How long one run of the body may take, if not as long as it likes: after that it is dropped where it waits,
    /// and its locks are let go.
    pub body_timeout: Option<Duration>,
    /// Whether a run whose commit has lost to somebody else is followed by one that first locks what the lost one was
    /// to write. It waits for its turn there, and cannot lose the same keys again, however many others want them. All
    /// that it reads is as of when it had the last lock, so that an [optimistic](Mode::Optimistic) transaction sees one
    /// state of the data as ever, only a later one than its start. The first run of such a transaction does not wait
    /// for locks when it commits, whatever [`TransactionOptions::lock_wait`] says: who has them is about to win.
    ///
    /// To be turned off where each run writes other keys: the locks would be in the way of others, and of no use.
    pub locks_after_conflict: bool,
    /// How each run's transaction begins.
    pub transaction: TransactionOptions,
}

impl Default for TransactOptions {
    /// 64 attempts within 30 s, optimistic with snapshot isolation, with locks after a conflict.
    fn default() -> Self {
        Self {
            attempts_max: 64,
            timeout: Duration::from_secs(30),
            body_timeout: None,
            locks_after_conflict: true,
            transaction: TransactionOptions::default(),
        }
    }
}

/// A transaction that committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transacted<T> {
    /// What the body returned in the run that committed.
    pub value: T,
    /// From when on the writes are visible.
    pub commit_ts: Timestamp,
    /// Runs that failed before, all without effect.
    pub retries: u32,
}

impl Client {
    /// Runs `body` in a new transaction and commits it; again from the beginning while it fails for
    /// a reason that passes (a conflict, a lock, a rollback by somebody else). After a conflict the next run
    /// [begins with locks](TransactOptions::locks_after_conflict). `body` must have no effect but on its transaction:
    ///
    /// ```no_run
    /// # async fn example(client: cribwork_client::Client) -> Result<(), cribwork_client::ClientError> {
    /// let done = client
    ///     .transact(Default::default(), |transaction| async move {
    ///         let value = transaction.get("from").await?.unwrap_or_default();
    ///         transaction.delete("from")?;
    ///         transaction.put("to", value)
    ///     })
    ///     .await?;
    /// println!("visible from {}", done.commit_ts);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The error of the last run; [`ClientError::Timeout`] if its body was given up. [`ClientError::Unknown`] ends
    /// it at once: running again could write twice.
    pub async fn transact<T, F, Fut>(
        &self,
        options: TransactOptions,
        mut body: F,
    ) -> Result<Transacted<T>, ClientError>
    where
        F: FnMut(Transaction) -> Fut,
        Fut: Future<Output = Result<T, ClientError>>,
    {
        let runtime = &*self.core().runtime;
        let deadline = runtime.now().saturating_add(options.timeout);
        let mut backoff = Backoff::default();
        let (mut retries, mut lost) = (0, Vec::new());
        loop {
            let is_last = retries + 1 >= options.attempts_max || runtime.now() >= deadline;
            let error = match self.begin_run(&options, is_last, &lost).await {
                Ok(transaction) => {
                    let run = body(transaction.clone());
                    let outcome = carry_out(runtime, &transaction, options.body_timeout, run).await;
                    let error = match outcome {
                        Ok((value, commit_ts)) => {
                            return Ok(Transacted { value, commit_ts, retries });
                        }
                        Err(error) => error,
                    };
                    // Others must not wait for its locks while it waits for the next run.
                    transaction.rollback();
                    if options.locks_after_conflict {
                        note_lost(&mut lost, &transaction, &error);
                    }
                    error
                }
                Err(error) => error,
            };
            let TransactionOptions { mode, lock_wait, .. } = options.transaction;
            // Who does not wait for locks stands in no line.
            let locks = !lost.is_empty() || mode == Mode::Pessimistic;
            let pause = match locks && lock_wait != Some(Duration::ZERO) {
                true => backoff.next_within(runtime, PAUSE_IN_LINE_MAX),
                false => backoff.next(runtime),
            };
            retries += 1;
            if !error.is_transaction_retryable()
                || retries >= options.attempts_max
                || runtime.now() + pause >= deadline
            {
                return Err(error);
            }
            runtime.sleep(pause).await;
        }
    }

    /// Begins the transaction of one run. It holds `lost`, the keys that an earlier one has lost.
    async fn begin_run(
        &self,
        options: &TransactOptions,
        is_last: bool,
        lost: &[Bytes],
    ) -> Result<Transaction, ClientError> {
        let mut terms = options.transaction;
        if !lost.is_empty() {
            return Box::pin(self.begin_with(terms).await?.holding(lost)).await;
        }
        if options.locks_after_conflict && !is_last && terms.mode == Mode::Optimistic {
            // Who has locked a key that this run has read commits it later than that, so the run has lost already. In
            // line for that key stands the next one.
            terms.lock_wait = Some(Duration::ZERO);
        }
        self.begin_with(terms).await
    }
}

/// One run: the body, and the commit.
async fn carry_out<T>(
    runtime: &dyn Runtime,
    transaction: &Transaction,
    body_timeout: Option<Duration>,
    body: impl Future<Output = Result<T, ClientError>>,
) -> Result<(T, Timestamp), ClientError> {
    let value = match body_timeout {
        Some(limit) => Box::pin(run_within(runtime, limit, body)).await?,
        None => body.await?,
    };
    Ok((value, transaction.commit().await?))
}

/// Takes down which keys the next run is to hold.
fn note_lost(lost: &mut Vec<Bytes>, transaction: &Transaction, error: &ClientError) {
    let written = transaction.take_lost();
    if written.is_empty() {
        // Its body failed, and what is known from before still holds.
        return;
    }
    *lost = written;
    // One that the run had only read is not among them.
    if let ClientError::Conflict(conflict) = error
        && let Err(place) = lost.binary_search(&conflict.key)
    {
        lost.insert(place, conflict.key.clone());
    }
}

/// Runs a body for as long as `limit`.
async fn run_within<T>(
    runtime: &dyn Runtime,
    limit: Duration,
    body: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let time_up = runtime.sleep(limit);
    let body = pin!(body);
    match select(body, time_up).await {
        Either::Left((outcome, _)) => outcome,
        Either::Right(_) => {
            let why = "its body was still running".to_owned();
            Err(ClientError::Timeout { what: "transaction", why })
        }
    }
}
