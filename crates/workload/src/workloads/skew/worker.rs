//! The worker of the skew workload, and its transactions.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_checker::{Operation, Step};
use cribwork_client::{Client, ClientError, Isolation, Mode, Transaction, TransactionOptions};
use cribwork_types::Runtime;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Cases, Kind, TXNS_PER_CASE};
use crate::drive::gaps::Touched;
use crate::drive::{Outcome, Worker};
use crate::history::recorder::{Recorder, TransactionBody};
use crate::keyspace::scramble;

/// Percentage of read-only transactions.
const READ_ONLY_PERCENT: u32 = 35;
/// How many times the writer of a read-only anomaly case's first key reads the second. The delay gives other
/// transactions time to write the second key and read both.
const REPEATED_READS: u32 = 4;

/// Runs one transaction at a time.
pub(super) struct SkewWorker {
    recorder: Recorder,
    cases: Arc<Cases>,
    txn_options: TransactionOptions,
    random: StdRng,
}

impl SkewWorker {
    pub(super) fn new(
        client: &Client,
        runtime: &Arc<dyn Runtime>,
        cases: &Arc<Cases>,
        txn_options: TransactionOptions,
        (seed, worker): (u64, u32),
    ) -> Self {
        Self {
            recorder: Recorder::new(client, runtime, txn_options, u64::from(worker)),
            cases: cases.clone(),
            txn_options,
            random: StdRng::seed_from_u64(scramble(seed) ^ u64::from(worker)),
        }
    }

    pub(super) fn into_record(self) -> Vec<Operation> {
        self.recorder.into_record()
    }
}

impl Worker for SkewWorker {
    type Job = CaseTxn;

    fn next(&mut self) -> (CaseTxn, Touched) {
        let (case, number) = self.cases.begin();
        let read_only = self.random.random_range(0..100) < READ_ONLY_PERCENT;
        let (cases, txn_options) = (self.cases.clone(), self.txn_options);
        let touched = Touched::two(self.cases.slot(case, 0), self.cases.slot(case, 1));
        (CaseTxn { cases, txn_options, case, number, read_only, attempts: 0 }, touched)
    }

    async fn run(&mut self, mut case_txn: CaseTxn) -> Outcome {
        self.recorder.transact(&mut case_txn).await
    }
}

/// One transaction on one case.
pub(super) struct CaseTxn {
    cases: Arc<Cases>,
    txn_options: TransactionOptions,
    case: u32,
    /// The transaction's number within its case. The final read has a number above all others.
    number: u32,
    /// Whether the transaction only reads.
    read_only: bool,
    /// Number of attempts so far. Each writes a distinct value.
    attempts: u32,
}

impl CaseTxn {
    /// The final read after the load.
    pub(super) fn last(cases: &Arc<Cases>, txn_options: TransactionOptions, case: u32) -> Self {
        let (cases, number) = (cases.clone(), TXNS_PER_CASE);
        Self { cases, txn_options, case, number, read_only: true, attempts: 0 }
    }

    /// Reads an item and returns whether it exists. A pessimistic transaction locks an item that it may write. Under
    /// snapshot isolation such a read is not recorded, because it sees the latest version rather than the snapshot.
    async fn read_item(
        &self,
        transaction: &Transaction,
        item: u32,
        may_write: bool,
        done: &mut Vec<Step>,
    ) -> Result<bool, ClientError> {
        let key = self.cases.key(self.case, item);
        let locks = may_write && self.txn_options.mode == Mode::Pessimistic;
        let value = match locks {
            true => transaction.get_for_update(key.clone()).await?,
            false => transaction.get(key.clone()).await?,
        };
        let found = value.is_some();
        if !locks || self.txn_options.isolation == Isolation::Serializable {
            done.push(read(key, value));
        }
        Ok(found)
    }

    fn write(
        &self,
        transaction: &Transaction,
        item: u32,
        done: &mut Vec<Step>,
    ) -> Result<(), ClientError> {
        let key = self.cases.key(self.case, item);
        let value = Bytes::from(format!("{}.{}", self.number, self.attempts));
        transaction.put(key.clone(), value.clone())?;
        done.push(Step::Put { key: key.into(), value: value.into() });
        Ok(())
    }

    async fn two_keys(
        &self,
        transaction: &Transaction,
        done: &mut Vec<Step>,
    ) -> Result<(), ClientError> {
        let is_pair = Kind::of(self.case) == Kind::WriteSkew;
        let mine = self.number % 2;
        let taken = self.read_item(transaction, mine, !self.read_only, done).await?;
        // In a read-only anomaly case, the second key is written without reading the first.
        let reads = match (self.read_only || is_pair, mine) {
            (true, _) => 1,
            (false, 0) => REPEATED_READS,
            (false, _) => 0,
        };
        let mut other = false;
        for _ in 0..reads {
            other = self.read_item(transaction, 1 - mine, false, done).await?;
        }
        if self.read_only || taken || is_pair && other {
            return Ok(());
        }
        self.write(transaction, mine, done)
    }

    async fn phantom(
        &self,
        transaction: &Transaction,
        done: &mut Vec<Step>,
    ) -> Result<(), ClientError> {
        let rows = transaction.scan(self.cases.span(self.case), TXNS_PER_CASE).await?;
        let is_last = self.number == TXNS_PER_CASE;
        for item in 0..TXNS_PER_CASE {
            let key = self.cases.key(self.case, item);
            let value =
                rows.iter().find(|(found, _)| *found == key).map(|(_, value)| value.clone());
            // Of the absent keys, record only the transaction's own. Otherwise the checkers would see dozens of reads
            // per scan.
            if value.is_some() || is_last || item == self.number {
                done.push(read(key, value));
            }
        }
        if self.read_only || !rows.is_empty() {
            return Ok(());
        }
        self.write(transaction, self.number, done)
    }
}

fn read(key: Bytes, value: Option<Bytes>) -> Step {
    Step::Get { key: key.into(), value: value.map(Into::into) }
}

impl TransactionBody for CaseTxn {
    async fn run(
        &mut self,
        transaction: &Transaction,
        done: &mut Vec<Step>,
    ) -> Result<(), ClientError> {
        self.attempts += 1;
        match Kind::of(self.case) {
            Kind::WriteSkew | Kind::ReadOnlyAnomaly => self.two_keys(transaction, done).await,
            Kind::Phantom => self.phantom(transaction, done).await,
        }
    }
}
