//! Transactions: concurrent transfers between accounts, which never create or lose money.
//!
//! Usage: `bank [HOST:PORT,...]`. It replaces the transactional keys under `example/bank/`.

use std::time::Duration;

use cribwork_client::tuple::{Subspace, pack, unpack};
use cribwork_client::{Database, Txn};
use tokio::task::JoinSet;

/// A transaction may fail with any type that converts from `ClientError`.
type Error = Box<dyn std::error::Error + Send + Sync>;

const ACCOUNTS: usize = 4;
const OPENING_BALANCE: u64 = 100;
const TRANSFERS: usize = 18;

fn accounts() -> Subspace {
    Subspace::from_bytes("example/bank/")
}

async fn balance(txn: &Txn, key: &[u8]) -> Result<u64, Error> {
    Ok(unpack(&txn.get(key).await?.ok_or("no such account")?)?)
}

/// Moves `amount` atomically.
async fn transfer(db: &Database, from: usize, to: usize, amount: u64) -> Result<(), Error> {
    let (from, to) = (accounts().pack(&from), accounts().pack(&to));
    // The closure runs again after a conflict, so it must have no effects outside `txn`.
    db.run(async |txn| {
        txn.put(&to, pack(&(balance(&txn, &to).await? + amount)))?;
        // An error discards the write above.
        let left = balance(&txn, &from).await?.checked_sub(amount).ok_or("overdraft")?;
        Ok(txn.put(&from, pack(&left))?)
    })
    .await
}

/// Reads all balances from one snapshot.
async fn balances(db: &Database) -> Result<Vec<u64>, Error> {
    let rows = db.read().await?.scan(accounts()).into_vec().await?;
    rows.iter().map(|(_, value)| Ok(unpack(value)?)).collect()
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:20160".to_owned());
    let db = Database::connect(endpoints.split(',')).await?.with_timeout(Duration::from_secs(60));

    db.run(async |txn| {
        txn.delete_range(accounts()).await?;
        (0..ACCOUNTS).try_for_each(|id| txn.put(accounts().pack(&id), pack(&OPENING_BALANCE)))
    })
    .await?;
    let mut watch = db.watch(accounts()).await?;

    // All transfers run concurrently and conflict with each other. No account can be overdrawn, in any order.
    let mut expected = [OPENING_BALANCE; ACCOUNTS];
    let mut transfers = JoinSet::new();
    for number in 0..TRANSFERS {
        let (from, to, amount) = (number % ACCOUNTS, (number + 1) % ACCOUNTS, number as u64 + 1);
        expected[from] -= amount;
        expected[to] += amount;
        let db = db.clone();
        transfers.spawn(async move { transfer(&db, from, to, amount).await });
    }
    let total = OPENING_BALANCE * ACCOUNTS as u64;
    while let Some(transferred) = transfers.join_next().await {
        transferred??;
        // A snapshot never shows half of a transfer, even while others are in flight.
        assert_eq!(balances(&db).await?.iter().sum::<u64>(), total);
    }
    let declined = transfer(&db, 0, 1, total + 1).await;
    assert_eq!(declined.map_err(|error| error.to_string()), Err("overdraft".to_owned()));

    let balances = balances(&db).await?;
    println!("balances after {TRANSFERS} transfers: {balances:?}");
    assert_eq!(balances, expected);

    // The watch delivers both writes of every transfer, in commit order.
    let mut watched = [OPENING_BALANCE; ACCOUNTS];
    for _ in 0..2 * TRANSFERS {
        let change = watch.try_next().await?.ok_or("the watch has ended")?;
        let id: usize = accounts().unpack(&change.key)?;
        watched[id] = unpack(&change.value.ok_or("an account was deleted")?)?;
    }
    assert_eq!(watched, expected);

    db.close().await;
    println!("bank: ok");
    Ok(())
}
