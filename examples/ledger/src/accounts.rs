//! Accounts, and their index by balance.

use cribwork_client::tuple::{pack, unpack};
use cribwork_client::{Database, Txn};

use crate::schema::{Error, balances, by_balance};

pub(crate) const OPENING_BALANCE: i64 = 1000;

/// Opens an account unless it exists, and returns its balance.
pub(crate) async fn open(db: &Database, name: &str) -> Result<i64, Error> {
    db.run(async |txn| match txn.get(balances().pack(&name)).await? {
        Some(balance) => Ok(unpack(&balance)?),
        None => store(&txn, name, OPENING_BALANCE).map(|()| OPENING_BALANCE),
    })
    .await
}

pub(crate) async fn add(txn: &Txn, name: &str, amount: i64) -> Result<(), Error> {
    let value = txn.get(balances().pack(&name)).await?;
    let balance: i64 = unpack(&value.ok_or_else(|| Error::NoAccount(name.to_owned()))?)?;
    if balance + amount < 0 {
        return Err(Error::Overdraft(balance));
    }
    txn.delete(by_balance().pack(&(balance, name)))?;
    store(txn, name, balance + amount)
}

fn store(txn: &Txn, name: &str, balance: i64) -> Result<(), Error> {
    txn.put(balances().pack(&name), pack(&balance))?;
    txn.put(by_balance().pack(&(balance, name)), "")?;
    Ok(())
}

/// The ten highest balances, with their accounts.
pub(crate) async fn richest(db: &Database) -> Result<Vec<(i64, String)>, Error> {
    let rows = db.read().await?.scan(by_balance()).reverse().limit(10).into_vec().await?;
    rows.iter().map(|(key, _)| Ok(by_balance().unpack(key)?)).collect()
}
