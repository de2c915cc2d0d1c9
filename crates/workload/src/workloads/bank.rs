//! The bank workload: each transaction transfers money between two accounts, and the total must never change.
//!
//! With receipts on, every attempt of a transfer writes a uniquely named receipt in the same transaction, and its
//! worker records the attempt's outcome. After the load, receipts and balances are read at one timestamp and must agree
//! with those records and with each other:
//!
//! * Every acknowledged attempt has a receipt (no acknowledged write is lost).
//! * No attempt that definitely failed has one (a rejected transaction has no effect).
//! * Replaying the receipts from the opening balances gives the final balances (transactions are atomic and isolated).
//! * The total is unchanged, at the end and in every snapshot that was read during the load.
//!
//! [`BankMethod`] selects how a transfer is sent. The checks are the same for all methods.

mod audit;
mod checker;
mod ledger;
mod live;
mod one_shot;
mod report;
mod worker;

use std::pin::pin;
use std::sync::Arc;

use cribwork_client::bulk::Retry;
use cribwork_client::{Client, ClientError, TransactOptions, TransactionOptions};
use cribwork_types::Runtime;
use futures::future::{Either, select};
use futures::{StreamExt, TryStreamExt, stream};

use self::audit::{SnapshotTotals, audit, watch_totals};
use self::ledger::{Ledger, OPENING_BALANCE};
pub use self::live::{LiveBank, LiveBankStatus};
pub use self::report::BankReport;
use self::worker::TransferWorker;
use crate::drive::drive;
use crate::keyspace::{KeyLayout, KeySpace};
use crate::options::{OPERATION_TIMEOUT, check_bounds};
use crate::setup::{prepare, run_number};
use crate::{CommonOptions, TransactionSettings, WorkloadError};

const NAME: &str = "bank";
const TAG: [u8; 4] = *b"bank";
const ACCOUNTS_MAX: u32 = 1_000_000;
/// Number of accounts created per transaction.
const OPEN_BATCH: u32 = 256;
/// Number of concurrent transactions while accounts are created.
const OPENING_CONCURRENCY: usize = 4;

/// Options of the bank workload.
#[derive(Clone, Debug)]
pub struct BankOptions {
    /// Options of every workload.
    pub common: CommonOptions,
    /// Number of accounts; each opens with the same balance.
    pub accounts: u32,
    /// Whether transfers write receipts. Without them only the total is checked.
    pub receipts: bool,
    /// Mode and isolation of the transfers.
    pub transaction: TransactionOptions,
}

impl Default for BankOptions {
    /// 1000 accounts, receipts on; optimistic, with snapshot isolation.
    fn default() -> Self {
        let (common, transaction) = Default::default();
        Self { common, accounts: 1000, receipts: true, transaction }
    }
}

/// How a transfer is sent.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BankMethod {
    /// Reads both accounts in one call, then writes them. A pessimistic transaction locks them in key order.
    #[default]
    Interactive,
    /// Reads the payer for update, then the payee. Pessimistic transfers then deadlock, which tests the detection.
    UnorderedLocks,
    /// One one-shot transaction, without a read. [`BankOptions::transaction`] does not apply.
    OneShot,
}

/// Creates the accounts, runs transfers for the configured duration, and checks the result.
///
/// # Errors
/// [`WorkloadError`] if the workload could not run. The findings of the check, or the reason it could not be made, are
/// in the report.
pub async fn run_bank(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    options: &BankOptions,
) -> Result<BankReport, WorkloadError> {
    run_bank_on(client, runtime, options, &KeyLayout::default(), BankMethod::default()).await
}

/// [`run_bank`] on keys of another layout, or with another method.
///
/// # Errors
/// [`WorkloadError`] if the workload could not run.
#[doc(hidden)]
pub async fn run_bank_on(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    options: &BankOptions,
    layout: &KeyLayout,
    method: BankMethod,
) -> Result<BankReport, WorkloadError> {
    options.common.check()?;
    check_bounds("accounts", options.accounts, 2, ACCOUNTS_MAX)?;
    let space = KeySpace::new(TAG, options.common.ranges).with(layout);
    prepare(client, runtime, &space).await?;
    let run = run_number(client, runtime).await?;
    let ledger = Arc::new(Ledger::new(space.clone(), run, options.accounts));
    open_accounts(client, runtime, &ledger).await?;
    let terms = match method {
        BankMethod::Interactive | BankMethod::UnorderedLocks => options.transaction.into(),
        BankMethod::OneShot => {
            one_shot::check_support(client, runtime, &ledger).await?;
            TransactionSettings { mode: "one-shot", isolation: "serializable" }
        }
    };

    let seed = options.common.seed.unwrap_or_else(|| runtime.random_u64());
    tracing::info!(seed, %run, "starting the bank workload");
    let workers = (0..options.common.workers).map(|worker| {
        TransferWorker::new(client, runtime, &ledger, options, method, (seed, worker))
    });
    let mut totals = SnapshotTotals::default();
    let (workers, summary) = {
        let load = pin!(drive(NAME, runtime, &options.common, space.slots(), workers.collect()));
        let watch = pin!(watch_totals(client, runtime, &ledger, &mut totals));
        match select(load, watch).await {
            Either::Left((outcome, _)) => outcome?,
            Either::Right((never, _)) => match never {},
        }
    };
    tracing::info!(snapshots = totals.read, "load finished; checking the ledger");
    let records: Vec<_> = workers.into_iter().map(TransferWorker::into_record).collect();
    let findings = audit(client, runtime, &ledger, &records, options.receipts).await;
    Ok(BankReport::new(summary, terms, &ledger, &records, totals, findings))
}

async fn open_accounts(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    ledger: &Ledger,
) -> Result<(), WorkloadError> {
    let deadline = runtime.now() + 6 * OPERATION_TIMEOUT;
    let firsts = (0..ledger.accounts()).step_by(OPEN_BATCH as usize);
    stream::iter(firsts)
        .map(|first| {
            Retry::until(&**runtime, deadline).run(move || open_some(client, ledger, first))
        })
        .buffer_unordered(OPENING_CONCURRENCY)
        .try_collect::<()>()
        .await
        .map_err(|source| WorkloadError::Setup { stage: "open accounts", source })
}

/// Creates one batch of accounts. Idempotent until the load starts.
async fn open_some(client: &Client, ledger: &Ledger, first: u32) -> Result<(), ClientError> {
    let last = (first + OPEN_BATCH).min(ledger.accounts());
    let opened = client
        .transact(TransactOptions::default(), |transaction| async move {
            for account in first..last {
                let balance = ledger::balance_value(OPENING_BALANCE);
                transaction.put(ledger.account_key(account), balance)?;
            }
            Ok(())
        })
        .await?;
    tracing::debug!(first, commit_ts = %opened.commit_ts, "accounts opened");
    Ok(())
}
