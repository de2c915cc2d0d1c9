//! Admin operations on whole stores, and waiting for them to finish.

use std::time::Duration;

use cribwork_client::{Client, ClientError};
use cribwork_types::{KeyRange, StoreId};

use super::Shared;

/// Interval between progress checks.
const PAUSE: Duration = Duration::from_millis(200);

/// Drains the store that `number` selects, or returns the drained store to service.
pub(super) async fn drain(
    shared: &Shared,
    client: &Client,
    number: u64,
) -> Result<(), ClientError> {
    let drained = *shared.drained.lock();
    if let Some(store) = drained {
        client.admin().drain(store, true).await?;
        *shared.drained.lock() = None;
        return Ok(());
    }
    let store = StoreId(number % shared.nodes as u64 + 1);
    // The drain may take effect even if the call fails.
    *shared.drained.lock() = Some(store);
    client.admin().drain(store, false).await.map(drop)
}

/// Scatters a few ranges that `number` selects.
pub(super) async fn scatter(client: &Client, number: u64) -> Result<(), ClientError> {
    let ranges = client.ranges(KeyRange::all(), 0).await?;
    let some = ranges.iter().cycle().skip(number as usize / 5 % ranges.len().max(1));
    let some: Vec<_> = some.take(number as usize % 5 + 1).map(|placed| placed.range.id).collect();
    client.admin().scatter(&some, false).await.map(drop)
}

/// Decommissions the store that `number` selects. The cluster refuses if too few stores would remain.
pub(super) async fn leave(client: &Client, number: u64) -> Result<(), ClientError> {
    let nodes = client.admin().nodes().await?;
    let up: Vec<StoreId> =
        nodes.iter().filter(|node| node.state == "up").map(|node| StoreId(node.store)).collect();
    match up.get(number as usize % up.len().max(1)) {
        Some(store) => client.admin().decommission(*store).await.map(drop),
        None => Ok(()),
    }
}

/// Waits until the drained store leads no range, and every other store is in service or decommissioned.
pub(super) async fn wait_for_stores(shared: &Shared, client: &Client) {
    loop {
        match in_progress(shared, client).await {
            Ok(None) => return,
            Ok(Some(what)) => *shared.last_error.lock() = what,
            Err(error) => shared.failed(&error),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Describes an unfinished operation, if there is one.
async fn in_progress(shared: &Shared, client: &Client) -> Result<Option<String>, ClientError> {
    let drained = *shared.drained.lock();
    if let Some(store) = drained {
        // Repeating the request returns its progress.
        let progress = client.admin().drain(store, false).await?;
        if !progress.done {
            return Ok(Some(progress.text));
        }
    }
    let nodes = client.admin().nodes().await?;
    let is_stable = |state: &str| matches!(state, "up" | "draining" | "decommissioned");
    let unstable = nodes.iter().find(|node| !is_stable(&node.state));
    Ok(unstable.map(|node| format!("store {} is {}", node.store, node.state)))
}
