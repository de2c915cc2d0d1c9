//! Splits the target and spreads its ranges while they are empty, so that all nodes share the writes from the start.

use std::time::Duration;

use bytes::Bytes;
use cribwork_client::ClientError;
use cribwork_types::RangeId;

use crate::cluster::Cluster;

/// How long to wait for the ranges to be spread. After that, they move while they are being written.
const SCATTER_WAIT: Duration = Duration::from_secs(30);
const NOT_FOUND: &str = "CW-SERVER-NOT-FOUND";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A failure only slows the restore down, because ranges also split and move by themselves.
pub(super) async fn presplit(cluster: &Cluster, keys: Vec<Bytes>) {
    if let Err(error) = split_and_scatter(cluster, keys).await {
        tracing::warn!(%error, "the target could not be split and scattered in advance");
    }
}

async fn split_and_scatter(cluster: &Cluster, keys: Vec<Bytes>) -> Result<(), ClientError> {
    let ranges = cluster.retry(|| cluster.client.split(keys.clone())).await?;
    let ids: Vec<RangeId> = ranges.iter().map(|range| range.id).collect();
    // An empty list would scatter every range of the cluster.
    if ids.is_empty() {
        return Ok(());
    }
    let (admin, runtime) = (&cluster.admin, &cluster.runtime);
    let deadline = runtime.now() + SCATTER_WAIT;
    let mut has_begun = false;
    loop {
        let is_late = runtime.now() >= deadline;
        match cluster.retry(|| admin.scatter(&ids, has_begun)).await {
            Ok(progress) if progress.done || is_late => return Ok(()),
            Ok(_) => has_begun = true,
            // The placement driver learns of new ranges with the next heartbeat.
            Err(ClientError::Refused { server_code, .. })
                if server_code == NOT_FOUND && !has_begun && !is_late => {}
            Err(error) => return Err(error),
        }
        runtime.sleep(POLL_INTERVAL).await;
    }
}
