//! Prints settings in the syntax of the configuration file.

use crate::values::{duration, size, text};
use crate::{EngineConfig, Limits, LogConfig, LogFormat, NodeSettings, RaftConfig};

type Listed = Vec<(&'static str, String)>;

impl NodeSettings {
    /// The settings as dotted keys and TOML values, without those of `[console]` and `[trace]`.
    pub fn list(&self) -> Vec<(&'static str, String)> {
        // The patterns here name every field, so that a new setting cannot be left out.
        let Self {
            data_dir,
            listen,
            http,
            advertise,
            join,
            zone,
            rebuild_damaged,
            workers,
            engine,
            raft,
            limits,
            log: LogConfig { level, format },
            security,
            encryption,
            etcd,
            console: _,
            trace: _,
            memory: _,
            commit: _,
        } = self;
        let join: Vec<String> = join.iter().map(|address| text(address)).collect();
        let top = vec![
            ("data-dir", text(&data_dir.to_string_lossy())),
            ("listen", text(listen)),
            ("http", text(http)),
            ("advertise", text(advertise.as_deref().unwrap_or_default())),
            ("join", format!("[{}]", join.join(", "))),
            ("zone", text(zone)),
            ("rebuild-damaged", rebuild_damaged.to_string()),
            ("workers", workers.to_string()),
        ];
        let format = match format {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        };
        let log = vec![("log.level", text(level)), ("log.format", text(format))];
        let tables = [of_engine(engine), of_raft(raft), of_limits(limits), log];
        [
            top,
            tables.concat(),
            security.settings(),
            encryption.without_commands().settings(),
            etcd.settings(),
        ]
        .concat()
    }
}

fn of_engine(engine: &EngineConfig) -> Listed {
    let EngineConfig {
        block_cache,
        raft_memtable,
        data_memtable,
        memtables_max,
        wal_max,
        background_jobs,
        background_writes,
        open_files_max,
    } = *engine;
    vec![
        ("engine.block-cache", size(block_cache)),
        ("engine.raft-memtable", size(raft_memtable)),
        ("engine.data-memtable", size(data_memtable)),
        ("engine.memtables-max", size(memtables_max)),
        ("engine.wal-max", size(wal_max)),
        ("engine.background-jobs", background_jobs.to_string()),
        ("engine.background-writes", size(background_writes)),
        ("engine.open-files-max", open_files_max.to_string()),
    ]
}

fn of_raft(raft: &RaftConfig) -> Listed {
    let RaftConfig {
        lease,
        liveness_period,
        liveness_timeout,
        lease_renewal,
        transfer_timeout,
        log_entries_max,
        log_entries_kept,
        log_bytes_max,
        snapshot_rate,
    } = *raft;
    vec![
        ("raft.lease", duration(lease)),
        ("raft.liveness-period", duration(liveness_period)),
        ("raft.liveness-timeout", duration(liveness_timeout)),
        ("raft.lease-renewal", duration(lease_renewal)),
        ("raft.transfer-timeout", duration(transfer_timeout)),
        ("raft.log-entries-max", log_entries_max.to_string()),
        ("raft.log-entries-kept", log_entries_kept.to_string()),
        ("raft.log-bytes-max", size(log_bytes_max)),
        ("raft.snapshot-rate", size(snapshot_rate)),
    ]
}

fn of_limits(limits: &Limits) -> Listed {
    let Limits {
        commands_in_flight_max,
        bytes_in_flight_max,
        stream_commands_max,
        latch_waiters_max,
        busy_backoff,
        answer_bytes_max,
        answer_memory_max,
        batch_bytes_max,
        connections_max,
        snapshots_sent_max,
        snapshots_received_max,
        node_memory: _,
    } = *limits;
    vec![
        ("limits.commands-in-flight-max", commands_in_flight_max.to_string()),
        ("limits.bytes-in-flight-max", size(bytes_in_flight_max)),
        ("limits.stream-commands-max", stream_commands_max.to_string()),
        ("limits.latch-waiters-max", latch_waiters_max.to_string()),
        ("limits.busy-backoff", duration(busy_backoff)),
        ("limits.answer-bytes-max", size(answer_bytes_max)),
        ("limits.answer-memory-max", size(answer_memory_max)),
        ("limits.batch-bytes-max", size(batch_bytes_max)),
        ("limits.connections-max", connections_max.to_string()),
        ("limits.snapshots-sent-max", snapshots_sent_max.to_string()),
        ("limits.snapshots-received-max", snapshots_received_max.to_string()),
    ]
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Config;

    #[test]
    fn the_listing_reads_back_as_the_same_settings() {
        let (mut changed, extra) = Config::load(None, Some(1 << 30)).unwrap();
        changed.zone = "a \"b\"\\\n\u{1b}é".to_owned();
        changed.advertise = Some("[::1]:1".to_owned());
        changed.join = vec!["a:1".to_owned(), "b:2".to_owned()];
        changed.raft.lease = Duration::from_micros(1_500_001);
        changed.log.format = LogFormat::Json;
        for (config, limits) in [Default::default(), (changed, extra.limits)] {
            let settings = config.settings(&limits);
            assert!(!settings.iter().any(|(_, value)| value.contains(char::is_control)));
            let lines = settings.iter().map(|(key, value)| format!("{key} = {value}\n"));
            let mut read = NodeSettings::parse(&lines.collect::<String>()).unwrap();
            // The memory is reported apart from the settings.
            read.limits.node_memory = limits.node_memory;
            let (read, extra) = read.into_parts();
            assert_eq!((read, extra.limits), (config, limits));
        }
    }
}
