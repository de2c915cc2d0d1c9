//! The transfers of `workload bank`, without receipts.

use bytes::Bytes;
use cribwork_client::{
    Client, ClientError, Mode, OneShot, TransactOptions, Transaction, TransactionOptions,
};
use cribwork_types::KeyRange;

/// Large enough that every balance keeps its eight digits.
pub const OPENING_BALANCE: i64 = 50_000_000;

/// How a transfer is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// A read of both accounts, and a commit that fails on a conflict.
    Optimistic,
    /// A batch lock on both accounts, and a commit.
    Pessimistic,
    /// A one-shot transaction.
    OneShot,
}

/// Creates an account.
///
/// # Errors
/// Those of the client.
pub async fn open_account(client: Client, key: Bytes) -> Result<(), ClientError> {
    let transaction = client.begin().await?;
    transaction.put(key, OPENING_BALANCE.to_string())?;
    transaction.commit().await.map(drop)
}

/// Moves 1 from `payer` to `payee`, and retries conflicts.
///
/// # Errors
/// Those of the client.
pub async fn transfer(
    client: Client,
    method: Method,
    [payer, payee]: [Bytes; 2],
) -> Result<(), ClientError> {
    let mode = match method {
        Method::Optimistic => Mode::Optimistic,
        Method::Pessimistic => Mode::Pessimistic,
        Method::OneShot => {
            let request =
                OneShot::new().expect_at_least(payer.clone(), 1).add(payer, -1).add(payee, 1);
            client.apply(&request).await?.expect("no account runs empty");
            return Ok(());
        }
    };
    let (payer, payee) = (&payer, &payee);
    let body = |transaction: Transaction| async move {
        let accounts = [payer.clone(), payee.clone()];
        let rows = match mode {
            Mode::Optimistic => transaction.batch_get(accounts).await?,
            Mode::Pessimistic => transaction.batch_get_for_update(accounts).await?,
        };
        for (account, value) in rows {
            let balance = balance(&value) + if account == *payer { -1 } else { 1 };
            transaction.put(account, balance.to_string())?;
        }
        Ok(())
    };
    let options = TransactOptions {
        attempts_max: u32::MAX,
        transaction: TransactionOptions { mode, ..TransactionOptions::default() },
        ..TransactOptions::default()
    };
    client.transact(options, body).await.map(drop)
}

/// Adds up the first `accounts` transactional keys of the cluster.
///
/// # Errors
/// Those of the client.
pub async fn total(client: Client, accounts: u32) -> Result<i64, ClientError> {
    let rows = client.snapshot(client.timestamp().await?).scan(KeyRange::all(), accounts).await?;
    Ok(rows.iter().map(|(_, value)| balance(value)).sum())
}

fn balance(value: &[u8]) -> i64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}
