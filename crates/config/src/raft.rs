//! The `[raft]` table.

use std::time::Duration;

use cribwork_multiraft::MultiRaftOptions;
use cribwork_rpc::ServerError;
use cribwork_rpc::units::field;
use cribwork_types::StoreId;
use serde::Deserialize;

/// At a lower rate, the receiver of a snapshot could time out waiting for the sender.
const SNAPSHOT_RATE_MIN: u64 = 1 << 20;

/// Raft timeouts and log limits. They must be the same on all nodes of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct RaftConfig {
    /// Leader lease: how long a follower refuses votes after its leader's last message, and so how long a leader may
    /// serve without a response from a quorum.
    #[serde(deserialize_with = "field::duration")]
    pub lease: Duration,
    /// Interval between store liveness heartbeats.
    #[serde(deserialize_with = "field::duration")]
    pub liveness_period: Duration,
    /// A store that sends no liveness heartbeat for this long is considered dead.
    #[serde(deserialize_with = "field::duration")]
    pub liveness_timeout: Duration,
    /// Interval at which a leader that only serves reads renews its lease.
    #[serde(deserialize_with = "field::duration")]
    pub lease_renewal: Duration,
    /// Timeout of a leadership transfer.
    #[serde(deserialize_with = "field::duration")]
    pub transfer_timeout: Duration,
    /// Number of entries at which a range's log is compacted.
    #[serde(deserialize_with = "field::count")]
    pub log_entries_max: u64,
    /// Number of entries that log compaction keeps for slow followers.
    #[serde(deserialize_with = "field::count")]
    pub log_entries_kept: u64,
    /// Size in bytes at which a range's log is compacted.
    #[serde(deserialize_with = "field::size")]
    pub log_bytes_max: u64,
    /// Rate limit of outgoing snapshots, in bytes per second; 0 for no limit.
    #[serde(deserialize_with = "field::size")]
    pub snapshot_rate: u64,
}

impl Default for RaftConfig {
    fn default() -> Self {
        let options = MultiRaftOptions::new(StoreId(0));
        Self {
            lease: options.lease,
            liveness_period: options.liveness_period,
            liveness_timeout: options.liveness_timeout,
            lease_renewal: options.lease_renewal,
            transfer_timeout: options.transfer_timeout,
            log_entries_max: options.log_entries_max,
            log_entries_kept: options.log_entries_kept,
            log_bytes_max: options.log_bytes_max,
            snapshot_rate: options.snapshot_bytes_per_second,
        }
    }
}

impl RaftConfig {
    /// Converts the settings to the Multi-Raft options of `store`.
    pub fn options(&self, store: StoreId) -> MultiRaftOptions {
        MultiRaftOptions {
            lease: self.lease,
            liveness_period: self.liveness_period,
            liveness_timeout: self.liveness_timeout,
            lease_renewal: self.lease_renewal,
            transfer_timeout: self.transfer_timeout,
            log_entries_max: self.log_entries_max,
            log_entries_kept: self.log_entries_kept,
            log_bytes_max: self.log_bytes_max,
            snapshot_bytes_per_second: self.snapshot_rate,
            ..MultiRaftOptions::new(store)
        }
    }

    pub(crate) fn check(&self) -> Result<(), ServerError> {
        let zero = [
            ("raft.lease", self.lease),
            ("raft.liveness-period", self.liveness_period),
            ("raft.lease-renewal", self.lease_renewal),
            ("raft.transfer-timeout", self.transfer_timeout),
        ];
        if let Some((name, _)) = zero.iter().find(|(_, value)| value.is_zero()) {
            return Err(ServerError::Config(format!("{name} must not be zero")));
        }
        if self.liveness_timeout < self.liveness_period * 2 {
            let why = "raft.liveness-timeout must be at least twice raft.liveness-period";
            return Err(ServerError::Config(why.to_owned()));
        }
        if (1..SNAPSHOT_RATE_MIN).contains(&self.snapshot_rate) {
            let why = "raft.snapshot-rate must be 0, for no limit, or at least 1MiB";
            return Err(ServerError::Config(why.to_owned()));
        }
        if self.lease_renewal * 2 > self.lease {
            let why = "raft.lease must be at least twice raft.lease-renewal";
            return Err(ServerError::Config(why.to_owned()));
        }
        Ok(())
    }
}
