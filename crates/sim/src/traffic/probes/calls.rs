//! The calls through `cribwork-client` that only the network scenarios make.

use std::sync::Arc;

use cribwork_backup::{CreateOptions, MemoryStorage, Repository};
use cribwork_client::feed::{Feed, FeedOptions};
use cribwork_types::KeyRange;

use super::Attempt;
use crate::traffic::{Shared, Worker};

/// The size of one value of bulk data.
const BULK_VALUE_BYTES: u64 = 128 * 1024;
/// The chance that a feed is closed after a call, percent.
const REOPEN_PERCENT: u64 = 20;
/// The chance that a backup is a full one, percent.
const FULL_PERCENT: u64 = 25;

/// Follows all keys up to a fresh timestamp.
pub(super) fn feed() -> impl Attempt {
    let mut open: Option<Feed> = None;
    async move |worker: &mut Worker| {
        let options = FeedOptions { spans: vec![KeyRange::all()], after: None, unordered: false };
        let mut feed = match open.take() {
            Some(feed) => feed,
            None => worker.client.feed(options).await?,
        };
        let goal = worker.client.timestamp().await?;
        while feed.position().complete_ts() < goal {
            feed.next().await?;
        }
        open = (!worker.random.chance(REOPEN_PERCENT)).then_some(feed);
        Ok(())
    }
}

/// Adds a backup of all keys to a chain.
pub(super) fn backup(shared: &Shared) -> impl Attempt + use<> {
    let runtime = shared.runtime(10_000);
    let repository = Repository::new(Arc::new(MemoryStorage::new(runtime.clone())), runtime);
    async move |worker: &mut Worker| {
        let options =
            CreateOptions { full: worker.random.chance(FULL_PERCENT), ..CreateOptions::default() };
        repository.create(&worker.client, &options).await?;
        Ok(())
    }
}

/// Takes a timestamp as a new process on the client host `number`, which has no connection and has resolved no name.
pub(super) fn connect(number: usize) -> impl Attempt {
    async move |worker: &mut Worker| {
        worker.shared.connect(number).await.timestamp().await?;
        Ok(())
    }
}

/// Writes one large random value under a new key.
pub(super) async fn put_bulk(worker: &mut Worker) -> anyhow::Result<()> {
    let words = (0..BULK_VALUE_BYTES / 8).map(|_| worker.random.next().to_le_bytes());
    let value = words.collect::<Vec<_>>().into_flattened();
    let key = format!("bulk{}", worker.unique());
    worker.client.raw().put(key, value).await?;
    let mut orders = worker.shared.probes.lock();
    orders.bulk_bytes = orders.bulk_bytes.saturating_sub(BULK_VALUE_BYTES);
    Ok(())
}
