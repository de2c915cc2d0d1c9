//! Prints settings in the syntax of the configuration file.

use std::time::Duration;

use cribwork_rpc::units::format_size;

use super::{Config, EngineConfig, LimitsConfig, LogConfig, LogFormat, NetworkLimits, RaftConfig};

type Listed = Vec<(&'static str, String)>;

impl Config {
    /// Every setting as a dotted key and a TOML value. Lines of `key = value` make a file with the same settings.
    pub fn settings(&self, network: &NetworkLimits) -> Vec<(&'static str, String)> {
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
        [top, of_engine(engine), of_raft(raft), of_limits(limits, network), log].concat()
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

fn of_limits(limits: &LimitsConfig, network: &NetworkLimits) -> Listed {
    let LimitsConfig {
        commands_in_flight_max,
        bytes_in_flight_max,
        stream_commands_max,
        latch_waiters_max,
        busy_backoff,
    } = *limits;
    let NetworkLimits {
        answer_bytes_max,
        answer_memory_max,
        batch_bytes_max,
        connections_max,
        snapshots_sent_max,
        snapshots_received_max,
        node_memory: _,
    } = *network;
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

/// A quoted string on one line, with every control character escaped.
pub(super) fn text(value: &str) -> String {
    let escape = |c: char| match c {
        '"' | '\\' => format!("\\{c}"),
        _ if c.is_control() => format!("\\u{:04X}", u32::from(c)),
        _ => c.to_string(),
    };
    format!("\"{}\"", value.chars().map(escape).collect::<String>())
}

pub(super) fn size(bytes: u64) -> String {
    text(&format_size(bytes))
}

pub(super) fn duration(value: Duration) -> String {
    text(&humantime::format_duration(value).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let (read, extra) = Config::parse(&lines.collect::<String>()).unwrap();
            // The memory is reported apart from the settings.
            let read_limits = NetworkLimits { node_memory: limits.node_memory, ..extra.limits };
            assert_eq!((read, read_limits), (config, limits));
        }
    }
}
