//! Checks that the target of a restore can store deadlines.

use std::time::Duration;

use cribwork_client::ClientError;
use cribwork_types::FeatureLevel;

use crate::cluster::Cluster;

/// How long a cluster that was just created may take to reach its feature level.
const LEVEL_WAIT_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

// Only some users may ask for the level. But all may ask whether the history has an id, which shows the same.
const _: () = assert!(FeatureLevel::APPLICATIONS.0 == FeatureLevel::HISTORY.0);

pub(super) async fn require_deadlines(cluster: &Cluster) -> Result<(), ClientError> {
    let end = cluster.runtime.now() + LEVEL_WAIT_MAX;
    while cluster.history_now().await?.is_none() {
        if cluster.runtime.now() >= end {
            return Err(ClientError::Refused {
                server_code: "CW-SERVER-NOT-AGREED".to_owned(),
                message: format!(
                    "the backup has values with deadlines, which the cluster cannot store below feature level {}",
                    FeatureLevel::APPLICATIONS
                ),
                advice:
                    "nothing was written; upgrade all nodes, and turn the setting hold_features off"
                        .to_owned(),
                retryable: false,
            });
        }
        cluster.runtime.sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
