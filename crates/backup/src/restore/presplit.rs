//! Splits the target and spreads its ranges while they are empty, so that all nodes share the writes from the start.

use std::time::Duration;

use bytes::Bytes;
use cribwork_client::ClientError;
use cribwork_types::RangeId;

use crate::cluster::Cluster;

/// How long to wait for the ranges to be spread. After that, they move while they are being written.
const SCATTER_WAIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A failure only slows the restore down, because ranges also split and move by themselves.
pub(super) async fn presplit(cluster: &Cluster, keys: Vec<Bytes>) {
    if let Err(error) = split_and_scatter(cluster, keys).await {
        tracing::warn!(%error, "the target could not be split in advance");
    }
}

async fn split_and_scatter(cluster: &Cluster, keys: Vec<Bytes>) -> Result<(), ClientError> {
    let ranges = cluster.retry(|| cluster.client.split(keys.clone())).await?;
    let ids: Vec<RangeId> = ranges.iter().map(|range| range.id).collect();
    // An empty list would scatter every range of the cluster.
    if ids.is_empty() {
        return Ok(());
    }
    let (admin, runtime) = (cluster.client.admin(), &cluster.runtime);
    let deadline = runtime.now() + SCATTER_WAIT;
    let mut is_done = cluster.retry(|| admin.scatter(&ids, false)).await?.done;
    while !is_done && runtime.now() < deadline {
        runtime.sleep(POLL_INTERVAL).await;
        is_done = admin.scatter(&ids, true).await?.done;
    }
    Ok(())
}
