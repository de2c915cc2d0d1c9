//! [`Database`], the entry point for applications.

use std::fmt;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cribwork_types::{BoxFuture, RuntimeExt, Timestamp};
use futures_util::TryFutureExt;
use futures_util::future::{Either, select};
use tokio::sync::watch;

use super::range::IntoKeyRange;
use super::raw_kv::RawKv;
use super::read_txn::ReadTxn;
use super::retry_cause::RetryCause;
use super::txn::{Run, Txn};
use super::watch::Watch;
use crate::error::WAIT;
use crate::feed::FeedOptions;
use crate::txn::wait::{Waited, Waiting};
use crate::{Applied, Client, ClientError, Isolation, Mode, OneShot, TransactOptions, Unmet};

/// A cluster's data. Cheap to clone: all handles share connections and routes, and each has its own options.
///
/// For TLS or other connection options, connect a [`Client`] and pass it to `Database::from`.
#[derive(Clone)]
#[must_use = "options apply only to the handle that is returned"]
pub struct Database {
    client: Client,
    options: TransactOptions,
    timeout: Option<Duration>,
    /// Every running call of `run` and `apply` holds a receiver.
    is_closed: watch::Sender<bool>,
    /// Every watch holds a receiver. `close` does not wait for those, because a watch ends only when it is polled.
    ends_watches: watch::Sender<bool>,
}

impl From<Client> for Database {
    fn from(client: Client) -> Self {
        Self {
            client,
            options: TransactOptions::default(),
            timeout: None,
            is_closed: watch::Sender::new(false),
            ends_watches: watch::Sender::new(false),
        }
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let endpoints = &self.client.core().options.endpoints;
        f.debug_struct("Database").field("endpoints", endpoints).finish_non_exhaustive()
    }
}

impl Database {
    /// Connects to a cluster. `endpoints` are the gRPC addresses (`host:port`) of one or more of its nodes.
    ///
    /// # Errors
    /// As [`Client::connect_to`].
    pub async fn connect(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Self, ClientError> {
        Ok(Client::connect_to(endpoints).await?.into())
    }

    /// Returns the underlying client, for feeds, cursors and administration. This handle's options do not apply to it.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns a handle on which each transaction, with all its retries, and each raw call or scan ends within
    /// `timeout` of its start. Other handles are not affected.
    ///
    /// Unlike dropping a future, this reports the outcome: a commit gets four fifths of the time left, and the rest is
    /// reserved for determining whether it took effect. Locks are released afterwards, in the background.
    /// [`ClientOptions::timeout`](crate::ClientOptions::timeout) still bounds each single read, and the commit.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        let options = TransactOptions { timeout, ..self.options };
        Self { options, timeout: Some(timeout), ..self.clone() }
    }

    /// Returns a handle whose transactions are [serializable](Isolation::Serializable). The default is snapshot
    /// isolation.
    pub fn serializable(&self) -> Self {
        self.with_options(|options| options.transaction.isolation = Isolation::Serializable)
    }

    /// Returns a handle whose transactions are [pessimistic](Mode::Pessimistic). The default is optimistic.
    pub fn pessimistic(&self) -> Self {
        self.with_options(|options| options.transaction.mode = Mode::Pessimistic)
    }

    /// Returns a handle with other options for its transactions: `db.with_options(|it| it.attempts_max = 3)`.
    pub fn with_options(&self, change: impl FnOnce(&mut TransactOptions)) -> Self {
        let mut changed = self.clone();
        change(&mut changed.options);
        changed
    }

    /// Runs `body` in a transaction, and commits if it returns `Ok`. After a conflict, a deadlock or a lock wait that
    /// timed out, `body` runs again in a new transaction, so it must have no other side effects.
    ///
    /// It also runs again after [`Txn::wait`]. Only [`Self::with_timeout`] and [`Self::close`] limit that wait.
    ///
    /// An `Err` rolls the transaction back. Its type is yours, and needs only `From<ClientError>`. It is retried only if
    /// a call on the transaction has [failed in one of those ways](ClientError::is_transaction_retryable), however
    /// `body` has wrapped that error.
    ///
    /// ```no_run
    /// # use cribwork_client::Database;
    /// async fn rename(db: &Database, from: &str, to: &str) -> Result<(), Box<dyn std::error::Error>> {
    ///     db.run(async |txn| {
    ///         let value = txn.get(from).await?.ok_or("no such key")?;
    ///         txn.delete(from)?;
    ///         Ok(txn.put(to, value)?)
    ///     })
    ///     .await
    /// }
    /// ```
    ///
    /// # Errors
    /// The error of the last attempt. [`ClientError::Unknown`] means that the transaction may have committed, and is
    /// never retried. After any other error it had no effect.
    pub async fn run<T, E, F, Fut>(&self, mut body: F) -> Result<T, E>
    where
        E: From<ClientError>,
        F: FnMut(Txn) -> Fut,
        Fut: Future<Output = Result<T, E>>,
    {
        let _running = self.admit()?;
        let client = self.for_call();
        let mut futile_runs = 0;
        loop {
            let run = Arc::new(Run { futile_runs, ..Run::default() });
            let attempt = |transaction| {
                let cause = RetryCause::default();
                let txn = Txn::of_run(transaction, cause.clone(), run.clone());
                body(txn).map_err(move |error| cause.attach(error))
            };
            // The outcome ends with this block, so that it need not be `Send`.
            let waiting = {
                let outcome = client.retry(self.options, attempt).await;
                let Some(waiting) = run.waiting.lock().take() else {
                    return outcome.map(|done| done.value).map_err(|failure| failure.error);
                };
                waiting
            };
            Box::pin(self.wait(&client, waiting)).await?;
            futile_runs = futile_runs.saturating_add(1);
        }
    }

    /// Waits for a change, for the deadline of `client`, or for [`Self::close`].
    async fn wait(&self, client: &Client, mut waiting: Waiting) -> Result<(), ClientError> {
        let core = client.core();
        let changed = async {
            loop {
                let left = core.before_deadline(Duration::MAX);
                if left.is_zero() {
                    let why = "nothing that the transaction has read has changed".to_owned();
                    return Err(ClientError::Timeout { what: WAIT, why });
                }
                match waiting.wait(core, left).await {
                    Ok(Waited::Changed) => return Ok(()),
                    // A wait outlasts an outage.
                    Ok(Waited::UnchangedUpTo(_)) | Err(ClientError::Timeout { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        };
        match select(pin!(changed), self.closing()).await {
            Either::Left((outcome, _)) => outcome,
            Either::Right((closed, _)) => Err(closed),
        }
    }

    /// Begins a transaction that you [commit](Txn::commit) and retry yourself.
    ///
    /// # Errors
    /// As [`Client::begin`].
    pub async fn begin(&self) -> Result<Txn, ClientError> {
        self.admit()?;
        Ok(self.for_call().begin_with(self.options.transaction).await?.into())
    }

    /// Applies a one-shot transaction: conditions and changes that the servers evaluate. It suits hot keys.
    ///
    /// # Errors
    /// As [`Client::apply`].
    pub async fn apply(&self, one_shot: &OneShot) -> Result<Result<Applied, Unmet>, ClientError> {
        let _running = self.admit()?;
        self.for_call().apply(one_shot).await
    }

    /// Begins a read-only transaction, which sees everything committed so far.
    ///
    /// # Errors
    /// As [`Client::timestamp`].
    pub async fn read(&self) -> Result<ReadTxn, ClientError> {
        let client = self.for_call();
        Ok(client.snapshot(client.timestamp().await?).into())
    }

    /// Begins a read-only transaction at `ts`, which must not be in the future.
    pub fn read_at(&self, ts: Timestamp) -> ReadTxn {
        self.for_call().snapshot(ts).into()
    }

    /// Begins a read-only transaction from about `age` ago, which any replica serves.
    ///
    /// # Errors
    /// As [`Client::stale_snapshot`].
    pub async fn read_stale(&self, age: Duration) -> Result<ReadTxn, ClientError> {
        Ok(self.for_call().stale_snapshot(age).await?.into())
    }

    /// Returns the raw keys, which have TTLs and no transactions.
    pub fn raw(&self) -> RawKv {
        RawKv::new(self.client.raw(), self.timeout)
    }

    /// Watches the transactional keys in `range`. The handle's timeout bounds only this call.
    ///
    /// Each watch is a [feed](crate::feed), of which a node serves 64. So watch a prefix rather than many single keys.
    ///
    /// ```no_run
    /// # async fn example(db: cribwork_client::Database) -> Result<(), cribwork_client::ClientError> {
    /// let mut watch = db.watch(cribwork_client::KeyRange::single("config")).await?;
    /// println!("now {:?}", db.read_at(watch.start_ts()).get("config").await?);
    /// while let Some(change) = watch.try_next().await? {
    ///     println!("now {:?}", change.value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Client::feed`]; [`ClientError::Invalid`] if `range` is empty.
    pub async fn watch(&self, range: impl IntoKeyRange) -> Result<Watch, ClientError> {
        let (what, span) = ("watch", range.into_key_range());
        if span.is_empty() {
            let why = "the range is empty; `KeyRange::single` selects one key".to_owned();
            return Err(ClientError::Invalid { what, why });
        }
        self.admit()?;
        let opening = self.client.feed(FeedOptions { spans: vec![span], ..Default::default() });
        let opening = opening.map_ok(|feed| Watch::new(feed, self.closing()));
        let Some(limit) = self.timeout else { return opening.await };
        match self.client.core().runtime.timeout(limit, opening).await {
            Ok(watch) => watch,
            Err(_) => Err(ClientError::Timeout { what, why: "no node has opened it".to_owned() }),
        }
    }

    /// Waits for the running calls of [`Self::run`] and [`Self::apply`] on all handles, and then for the commits and
    /// rollbacks that continue in the background. New calls of those two, of [`Self::begin`] and of [`Self::watch`] fail
    /// with [`ClientError::Invalid`], and so do open watches. End the transactions from `begin` first.
    ///
    /// Call this before the program exits. No committed write is lost without it, but other clients may have to wait
    /// until the remaining locks expire.
    pub async fn close(self) {
        self.is_closed.send_replace(true);
        self.ends_watches.send_replace(true);
        self.is_closed.closed().await;
        self.client.wait_for_cleanup().await;
    }

    /// The client for a call or transaction that starts now.
    fn for_call(&self) -> Client {
        self.client.within(self.timeout)
    }

    /// Admits a transaction. [`Self::close`] waits until the result is dropped.
    fn admit(&self) -> Result<watch::Receiver<bool>, ClientError> {
        let running = self.is_closed.subscribe();
        if *running.borrow() {
            return Err(closed());
        }
        Ok(running)
    }

    /// Completes once [`Self::close`] is called. Dropping all handles does not close the database.
    fn closing(&self) -> BoxFuture<ClientError> {
        let mut has_ended = self.ends_watches.subscribe();
        Box::pin(async move {
            if has_ended.wait_for(|it| *it).await.is_err() {
                pending::<()>().await;
            }
            closed()
        })
    }
}

fn closed() -> ClientError {
    ClientError::Invalid { what: "database", why: "it has been closed".to_owned() }
}
