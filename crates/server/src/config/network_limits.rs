//! [`NetworkLimits`]: the limits on messages and connections in the `[limits]` table.

use cribwork_kv::MessageLimits;
use cribwork_multiraft::{SNAPSHOTS_RECEIVED_MAX, SNAPSHOTS_SENT_MAX};
use cribwork_rpc::ServerError;
use cribwork_rpc::units::field;
use serde::Deserialize;

/// With fewer connections, clients would evict the node's peers.
const CONNECTIONS_MIN: usize = 64;

/// Allowed limits on concurrent snapshots. With more, a transfer at the lowest `snapshot-rate` would time out.
const SNAPSHOTS: std::ops::RangeInclusive<usize> = 1..=32;

/// Allowed values of the message size limits: at least what every node accepts, at most what protobuf allows.
pub(super) const LARGE_MESSAGE_BYTES: std::ops::RangeInclusive<u64> = 16 << 20..=2 << 30;

/// Limits on messages and connections. They share their table with [`LimitsConfig`](super::LimitsConfig).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct NetworkLimits {
    /// Memory limit of one response.
    #[serde(deserialize_with = "field::size")]
    pub answer_bytes_max: u64,
    /// Memory limit of all responses that have not been sent yet.
    #[serde(deserialize_with = "field::size")]
    pub answer_memory_max: u64,
    /// Size limit of one `BatchCommands` message, and of all large ones that are being received.
    #[serde(deserialize_with = "field::size")]
    pub batch_bytes_max: u64,
    /// Maximum number of connections to the gRPC port, including those of peers.
    #[serde(deserialize_with = "field::count")]
    pub connections_max: usize,
    /// Maximum number of snapshots that the node sends at once, for small and for large ones each.
    #[doc(hidden)]
    #[serde(deserialize_with = "field::count")]
    pub snapshots_sent_max: usize,
    /// The same for those that it receives.
    #[doc(hidden)]
    #[serde(deserialize_with = "field::count")]
    pub snapshots_received_max: usize,
    /// The memory that the node was sized for. The limits that have no setting follow it.
    #[serde(skip, default = "default_memory")]
    pub(crate) node_memory: u64,
}

fn default_memory() -> u64 {
    super::sizing::DEFAULT_MEMORY
}

impl Default for NetworkLimits {
    fn default() -> Self {
        let limits = MessageLimits::default();
        Self {
            answer_bytes_max: limits.answer_bytes_max as u64,
            answer_memory_max: limits.answer_memory_max as u64,
            batch_bytes_max: limits.batch_bytes_max as u64,
            // go-ycsb opens 128 connections to each store; client-go opens six by default.
            connections_max: 8192,
            snapshots_sent_max: SNAPSHOTS_SENT_MAX,
            snapshots_received_max: SNAPSHOTS_RECEIVED_MAX,
            node_memory: default_memory(),
        }
    }
}

impl NetworkLimits {
    pub(crate) fn messages(&self) -> MessageLimits {
        let mut limits = MessageLimits::default();
        limits.answer_bytes_max = self.answer_bytes_max as usize;
        limits.answer_memory_max = self.answer_memory_max as usize;
        limits.batch_bytes_max = self.batch_bytes_max as usize;
        limits
    }

    pub(crate) fn check(&self) -> Result<(), ServerError> {
        let sizes = [
            ("answer-bytes-max", self.answer_bytes_max),
            ("batch-bytes-max", self.batch_bytes_max),
        ];
        if let Some((name, _)) = sizes.iter().find(|(_, size)| !LARGE_MESSAGE_BYTES.contains(size))
        {
            return Err(ServerError::Config(format!("limits.{name} must be from 16MiB to 2GiB")));
        }
        if self.connections_max < CONNECTIONS_MIN {
            let why = format!("limits.connections-max must be at least {CONNECTIONS_MIN}");
            return Err(ServerError::Config(why));
        }
        let counts = [
            ("snapshots-sent-max", self.snapshots_sent_max),
            ("snapshots-received-max", self.snapshots_received_max),
        ];
        if let Some((name, _)) = counts.iter().find(|(_, count)| !SNAPSHOTS.contains(count)) {
            return Err(ServerError::Config(format!("limits.{name} must be from 1 to 32")));
        }
        if self.answer_memory_max / 2 < self.answer_bytes_max {
            let why = "limits.answer-memory-max must be at least twice limits.answer-bytes-max";
            return Err(ServerError::Config(why.to_owned()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;

    #[test]
    fn the_table_is_shared_with_the_admission_limits() {
        let text = "[limits]\nconnections-max = 99\nlatch-waiters-max = 7";
        let (config, extra) = Config::parse(text).unwrap();
        assert_eq!((extra.limits.connections_max, config.limits.latch_waiters_max), (99, 7));
        assert!(Config::from_toml(text).unwrap_err().to_string().contains("connections-max"));
    }

    #[test]
    fn a_wrong_limit_is_refused_with_a_hint() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (line, hints) in [
            ("batch-bytes-max = '1MiB'", &["limits.batch-bytes-max"][..]),
            ("answer-bytes-max = '1GiB'", &["limits.answer-memory-max"]),
            ("snapshots-sent-max = 0", &["limits.snapshots-sent-max", "1 to 32"]),
            ("snapshots-received-max = 33", &["limits.snapshots-received-max"]),
            ("connections-max = 'many'", &["line 2"]),
            ("connection-max = 99", &["line 2", "`connections-max`", "`busy-backoff`"]),
        ] {
            std::fs::write(file.path(), format!("[limits]\n{line}")).unwrap();
            let refusal = Config::load(Some(file.path()), None).unwrap_err().to_string();
            assert!(hints.iter().all(|hint| refusal.contains(hint)), "{refusal}");
        }
    }
}
