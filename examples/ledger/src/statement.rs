//! Account statements, which a feed consumer derives from the transfers.

use std::convert::Infallible;

use cribwork_client::feed::{Change, Cursor, CursorOptions, FeedEvent};
use cribwork_client::tuple::{pack, unpack};
use cribwork_client::{Database, IntoKeyRange};

use crate::schema::{Error, Transfer, statements, transfers};

pub(crate) async fn open_cursor(db: &Database) -> Result<Cursor, Error> {
    let options = CursorOptions { spans: vec![transfers().into_key_range()], ..Default::default() };
    loop {
        match db.client().open_cursor("ledger", options.clone()).await {
            Err(error) if error.is_transient() => eprintln!("retrying: {error}"),
            opened => return Ok(opened?),
        }
    }
}

/// Runs until an error that a retry cannot fix.
pub(crate) async fn consume(db: &Database, mut cursor: Cursor) -> Error {
    loop {
        match follow(db, &mut cursor).await {
            Err(Error::Database(error)) if error.is_transient() => eprintln!("retrying: {error}"),
            Err(error) => return error,
        }
    }
}

async fn follow(db: &Database, cursor: &mut Cursor) -> Result<Infallible, Error> {
    let mut feed = db.client().feed(cursor.feed_options()).await?;
    loop {
        match feed.next().await? {
            FeedEvent::Change(change) => record(db, &change).await?,
            // Each commit of the cursor is a replicated write, so make at most one a second.
            FeedEvent::Checkpoint(ts) => {
                if ts.physical_ms() >= cursor.position().ts.physical_ms() + 1000 {
                    cursor.commit(feed.position()).await?;
                }
            }
        }
    }
}

async fn record(db: &Database, change: &Change) -> Result<(), Error> {
    let Some(value) = &change.value else { return Ok(()) };
    let id: String = transfers().unpack(&change.key)?;
    let transfer = Transfer::decode(value)?;
    db.run(async |txn| {
        for (name, amount) in transfer.entries() {
            txn.put(statements().pack(&(name, change.commit_ts.get(), &id)), pack(&amount))?;
        }
        Ok(())
    })
    .await
}

/// The ids and amounts of an account's last ten transfers, newest first.
pub(crate) async fn latest(db: &Database, name: &str) -> Result<Vec<(String, i64)>, Error> {
    let account = statements().subspace(&name);
    let mut rows = db.read().await?.scan(&account).reverse().limit(10);
    let mut lines = Vec::new();
    while let Some((key, amount)) = rows.try_next().await? {
        let (_, id): (u64, String) = account.unpack(&key)?;
        lines.push((id, unpack(&amount)?));
    }
    Ok(lines)
}
