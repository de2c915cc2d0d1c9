//! The worker of the bank workload. It runs transfers and records the outcome of every attempt.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_client::{
    Client, ClientError, Mode, TransactOptions, Transaction, TransactionOptions,
};
use cribwork_types::Runtime;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::ledger::{AttemptId, Ledger, Transfer, balance_value, parse_balance, receipt_value};
use super::one_shot::{self, Response};
use super::{BankMethod, BankOptions};
use crate::drive::gaps::Touched;
use crate::drive::{Outcome, Worker};
use crate::keyspace::scramble;
use crate::options::OPERATION_TIMEOUT;
use crate::retry::Backoff;

/// Maximum amount of one transfer.
const AMOUNT_MAX: i64 = 100;

/// The outcome of one attempt, as its worker saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AttemptOutcome {
    /// The commit was acknowledged.
    Acknowledged,
    /// The cluster rejected or declined the attempt, or the worker never committed it.
    Aborted,
    /// No response arrived, so the attempt may or may not have committed.
    Unknown,
}

/// One worker's record, with one byte per attempt: attempt `n` is `attempts[n]`.
#[derive(Clone, Debug, Default)]
pub(super) struct Record {
    pub(super) attempts: Vec<AttemptOutcome>,
    /// Attempts that lost a conflict with another transaction.
    pub(super) conflicts: u64,
    /// The first one-shot attempt whose outcome contradicts the balance in its response.
    pub(super) unjustified: Option<(u64, Transfer, Response)>,
}

impl Record {
    /// Records a transfer that took `runs` attempts. Every attempt but the last has definitely failed.
    fn add_transfer(&mut self, runs: u64, error: Option<&ClientError>) {
        let last = match error {
            None => AttemptOutcome::Acknowledged,
            Some(ClientError::Unknown { .. }) => AttemptOutcome::Unknown,
            Some(_) => AttemptOutcome::Aborted,
        };
        let earlier = runs.saturating_sub(1);
        self.attempts.extend((0..earlier).map(|_| AttemptOutcome::Aborted));
        // There is no attempt if the transaction could not begin.
        self.attempts.extend((runs > 0).then_some(last));
        let lost = error.is_some_and(ClientError::is_transaction_retryable);
        self.conflicts += earlier + u64::from(lost);
    }

    /// Records a one-shot attempt that got a response.
    fn add_response(&mut self, transfer: &Transfer, response: Response) {
        if !response.is_justified(transfer.amount) {
            self.unjustified.get_or_insert((self.attempts.len() as u64, *transfer, response));
        }
        self.attempts.push(match response {
            Response::Paid(_) => AttemptOutcome::Acknowledged,
            Response::Declined(_) => AttemptOutcome::Aborted,
        });
    }
}

/// Runs one transfer at a time.
pub(super) struct TransferWorker {
    client: Client,
    runtime: Arc<dyn Runtime>,
    ledger: Arc<Ledger>,
    worker: u32,
    receipts: bool,
    txn_options: TransactionOptions,
    method: BankMethod,
    random: StdRng,
    record: Record,
}

impl TransferWorker {
    pub(super) fn new(
        client: &Client,
        runtime: &Arc<dyn Runtime>,
        ledger: &Arc<Ledger>,
        options: &BankOptions,
        method: BankMethod,
        (seed, worker): (u64, u32),
    ) -> Self {
        Self {
            client: client.clone(),
            runtime: runtime.clone(),
            ledger: ledger.clone(),
            worker,
            receipts: options.receipts,
            txn_options: options.transaction,
            method,
            random: StdRng::seed_from_u64(scramble(seed) ^ u64::from(worker)),
            record: Record::default(),
        }
    }

    pub(super) fn into_record(self) -> Record {
        self.record
    }

    /// Sends a transfer once. A declined transfer is complete, like an interactive one from an empty account.
    async fn apply(&mut self, wanted: &Transfer) -> Result<(), ClientError> {
        let id = AttemptId { worker: self.worker, number: self.record.attempts.len() as u64 };
        let receipt = self.receipts.then_some(id);
        let sent = one_shot::send(&self.client, &self.ledger, wanted, receipt).await;
        match &sent {
            Ok(response) => self.record.add_response(wanted, *response),
            Err(error) => self.record.add_transfer(1, Some(error)),
        }
        sent.map(drop)
    }

    /// Runs a transfer in an interactive transaction, retrying for up to `limit`.
    async fn transact(&mut self, wanted: &Transfer, limit: Duration) -> Result<(), ClientError> {
        let options = TransactOptions {
            attempts_max: u32::MAX,
            timeout: limit,
            transaction: self.txn_options,
            ..Default::default()
        };
        let (this, first) = (&*self, self.record.attempts.len() as u64);
        let mut runs = 0_u64;
        let body = |transaction: Transaction| {
            // Each attempt has its own receipt, so that the receipt of a failed attempt can be detected.
            let id = AttemptId { worker: this.worker, number: first + runs };
            runs += 1;
            async move { this.write(&transaction, wanted, id).await }
        };
        let outcome = this.client.transact(options, body).await;
        self.record.add_transfer(runs, outcome.as_ref().err());
        outcome.map(|_| ())
    }

    /// The body of one attempt.
    async fn write(
        &self,
        transaction: &Transaction,
        wanted: &Transfer,
        id: AttemptId,
    ) -> Result<(), ClientError> {
        let from_key = self.ledger.account_key(wanted.from);
        let to_key = self.ledger.account_key(wanted.to);
        let [from, to] = self.balances(transaction, [&from_key, &to_key]).await?;
        // A transfer from an empty account moves 0, but still counts as a transaction.
        let amount = wanted.amount.min(from).max(0);
        transaction.put(from_key, balance_value(from - amount))?;
        transaction.put(to_key, balance_value(to + amount))?;
        if self.receipts {
            let value = receipt_value(&Transfer { amount, ..*wanted });
            transaction.put(self.ledger.receipt_key(wanted.from, id), value)?;
        }
        Ok(())
    }

    /// Reads both balances. A pessimistic transaction also locks them.
    async fn balances(
        &self,
        transaction: &Transaction,
        keys: [&Bytes; 2],
    ) -> Result<[i64; 2], ClientError> {
        let mut rows = Vec::new();
        match self.txn_options.mode {
            Mode::Optimistic => rows = transaction.batch_get(keys.map(Bytes::clone)).await?,
            Mode::Pessimistic if self.method == BankMethod::Interactive => {
                rows = transaction.batch_get_for_update(keys.map(Bytes::clone)).await?;
            }
            Mode::Pessimistic => {
                for key in keys {
                    let value = transaction.get_for_update(key.clone()).await?;
                    rows.extend(value.map(|value| (key.clone(), value)));
                }
            }
        }
        let balance = |key: &Bytes| {
            let found = rows.iter().find(|(found, _)| found == key);
            found.and_then(|(_, value)| parse_balance(value)).ok_or_else(|| ClientError::Protocol {
                what: "account",
                why: format!("{} has no balance", key.escape_ascii()),
            })
        };
        Ok([balance(keys[0])?, balance(keys[1])?])
    }
}

impl Worker for TransferWorker {
    type Job = Transfer;

    fn next(&mut self) -> (Transfer, Touched) {
        let accounts = self.ledger.accounts();
        let from = self.random.random_range(0..accounts);
        let other = self.random.random_range(0..accounts - 1);
        let to = other + u32::from(other >= from);
        let amount = self.random.random_range(1..=AMOUNT_MAX);
        let touched = Touched::two(self.ledger.slot(from), self.ledger.slot(to));
        (Transfer { from, to, amount }, touched)
    }

    async fn run(&mut self, wanted: Transfer) -> Outcome {
        let deadline = self.runtime.now() + OPERATION_TIMEOUT;
        let mut backoff = Backoff::default();
        loop {
            let left = deadline.saturating_sub(self.runtime.now());
            let ended = match self.method {
                BankMethod::OneShot => self.apply(&wanted).await,
                BankMethod::Interactive | BankMethod::UnorderedLocks => {
                    self.transact(&wanted, left).await
                }
            };
            let Err(error) = ended else { return Outcome::Done };
            if matches!(error, ClientError::Unknown { .. }) {
                tracing::info!(worker = self.worker, %error, "the outcome of a transfer is unknown");
                return Outcome::Unknown;
            }
            if !error.is_transient() || self.runtime.now() >= deadline {
                return Outcome::Failed(error.to_string());
            }
            tracing::debug!(worker = self.worker, %error, "retrying a transfer");
            backoff.wait(&*self.runtime).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_attempt_is_recorded_once() {
        let mut record = Record::default();
        let unknown = ClientError::Unknown { what: "commit", why: String::new() };
        let aborted = ClientError::Aborted { why: String::new() };
        let down = ClientError::Connect { why: String::new() };
        record.add_transfer(3, None);
        record.add_transfer(1, Some(&unknown));
        record.add_transfer(2, Some(&aborted));
        record.add_transfer(0, Some(&down));
        record.add_transfer(1, None);
        use AttemptOutcome::{Aborted, Acknowledged, Unknown};
        let ended = [Aborted, Aborted, Acknowledged, Unknown, Aborted, Aborted, Acknowledged];
        assert_eq!(record.attempts, ended);
        assert_eq!(record.conflicts, 2 + 2);
    }

    #[test]
    fn a_declined_transfer_is_recorded_as_aborted() {
        let (mut record, transfer) = (Record::default(), Transfer { from: 0, to: 1, amount: 50 });
        record.add_response(&transfer, Response::Paid(Some(10)));
        record.add_response(&transfer, Response::Declined(Some(10)));
        assert_eq!(record.attempts, [AttemptOutcome::Acknowledged, AttemptOutcome::Aborted]);
        assert_eq!((record.conflicts, record.unjustified), (0, None));
        record.add_response(&transfer, Response::Paid(Some(-40)));
        record.add_response(&transfer, Response::Declined(Some(60)));
        assert_eq!(record.unjustified, Some((2, transfer, Response::Paid(Some(-40)))));
    }
}
