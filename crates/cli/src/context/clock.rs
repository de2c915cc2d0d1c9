//! Compares the times in arguments with the cluster's clock.

use std::time::Duration;

use cribwork_backup::describe_ts;
use cribwork_client::{Client, ClientError};
use cribwork_types::Timestamp;

use super::Context;
use crate::args::time::Time;

/// How far a time may be ahead of the cluster for a command to wait for it. The current time of this machine, as in
/// `--at "$(date -Ins)"`, often is a little ahead.
const LEAD_MS_MAX: u64 = 1000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLLS_MAX: u32 = 40;

impl Context {
    /// The cluster's current timestamp, after a short wait if `time` is about to pass.
    pub(crate) async fn now_after(
        &self,
        client: &Client,
        time: Option<Time>,
    ) -> Result<Timestamp, ClientError> {
        let mut now = client.timestamp().await?;
        let Some(Time::UnixMs(ms)) = time else { return Ok(now) };
        for _ in 0..POLLS_MAX {
            if ms.checked_sub(now.physical_ms()).is_none_or(|lead| lead > LEAD_MS_MAX) {
                break;
            }
            self.runtime.sleep(POLL_INTERVAL).await;
            now = client.timestamp().await?;
        }
        Ok(now)
    }

    /// The timestamp of a read with this `--at`. It is never in the future, where a commit could still change the
    /// snapshot.
    pub(crate) async fn read_ts(
        &self,
        client: &Client,
        at: Option<Time>,
    ) -> Result<Timestamp, ClientError> {
        let now = self.now_after(client, at).await?;
        let Some(ts) = at.map(|at| at.on_cluster(now)) else { return Ok(now) };
        let invalid = |why| Err(ClientError::Invalid { what: "--at", why });
        let wanted = describe_ts(ts);
        if ts > now {
            return invalid(format!(
                "{wanted} is in the future; the cluster's time is {}",
                describe_ts(now)
            ));
        }
        let safe_point = client.gc_safe_point().await?;
        if ts < safe_point {
            return invalid(format!(
                "{wanted} is before the GC safe point, {}; the setting gc_life_time decides how long \
                 versions are kept",
                describe_ts(safe_point)
            ));
        }
        Ok(ts)
    }
}
