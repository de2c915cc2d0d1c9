//! The retry loop for transactions: [`Client::transact`].
//!
//! The first attempt of an optimistic transaction takes no locks up front, because conflicts are rare. On hot keys,
//! however, optimistic retries can starve. So after one conflict, the next attempt locks the keys before it reads
//! anything. Servers grant locks to the oldest transaction first, so it cannot lose these keys again. Waiting for a
//! second conflict would save little: the locks cost one or two round trips, while a conflict costs a whole attempt.
//!
//! A serializable transaction can also lose on any key that it has only read. If it keeps doing so, it reserves its reads
//! (`txn::reservation`).

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::{Runtime, SpanSet, Timestamp};
use futures_util::future::{Either, select};

use crate::routing::backoff::Backoff;
use crate::routing::core::Core;
use crate::txn::reservation::LostRun;
use crate::txn::{Mode, Transaction, TransactionOptions};
use crate::{Client, ClientError};

/// Longest backoff before an attempt that queues for its locks. It only prevents a busy loop on errors that return
/// quickly.
const QUEUED_BACKOFF_MAX: Duration = Duration::from_millis(50);

/// Options of [`Client::transact`].
#[derive(Clone, Copy, Debug)]
pub struct TransactOptions {
    /// Most attempts. At least one is made.
    pub attempts_max: u32,
    /// No attempt starts later than this after the first.
    pub timeout: Duration,
    /// Timeout of the body in one attempt; unlimited if `None`. When it passes, the body's future is dropped and its
    /// locks are released.
    pub body_timeout: Option<Duration>,
    /// If true, the attempt after a conflict first locks the keys that the failed attempt tried to write. It queues for
    /// these locks, and so cannot lose the same keys again, however contended they are.
    ///
    /// That attempt reads at a timestamp taken after its last lock. An [optimistic](Mode::Optimistic) transaction
    /// therefore still sees one consistent snapshot, only a later one than its start. Its first attempt does not wait
    /// for locks during the commit, regardless of [`TransactionOptions::lock_wait`], because the lock holder is about
    /// to win.
    ///
    /// Turn this off if each attempt writes different keys: the locks would only block other transactions.
    pub locks_after_conflict: bool,
    /// The options of each attempt's transaction.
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

/// The result of a successful [`Client::transact`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transacted<T> {
    /// What the body returned in the attempt that committed.
    pub value: T,
    /// The timestamp from which the writes are visible.
    pub commit_ts: Timestamp,
    /// The number of failed attempts, none of which had any effect.
    pub retries: u32,
}

/// The error of one attempt.
pub(crate) trait AttemptError: From<ClientError> {
    /// The client's error behind it, which decides whether another attempt follows.
    fn cause(&self) -> Option<&ClientError>;
}

impl AttemptError for ClientError {
    fn cause(&self) -> Option<&ClientError> {
        Some(self)
    }
}

/// The priority of a transaction over its attempts. Dropping it ends the transaction's reservations.
struct Turn {
    /// After a conflict, its requests name the first attempt.
    client: Client,
    reserved: Option<SpanSet>,
}

impl Turn {
    /// Notes a failed attempt. Returns what to reserve, if that attempt has lost on a key that no lock would guard.
    fn on_failure(&mut self, transaction: &Transaction, error: &ClientError) -> Option<LostRun> {
        let core = self.client.core();
        if core.first_run_ts == Timestamp::ZERO {
            self.client = Client::of(core.for_rerun(transaction.start_ts()));
        }
        let is_read = matches!(error, ClientError::Conflict(conflict) if conflict.read_only);
        transaction.take_lost_run().filter(|_| is_read)
    }

    /// Reserves the keys of `run`. Returns true if the next attempt should then begin at once.
    async fn reserve(&mut self, run: LostRun) -> bool {
        let is_reserved = self.client.core().reserve(&run).await;
        if is_reserved {
            let earlier = self.reserved.take().unwrap_or_default();
            self.reserved =
                Some(earlier.spans().iter().chain(run.spans.spans()).cloned().collect());
        }
        is_reserved
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some(spans) = self.reserved.take() {
            self.client.core().release(spans);
        }
    }
}

impl Client {
    /// Runs `body` in a new transaction and commits it. Retries from the start after a transient failure: a conflict, a
    /// lock, or a rollback by another client. After a conflict, the next attempt [locks its keys
    /// first](TransactOptions::locks_after_conflict). `body` must have no side effects outside its transaction.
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
    /// The error of the last attempt; [`ClientError::Timeout`] if the body timed out. That also names the last conflict
    /// of an earlier attempt. [`ClientError::Unknown`] is never retried, because a retry could apply the writes twice.
    pub async fn transact<T, F, Fut>(
        &self,
        options: TransactOptions,
        body: F,
    ) -> Result<Transacted<T>, ClientError>
    where
        F: FnMut(Transaction) -> Fut,
        Fut: Future<Output = Result<T, ClientError>>,
    {
        self.retry(options, body).await
    }

    /// The loop of [`Self::transact`], for any type of error.
    pub(crate) async fn retry<T, E: AttemptError, Fut: Future<Output = Result<T, E>>>(
        &self,
        options: TransactOptions,
        mut body: impl FnMut(Transaction) -> Fut,
    ) -> Result<Transacted<T>, E> {
        let core = self.core();
        let runtime = &*core.runtime;
        let deadline = runtime.now().saturating_add(options.timeout);
        let deadline = core.own_deadline.map_or(deadline, |own| own.min(deadline));
        let mut backoff = Backoff::default();
        let mut retries = 0;
        let mut lost = Vec::new();
        let mut turn = Turn { client: self.clone(), reserved: None };
        let mut obstacle: Option<Box<ClientError>> = None;
        loop {
            let is_last = retries + 1 >= options.attempts_max || runtime.now() >= deadline;
            let mut lost_run = None;
            // The error ends with this block, so that it need not be `Send`.
            let pause = {
                let error = match turn.client.begin_attempt(&options, is_last, &lost).await {
                    Ok(transaction) => {
                        let run = body(transaction.clone());
                        let earlier = obstacle.as_deref();
                        let error =
                            match run_attempt(core, &transaction, &options, earlier, run).await {
                                Ok((value, commit_ts)) => {
                                    return Ok(Transacted { value, commit_ts, retries });
                                }
                                Err(error) => error,
                            };
                        // Release the locks before the backoff, so that they do not block other transactions.
                        transaction.rollback();
                        if let Some(cause) = error.cause().filter(|_| options.locks_after_conflict)
                        {
                            record_failed_keys(&mut lost, &transaction, cause);
                            lost_run = turn.on_failure(&transaction, cause);
                        }
                        error
                    }
                    Err(error) => E::from(error.after(obstacle.as_deref())),
                };
                let TransactionOptions { mode, lock_wait, .. } = options.transaction;
                // An attempt that does not wait for locks does not queue, so it needs the full backoff.
                let locks = !lost.is_empty() || mode == Mode::Pessimistic;
                let pause = match locks && lock_wait != Some(Duration::ZERO) {
                    true => backoff.next_within(runtime, QUEUED_BACKOFF_MAX),
                    false => backoff.next(runtime),
                };
                retries += 1;
                if !error.cause().is_some_and(ClientError::is_transaction_retryable)
                    || retries >= options.attempts_max
                    || runtime.now() + pause >= deadline
                {
                    return Err(error);
                }
                if let Some(cause) = error.cause().filter(|it| it.is_obstacle()) {
                    obstacle = Some(Box::new(cause.clone()));
                }
                pause
            };
            if let Some(run) = lost_run
                && Box::pin(turn.reserve(run)).await
            {
                continue;
            }
            runtime.sleep(pause).await;
        }
    }

    /// Begins the transaction of one attempt, and locks `lost`, the keys of an earlier attempt that hit a conflict.
    async fn begin_attempt(
        &self,
        options: &TransactOptions,
        is_last: bool,
        lost: &[Bytes],
    ) -> Result<Transaction, ClientError> {
        let mut txn_options = options.transaction;
        if !lost.is_empty() {
            return Box::pin(self.begin_with(txn_options).await?.lock_up_front(lost)).await;
        }
        if options.locks_after_conflict && !is_last && txn_options.mode == Mode::Optimistic {
            // The holder of a lock on a key that this attempt read will commit after that read, so this attempt has
            // already lost. Fail fast, and let the next attempt queue for the key.
            txn_options.lock_wait = Some(Duration::ZERO);
        }
        self.begin_with(txn_options).await
    }
}

/// Runs the body and commits. `obstacle` is what an earlier attempt has met.
async fn run_attempt<T, E: From<ClientError>>(
    core: &Core,
    transaction: &Transaction,
    options: &TransactOptions,
    obstacle: Option<&ClientError>,
    body: impl Future<Output = Result<T, E>>,
) -> Result<(T, Timestamp), E> {
    let runtime = &*core.runtime;
    let left = core.own_deadline.map(|deadline| deadline.saturating_sub(runtime.now()));
    let value = match left.into_iter().chain(options.body_timeout).min() {
        Some(limit) => Box::pin(run_within(runtime, limit, obstacle, body)).await?,
        None => body.await?,
    };
    Ok((value, transaction.commit().await.map_err(|error| error.after(obstacle))?))
}

/// Records the keys that the next attempt must lock.
fn record_failed_keys(lost: &mut Vec<Bytes>, transaction: &Transaction, error: &ClientError) {
    let written = transaction.take_failed_keys();
    if written.is_empty() {
        // The body failed before the commit. Keep the keys from the earlier attempt.
        return;
    }
    *lost = written;
    // A conflict on a key that was only read is not in the write set.
    if let ClientError::Conflict(conflict) = error
        && let Err(place) = lost.binary_search(&conflict.key)
    {
        lost.insert(place, conflict.key.clone());
    }
}

/// Runs a body with a timeout.
async fn run_within<T, E: From<ClientError>>(
    runtime: &dyn Runtime,
    limit: Duration,
    obstacle: Option<&ClientError>,
    body: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let timeout = runtime.sleep(limit);
    let body = pin!(body);
    // A call in the body times out at the same instant, but its error would not name the obstacle.
    match select(timeout, body).await {
        Either::Right((outcome, _)) => outcome,
        Either::Left(_) => {
            let why = "its body was still running".to_owned();
            Err(ClientError::Timeout { what: "transaction", why }.after(obstacle).into())
        }
    }
}
