//! Runs transactions and records every attempt as an [`Operation`] of a history.

use std::sync::Arc;
use std::time::Duration;

use cribwork_checker::{self as checker, Op, Operation, Outcome as Recorded, Step, Txn};
use cribwork_client::{Client, ClientError, Isolation, Mode, Transaction, TransactionOptions};
use cribwork_types::{Runtime, Timestamp};
use futures::{StreamExt, stream};

use crate::drive::Outcome;
use crate::history::report::nanos;
use crate::options::OPERATION_TIMEOUT;
use crate::retry::Backoff;

/// How long the final reads are retried. The cluster may only just have recovered from a fault.
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(60);
const FINAL_CONCURRENCY: usize = 8;

/// The body of a transaction.
pub(crate) trait TransactionBody: Send {
    /// Runs one attempt from the start and appends each step to `done`. The caller commits.
    fn run(
        &mut self,
        transaction: &Transaction,
        done: &mut Vec<Step>,
    ) -> impl Future<Output = Result<(), ClientError>> + Send;
}

/// One process of a history. It runs one transaction at a time.
pub(crate) struct Recorder {
    client: Client,
    runtime: Arc<dyn Runtime>,
    txn_options: TransactionOptions,
    process: u64,
    is_final: bool,
    record: Vec<Operation>,
}

impl Recorder {
    pub(crate) fn new(
        client: &Client,
        runtime: &Arc<dyn Runtime>,
        txn_options: TransactionOptions,
        process: u64,
    ) -> Self {
        let (client, runtime) = (client.clone(), runtime.clone());
        Self { client, runtime, txn_options, process, is_final: false, record: Vec::new() }
    }

    pub(crate) fn into_record(self) -> Vec<Operation> {
        self.record
    }

    /// Retries a transaction until it commits, fails permanently, times out or has an unknown outcome.
    pub(crate) async fn transact(&mut self, body: &mut impl TransactionBody) -> Outcome {
        let limit = if self.is_final { FINAL_READ_TIMEOUT } else { OPERATION_TIMEOUT };
        let deadline = self.runtime.now() + limit;
        let mut backoff = Backoff::default();
        loop {
            let error = match self.attempt(body).await {
                (_, None) => return Outcome::Done,
                (Recorded::Unknown, Some(error)) => {
                    tracing::info!(%error, "the outcome of a transaction is unknown");
                    return Outcome::Unknown;
                }
                (_, Some(error)) => error,
            };
            if !error.is_transient() || self.runtime.now() >= deadline {
                return Outcome::Failed(error.to_string());
            }
            backoff.wait(&*self.runtime).await;
        }
    }

    async fn attempt(
        &mut self,
        body: &mut impl TransactionBody,
    ) -> (Recorded, Option<ClientError>) {
        let invoke = nanos(self.runtime.now());
        let (mut start, mut steps, mut committing) = (Timestamp::ZERO, Vec::new(), false);
        let work = async {
            let transaction = self.client.begin_with(self.txn_options).await?;
            start = transaction.start_ts();
            body.run(&transaction, &mut steps).await?;
            committing = true;
            let writes = transaction.writes() > 0;
            transaction.commit().await.map(|commit| writes.then_some(commit.0))
        };
        let ended: Result<Option<u64>, ClientError> = work.await;
        let outcome = match &ended {
            Ok(_) => Recorded::Ok,
            Err(ClientError::Unknown { .. }) if committing => Recorded::Unknown,
            Err(_) => Recorded::Failed,
        };
        let (commit_ts, error) = match ended {
            Ok(commit_ts) => (commit_ts, None),
            Err(error) => (None, Some(error)),
        };
        let txn = Txn {
            start_ts: start.0,
            commit_ts,
            steps,
            isolation: checker_isolation(self.txn_options),
            pessimistic: self.txn_options.mode == Mode::Pessimistic,
        };
        self.record.push(Operation {
            process: self.process,
            invoke,
            complete: Some(nanos(self.runtime.now())),
            outcome,
            is_final: self.is_final,
            op: Op::Txn(txn),
        });
        (outcome, error)
    }
}

/// Runs the final reads after the load, each as a separate process, numbered from `first_process`.
pub(crate) async fn final_reads<P: TransactionBody>(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    txn_options: TransactionOptions,
    first_process: u32,
    reads: impl IntoIterator<Item = P>,
) -> Vec<Operation> {
    let reads = (u64::from(first_process)..).zip(reads).map(|(process, mut read)| async move {
        let recorder = Recorder::new(client, runtime, txn_options, process);
        let mut recorder = Recorder { is_final: true, ..recorder };
        if let Outcome::Failed(why) = recorder.transact(&mut read).await {
            tracing::warn!(why, process, "a final read failed");
        }
        recorder.record
    });
    let records: Vec<_> = stream::iter(reads).buffer_unordered(FINAL_CONCURRENCY).collect().await;
    records.into_iter().flatten().collect()
}

/// The isolation level that the checkers hold a recorded transaction to.
fn checker_isolation(options: TransactionOptions) -> checker::Isolation {
    match options.isolation {
        Isolation::Snapshot => checker::Isolation::Snapshot,
        Isolation::Serializable => checker::Isolation::Serializable,
    }
}
