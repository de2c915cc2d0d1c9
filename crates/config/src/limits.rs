//! The `[limits]` table.

use std::time::Duration;

use cribwork_engine::DiskSpace;
use cribwork_kv::{KvLimits, MessageLimits};
use cribwork_multiraft::{SNAPSHOTS_RECEIVED_MAX, SNAPSHOTS_SENT_MAX};
use cribwork_rpc::ServerError;
use cribwork_rpc::units::field;
use serde::Deserialize;

/// The commands in flight take at most the volume divided by this. They are past the check for a full disk, so the
/// reserve must hold them, in the Raft log and as data.
const IN_FLIGHT_DIVISOR: u64 = 100;

/// A node whose memory is unknown is sized for this much.
const DEFAULT_MEMORY: u64 = 4 << 30;

/// With fewer connections, clients would evict the node's peers.
const CONNECTIONS_MIN: usize = 64;

/// Allowed limits on concurrent snapshots. With more, a transfer at the lowest `snapshot-rate` would time out.
const SNAPSHOTS: std::ops::RangeInclusive<usize> = 1..=32;

/// Allowed values of the message size limits: at least what every node accepts, at most what protobuf allows.
pub(super) const LARGE_MESSAGE_BYTES: std::ops::RangeInclusive<u64> = 16 << 20..=2 << 30;

/// [`LimitsConfig`](crate::LimitsConfig) and [`NetworkLimits`](crate::NetworkLimits) document the fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Limits {
    #[serde(deserialize_with = "field::count")]
    pub commands_in_flight_max: usize,
    #[serde(deserialize_with = "field::size")]
    pub bytes_in_flight_max: u64,
    #[serde(deserialize_with = "field::count")]
    pub stream_commands_max: usize,
    #[serde(deserialize_with = "field::count")]
    pub latch_waiters_max: usize,
    #[serde(deserialize_with = "field::duration")]
    pub busy_backoff: Duration,
    #[serde(deserialize_with = "field::size")]
    pub answer_bytes_max: u64,
    #[serde(deserialize_with = "field::size")]
    pub answer_memory_max: u64,
    #[serde(deserialize_with = "field::size")]
    pub batch_bytes_max: u64,
    #[serde(deserialize_with = "field::count")]
    pub connections_max: usize,
    #[serde(deserialize_with = "field::count")]
    pub snapshots_sent_max: usize,
    #[serde(deserialize_with = "field::count")]
    pub snapshots_received_max: usize,
    #[serde(skip)]
    pub(crate) node_memory: u64,
}

impl Default for Limits {
    fn default() -> Self {
        let (commands, limits) = (KvLimits::default(), MessageLimits::default());
        Self {
            commands_in_flight_max: commands.commands_in_flight_max,
            bytes_in_flight_max: commands.bytes_in_flight_max as u64,
            stream_commands_max: commands.stream_commands_max,
            latch_waiters_max: commands.latch_waiters_max,
            busy_backoff: Duration::from_millis(commands.busy_backoff_ms),
            answer_bytes_max: limits.answer_bytes_max as u64,
            answer_memory_max: limits.answer_memory_max as u64,
            batch_bytes_max: limits.batch_bytes_max as u64,
            // go-ycsb opens 128 connections to each store; client-go opens six by default.
            connections_max: 8192,
            snapshots_sent_max: SNAPSHOTS_SENT_MAX,
            snapshots_received_max: SNAPSHOTS_RECEIVED_MAX,
            node_memory: DEFAULT_MEMORY,
        }
    }
}

impl Limits {
    /// Converts the settings to the key-value service's limits.
    pub fn commands(&self) -> KvLimits {
        KvLimits {
            commands_in_flight_max: self.commands_in_flight_max.max(1),
            bytes_in_flight_max: self.bytes_in_flight_max.max(1) as usize,
            stream_commands_max: self.stream_commands_max.max(1),
            latch_waiters_max: self.latch_waiters_max,
            busy_backoff_ms: self.busy_backoff.as_millis() as u64,
        }
    }

    /// As [`Self::commands`], for a store on `disk`.
    pub fn commands_within(&self, disk: DiskSpace) -> KvLimits {
        let mut limits = self.commands();
        if disk.capacity_bytes > 0 {
            let message_bytes = *LARGE_MESSAGE_BYTES.start();
            let bytes = (disk.capacity_bytes / IN_FLIGHT_DIVISOR).max(message_bytes);
            if (bytes as usize) < limits.bytes_in_flight_max {
                tracing::info!(bytes, "lowered `limits.bytes-in-flight-max` to fit the volume");
                limits.bytes_in_flight_max = bytes as usize;
            }
        }
        limits
    }

    pub fn messages(&self) -> MessageLimits {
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
    use crate::{Config, NodeSettings};

    #[test]
    fn the_table_is_shared_with_the_admission_limits() {
        let text = "[limits]\nconnections-max = 99\nlatch-waiters-max = 7";
        let (config, extra) = NodeSettings::parse(text).unwrap().into_parts();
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
