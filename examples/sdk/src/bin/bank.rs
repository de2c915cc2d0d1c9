//! Transactions: concurrent transfers between accounts, which never create or lose money.
//!
//! Usage: `bank [HOST:PORT,...]`. It overwrites the transactional keys under `example/bank/`.

use std::error::Error;

use cribwork_client::{Client, ClientError, Transaction};
use tokio::task::JoinSet;

const ACCOUNTS: usize = 4;
const OPENING_BALANCE: u64 = 100;
const TRANSFERS: usize = 18;

fn key(account: usize) -> String {
    format!("example/bank/{account}")
}

async fn balance(txn: &Transaction, account: usize) -> Result<u64, ClientError> {
    let value = txn.get(key(account)).await?.unwrap_or_default();
    str::from_utf8(&value).ok().and_then(|text| text.parse().ok()).ok_or_else(|| {
        ClientError::Invalid { what: "account", why: format!("{account} has no valid balance") }
    })
}

/// Moves `amount` atomically. Returns false, and changes nothing, if `from` has too little.
async fn transfer(
    client: &Client,
    from: usize,
    to: usize,
    amount: u64,
) -> Result<bool, ClientError> {
    // The closure runs again after a conflict, so it must have no effects outside `txn`.
    let done = client
        .transact(Default::default(), |txn| async move {
            let Some(left) = balance(&txn, from).await?.checked_sub(amount) else {
                return Ok(false);
            };
            txn.put(key(from), left.to_string())?;
            txn.put(key(to), (balance(&txn, to).await? + amount).to_string())?;
            Ok(true)
        })
        .await?;
    Ok(done.value)
}

/// Reads all balances from one snapshot.
async fn balances(client: &Client) -> Result<[u64; ACCOUNTS], ClientError> {
    let txn = client.begin().await?;
    let mut balances = [0; ACCOUNTS];
    for (account, slot) in balances.iter_mut().enumerate() {
        *slot = balance(&txn, account).await?;
    }
    Ok(balances)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:20160".to_owned());
    let client = Client::connect_to(endpoints.split(',')).await?;

    client
        .transact(Default::default(), |txn| async move {
            (0..ACCOUNTS).try_for_each(|account| txn.put(key(account), OPENING_BALANCE.to_string()))
        })
        .await?;

    // All transfers run concurrently and conflict with each other. No account can be overdrawn, in any order.
    let mut expected = [OPENING_BALANCE; ACCOUNTS];
    let mut transfers = JoinSet::new();
    for number in 0..TRANSFERS {
        let (from, to, amount) = (number % ACCOUNTS, (number + 1) % ACCOUNTS, number as u64 + 1);
        expected[from] -= amount;
        expected[to] += amount;
        let client = client.clone();
        transfers.spawn(async move { transfer(&client, from, to, amount).await });
    }
    let total = OPENING_BALANCE * ACCOUNTS as u64;
    while let Some(transferred) = transfers.join_next().await {
        assert!(transferred??, "a transfer was declined");
        // A snapshot never shows half of a transfer, even while others are in flight.
        assert_eq!(balances(&client).await?.iter().sum::<u64>(), total);
    }
    assert!(!transfer(&client, 0, 1, total + 1).await?, "an overdraft was accepted");

    let balances = balances(&client).await?;
    println!("balances after {TRANSFERS} transfers: {balances:?}");
    assert_eq!(balances, expected);

    // A commit may return before it has released all its locks.
    client.wait_for_cleanup().await;
    println!("bank: ok");
    Ok(())
}
