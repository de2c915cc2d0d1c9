//! Splits the target and spreads its ranges while they are empty, so that all nodes share the writes from the start.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use cribwork_client::ClientError;
use cribwork_types::{RangeId, key};

use crate::cluster::Cluster;

/// How long to wait for the ranges to be spread. After that, they move while they are being written.
const SCATTER_WAIT: Duration = Duration::from_secs(30);
/// The same if they are split further afterwards. The new ranges stay where their parents are.
const PARENTS_WAIT: Duration = Duration::from_secs(300);
/// The most ranges that are scattered. More are split off these, which moves nothing.
const SCATTERED_MAX: usize = 512;
/// Splits in one call, which has one timeout.
const SPLITS_PER_CALL: usize = 256;
const NOT_FOUND: &str = "CW-SERVER-NOT-FOUND";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Splits at the ascending `bounds`. A failure only slows the restore down, because ranges also split and move by
/// themselves.
pub(super) async fn presplit(cluster: &Cluster, bounds: Vec<Bytes>) {
    if let Err(error) = split_and_scatter(cluster, bounds).await {
        tracing::warn!(%error, "the target could not be split and scattered in advance");
    }
}

async fn split_and_scatter(cluster: &Cluster, bounds: Vec<Bytes>) -> Result<(), ClientError> {
    let step = bounds.len().div_ceil(SCATTERED_MAX);
    if step <= 1 {
        return scatter(cluster, split(cluster, &bounds).await?, SCATTER_WAIT).await;
    }
    let coarse: Vec<Bytes> = bounds.iter().skip(step - 1).step_by(step).cloned().collect();
    let scattered = scatter(cluster, split(cluster, &coarse).await?, PARENTS_WAIT).await;
    split(cluster, &bounds).await?;
    scattered
}

/// Returns the ranges that the splits have created or shrunk.
async fn split(cluster: &Cluster, bounds: &[Bytes]) -> Result<Vec<RangeId>, ClientError> {
    let (client, mut ids) = (&cluster.client, BTreeSet::new());
    let (raw, mut encoded): (Vec<Bytes>, Vec<Bytes>) =
        bounds.iter().cloned().partition(|bound| key::is_raw_bound(bound));
    for keys in raw.chunks(SPLITS_PER_CALL) {
        match cluster.retry(|| client.split_raw(keys.iter().cloned())).await {
            Ok(ranges) => ids.extend(ranges.into_iter().map(|range| range.id)),
            // Below the feature level of raw bounds, the next encodings have to do.
            Err(error) => {
                tracing::warn!(%error, "the target could not be split between raw keys");
                encoded.extend_from_slice(&raw);
                break;
            }
        }
    }
    let mut encoded: BTreeSet<Bytes> = encoded.iter().map(|it| key::user_bound(it)).collect();
    // No split is possible at the empty key.
    encoded.remove(&Bytes::new());
    for keys in Vec::from_iter(encoded).chunks(SPLITS_PER_CALL) {
        let ranges = cluster.retry(|| client.split(keys.iter().cloned())).await?;
        ids.extend(ranges.into_iter().map(|range| range.id));
    }
    Ok(ids.into_iter().collect())
}

async fn scatter(cluster: &Cluster, ids: Vec<RangeId>, wait: Duration) -> Result<(), ClientError> {
    // An empty list would scatter every range of the cluster.
    if ids.is_empty() {
        return Ok(());
    }
    let (admin, runtime) = (&cluster.admin, &cluster.runtime);
    let deadline = runtime.now() + wait;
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
