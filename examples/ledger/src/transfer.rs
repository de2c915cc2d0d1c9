//! Transfers that are safe to repeat.

use cribwork_client::Database;

use crate::accounts;
use crate::schema::{Error, Transfer, transfers};

/// Applies `transfer` once, however often it is called with the same `id`.
pub(crate) async fn apply(
    db: &Database,
    id: &str,
    transfer: &Transfer,
) -> Result<&'static str, Error> {
    if !transfer.is_valid() {
        return Err(Error::InvalidTransfer);
    }
    let key = transfers().pack(&id);
    db.run(async |txn| {
        if let Some(earlier) = txn.get(&key).await? {
            let is_same = Transfer::decode(&earlier)? == *transfer;
            return if is_same { Ok("repeated") } else { Err(Error::IdReused) };
        }
        for (name, amount) in transfer.entries() {
            accounts::add(&txn, name, amount).await?;
        }
        txn.put(&key, transfer.encode())?;
        Ok("applied")
    })
    .await
}
