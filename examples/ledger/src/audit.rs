//! Checks the balances, the index and the statements against the transfers.

use std::collections::BTreeMap;

use cribwork_client::Database;
use cribwork_client::tuple::unpack;

use crate::accounts::OPENING_BALANCE;
use crate::schema::{Error, Transfer, balances, by_balance, statements, transfers};

#[derive(serde::Serialize)]
pub(crate) struct Report {
    total: i64,
    transfers: usize,
    /// Statement lines that the consumer has yet to write.
    pending: usize,
}

pub(crate) async fn audit(db: &Database) -> Result<Report, Error> {
    let check = |holds: bool, problem| holds.then_some(()).ok_or(Error::Audit(problem));
    let snapshot = db.read().await?;

    let (mut changes, mut lines) = (BTreeMap::<String, i64>::new(), BTreeMap::new());
    let log = snapshot.scan(transfers()).into_vec().await?;
    for (key, value) in &log {
        for (name, amount) in Transfer::decode(value)?.entries() {
            *changes.entry(name.to_owned()).or_default() += amount;
            lines.insert((name.to_owned(), transfers().unpack::<String>(key)?), amount);
        }
    }

    let (mut total, mut index) = (0, Vec::new());
    for (key, value) in snapshot.scan(balances()).into_vec().await? {
        let (name, balance): (String, i64) = (balances().unpack(&key)?, unpack(&value)?);
        check(balance == OPENING_BALANCE + changes.remove(&name).unwrap_or(0), "wrong balance")?;
        index.push(by_balance().pack(&(balance, name)));
        total += balance;
    }
    check(changes.is_empty(), "missing account")?;

    index.sort();
    let stored = snapshot.scan(by_balance()).into_vec().await?;
    check(stored.into_iter().map(|(key, _)| key).eq(index), "wrong index")?;

    for (key, value) in snapshot.scan(statements()).into_vec().await? {
        let (name, _, id): (String, u64, String) = statements().unpack(&key)?;
        check(lines.remove(&(name, id)) == Some(unpack(&value)?), "wrong statement")?;
    }
    Ok(Report { total, transfers: log.len(), pending: lines.len() })
}
