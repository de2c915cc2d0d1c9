//! Transfers between bank accounts, and reads of the total.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use cribwork_checker::{Blob, Op, Step};
use cribwork_client::{ClientError, Transaction};
use cribwork_types::Timestamp;

use super::txn_mode::{TxnMode, commit, read};
use super::{Worker, retry};
use crate::keys::numbered;
use crate::random::Random;

const ACCOUNTS: Range<u64> = 0..8;
/// The first balance of each account.
pub(super) const OPENING: i64 = 100;
/// The sum of all balances.
pub(crate) const TOTAL: i64 = ACCOUNTS.end as i64 * OPENING;

pub(super) fn key(number: u64) -> Bytes {
    numbered("acct", number)
}

pub(super) fn keys() -> impl Iterator<Item = Bytes> {
    ACCOUNTS.map(key)
}

/// Writes the opening balances of `accounts`.
pub(super) async fn open(worker: &mut Worker, accounts: &[Bytes]) {
    let shared = worker.shared.clone();
    let done = retry(&shared, async || {
        let begun = worker.begin();
        let mut steps = Vec::new();
        let transaction = worker.client.begin().await?;
        for key in accounts {
            set(&transaction, key, OPENING, &mut steps)?;
        }
        let start_ts = transaction.start_ts();
        let result = commit(&transaction).await;
        let commit_ts = result.as_ref().ok().copied().flatten();
        worker.record(begun, &result, TxnMode::default().record(start_ts, commit_ts, steps));
        match result {
            // Writing the opening balances twice is harmless: no transfer has run yet.
            Err(ClientError::Unknown { .. }) | Ok(_) => Ok(result.is_ok()),
            Err(error) => Err(error),
        }
    });
    done.await;
}

/// Two different accounts and an amount.
pub(super) fn draw_transfer(random: &mut Random) -> (Bytes, Bytes, i64) {
    let from = random.below(ACCOUNTS.end);
    let to = (from + random.within(1..ACCOUNTS.end)) % ACCOUNTS.end;
    (key(from), key(to), random.within(1..20) as i64)
}

/// Moves some money from one account to another.
pub(super) async fn transfer(worker: &mut Worker) -> bool {
    let (from, to, amount) = draw_transfer(&mut worker.random);
    let mode = worker.mode();
    let parties = [from, to].map(|key| (key, mode.locks(&mut worker.random)));
    let begun = worker.begin();
    let mut done = Vec::new();
    let (start_ts, result) = attempt(worker, mode, &parties, amount, &mut done).await;
    let op = mode.record(start_ts, result.as_ref().ok().copied().flatten(), done);
    worker.record(begun, &result, op)
}

async fn attempt(
    worker: &Worker,
    mode: TxnMode,
    [from, to]: &[(Bytes, bool); 2],
    amount: i64,
    done: &mut Vec<Step>,
) -> (Timestamp, Result<Option<Timestamp>, ClientError>) {
    let transaction = match worker.client.begin_with(mode.options).await {
        Ok(transaction) => transaction,
        Err(error) => return (Timestamp::ZERO, Err(error)),
    };
    let moved = async {
        let parties = [from.clone(), to.clone()].into_iter();
        for (key, value) in mode.lock_batch(&transaction, parties).await? {
            done.push(Step::Get { key: key.into(), value: value.map(Blob::from) });
        }
        let has = balance(&transaction, from, done).await?;
        let amount = amount.min(has);
        let other = balance(&transaction, to, done).await?;
        if amount > 0 {
            set(&transaction, &from.0, has - amount, done)?;
            set(&transaction, &to.0, other + amount, done)?;
        }
        commit(&transaction).await
    };
    let result = moved.await;
    (transaction.start_ts(), result)
}

/// Reads a balance, with a lock or without.
pub(super) async fn balance(
    transaction: &Transaction,
    (key, locks): &(Bytes, bool),
    done: &mut Vec<Step>,
) -> Result<i64, ClientError> {
    let value = read(transaction, key, *locks).await?;
    let amount = amount(value.as_ref());
    done.push(Step::Get { key: key.clone().into(), value: value.map(Blob::from) });
    Ok(amount)
}

/// Parses a balance. An invalid value shows up as a wrong total.
pub(super) fn amount(value: Option<&Bytes>) -> i64 {
    let text = value.and_then(|value| std::str::from_utf8(value).ok());
    text.and_then(|text| text.parse().ok()).unwrap_or(-1_000_000)
}

/// Writes a balance.
pub(super) fn set(
    transaction: &Transaction,
    key: &Bytes,
    balance: i64,
    done: &mut Vec<Step>,
) -> Result<(), ClientError> {
    let value = Bytes::from(balance.to_string());
    transaction.put(key.clone(), value.clone())?;
    done.push(Step::Put { key: key.clone().into(), value: value.into() });
    Ok(())
}

/// The record of a read of all accounts that found `rows`.
pub(super) fn balances(start_ts: u64, rows: &BTreeMap<Bytes, Bytes>) -> Op {
    let balances = keys().map(|key| (key.clone().into(), amount(rows.get(&key)))).collect();
    Op::Bank { start_ts, balances }
}

/// Reads all balances at one timestamp.
pub(super) async fn read_all(worker: &mut Worker) -> bool {
    let begun = worker.begin();
    let read = async {
        let ts = worker.client.timestamp().await?;
        let rows = worker.client.snapshot(ts).batch_get(keys()).await?;
        Ok::<_, ClientError>((ts, rows))
    };
    match read.await {
        Ok((ts, rows)) => {
            worker.record(begun, &Ok(()), balances(ts.get(), &rows.into_iter().collect()))
        }
        Err(error) => {
            worker.shared.failed(&error);
            false
        }
    }
}
