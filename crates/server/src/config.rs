//! Settings of one node. The command line merges them: flags override the environment, which overrides the file.
//!
//! The file is TOML. An unknown key is an error, because silently ignoring a misspelt setting is worse than not
//! starting. Durations are written `500ms`, sizes `64MiB`.

mod console;
mod etcd;
mod etcd_port;
mod listing;
#[cfg(target_os = "linux")]
mod machine;
mod memory;
mod network_limits;
mod security;
mod sizing;
mod sources;
mod trace;

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use cribwork_engine::{DiskSpace, EngineOptions};
use cribwork_kv::KvLimits;
use cribwork_multiraft::MultiRaftOptions;
use cribwork_rpc::ServerError;
use cribwork_rpc::units::field;
use cribwork_types::StoreId;
use serde::Deserialize;

pub use self::console::{ConsoleConfig, ConsoleMode};
pub use self::etcd::{EtcdConfig, EtcdNamespace};
pub use self::etcd_port::EtcdPortConfig;
pub use self::network_limits::NetworkLimits;
pub use self::security::{SecurityConfig, TlsMode};
pub(crate) use self::sizing::InboundLimits;
pub use self::trace::TraceConfig;

/// Maximum number of addresses in a join list.
const JOIN_MAX: usize = 256;
/// Maximum number of worker threads.
const WORKERS_MAX: usize = 256;

/// At a lower rate, the receiver of a snapshot could time out waiting for the sender.
const SNAPSHOT_RATE_MIN: u64 = 1 << 20;

/// RocksDB's auto-tuned rate limiter may drop to a twentieth of the setting, refilled 100 times a second. With a lower
/// setting, the limiter itself would stall flushes.
const BACKGROUND_WRITES_MIN: u64 = 16 << 20;

/// The smallest memtable that RocksDB uses. A smaller cache or log size almost certainly lacks its unit.
const ENGINE_SIZE_MIN: u64 = 64 << 10;

/// The commands in flight take at most the volume divided by this. They are past the check for a full disk, so the
/// reserve must hold them, in the Raft log and as data.
const IN_FLIGHT_DIVISOR: u64 = 100;

/// The settings of a node that are not in [`Config`]. Programs build that type by literals, so it cannot gain fields.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ExtraConfig {
    /// The keys of `[limits]` that [`LimitsConfig`] does not have.
    pub limits: NetworkLimits,
    /// The `[security]` table.
    pub security: SecurityConfig,
    /// The `[etcd]` table.
    pub etcd: EtcdConfig,
    /// The `[console]` table, for the program that mounts the console on the node.
    pub console: ConsoleConfig,
    /// The `[trace]` table, for the program that exports the node's traces.
    pub trace: TraceConfig,
    /// The setting `memory` in bytes, if it is given. [`Config::load`] has already sized the other settings for it.
    #[doc(hidden)]
    pub memory: Option<u64>,
    /// The commit that the node reports. The program sets it, so that a new commit rebuilds no library.
    #[doc(hidden)]
    pub commit: &'static str,
}

impl ExtraConfig {
    /// Validates `config`, and the limits and etcd ports that go with it.
    pub(crate) fn check(&self, config: &Config) -> Result<(), ServerError> {
        config.check()?;
        self.limits.check()?;
        self.etcd.check(config)
    }
}

/// The basic settings of a node; [`ExtraConfig`] has the others. The defaults do not depend on the machine;
/// [`Config::load`] sizes them for its memory and cores.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Config {
    /// Data directory of the store. It is created if it does not exist.
    pub data_dir: PathBuf,
    /// `host:port` of the gRPC port. Port 0 picks a free port.
    #[serde(deserialize_with = "field::address")]
    pub listen: String,
    /// `host:port` of the HTTP port. Port 0 picks a free port.
    #[serde(deserialize_with = "field::address")]
    pub http: String,
    /// `host:port` at which clients and other nodes reach the gRPC port. Defaults to the address that `listen` was
    /// bound to. Required if `listen` is a wildcard.
    #[serde(deserialize_with = "field::optional_address")]
    pub advertise: Option<String>,
    /// gRPC addresses of any nodes of the cluster; may include this node. For a new cluster, list all initial nodes in
    /// the order of their store ids.
    #[serde(deserialize_with = "field::addresses")]
    pub join: Vec<String>,
    /// Failure domain, used for replica placement. Empty means none.
    pub zone: String,
    /// If true, a damaged store is moved aside at startup and the node rejoins its cluster as a new, empty store. If
    /// false, the node refuses to start, or exits when it detects the damage.
    #[serde(deserialize_with = "field::boolean")]
    pub rebuild_damaged: bool,
    /// Number of worker threads. One uses the least CPU on small machines.
    #[serde(deserialize_with = "field::count")]
    pub workers: usize,
    /// Storage engine settings.
    pub engine: EngineConfig,
    /// Raft timeouts and log limits.
    pub raft: RaftConfig,
    /// Admission limits.
    pub limits: LimitsConfig,
    /// Logging to stderr.
    pub log: LogConfig,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            data_dir: PathBuf::from("cribwork-data"),
            listen: "127.0.0.1:20160".to_owned(),
            http: "127.0.0.1:20180".to_owned(),
            advertise: None,
            join: Vec::new(),
            zone: String::new(),
            rebuild_damaged: false,
            workers: 1,
            engine: EngineConfig::default(),
            raft: RaftConfig::default(),
            limits: LimitsConfig::default(),
            log: LogConfig::default(),
        }
    }
}

/// Storage engine settings. Sizes are in bytes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct EngineConfig {
    /// Size of the cache of blocks read from disk.
    #[serde(deserialize_with = "field::size")]
    pub block_cache: u64,
    /// Memtable size of the Raft log.
    #[serde(deserialize_with = "field::size")]
    pub raft_memtable: u64,
    /// Memtable size of every other column family. Those for raw values and for long values get twice as much.
    #[serde(deserialize_with = "field::size")]
    pub data_memtable: u64,
    /// Limit on the total size of all memtables.
    #[serde(deserialize_with = "field::size")]
    pub memtables_max: u64,
    /// Size limit of the write-ahead log.
    #[serde(deserialize_with = "field::size")]
    pub wal_max: u64,
    /// Number of flush and compaction threads.
    #[serde(deserialize_with = "field::count")]
    pub background_jobs: u16,
    /// Rate limit of flushes and compactions, in bytes per second.
    #[serde(deserialize_with = "field::size")]
    pub background_writes: u64,
    /// Maximum number of open table files.
    #[serde(deserialize_with = "field::count")]
    pub open_files_max: u32,
}

impl From<EngineOptions> for EngineConfig {
    fn from(options: EngineOptions) -> Self {
        Self {
            block_cache: options.block_cache_bytes as u64,
            raft_memtable: options.raft_memtable_bytes as u64,
            data_memtable: options.data_memtable_bytes as u64,
            memtables_max: options.memtables_bytes_max as u64,
            wal_max: options.wal_bytes_max,
            background_jobs: options.background_jobs.clamp(1, i32::from(u16::MAX)) as u16,
            background_writes: options.background_bytes_per_s_max,
            open_files_max: options.open_files_max.max(0) as u32,
        }
    }
}

impl Default for EngineConfig {
    fn default() -> Self {
        EngineOptions::default().into()
    }
}

impl EngineConfig {
    /// Converts the settings to the engine's options.
    pub fn options(&self) -> EngineOptions {
        EngineOptions {
            block_cache_bytes: self.block_cache as usize,
            raft_memtable_bytes: self.raft_memtable as usize,
            data_memtable_bytes: self.data_memtable as usize,
            memtables_bytes_max: self.memtables_max as usize,
            wal_bytes_max: self.wal_max,
            background_jobs: i32::from(self.background_jobs),
            background_bytes_per_s_max: self.background_writes,
            open_files_max: i32::try_from(self.open_files_max).unwrap_or(i32::MAX),
        }
    }

    fn check(&self) -> Result<(), ServerError> {
        // RocksDB reads zero as "no cache" or "no limit", but a memtable cannot have size zero.
        let sizes = [
            ("block-cache", self.block_cache, true),
            ("raft-memtable", self.raft_memtable, false),
            ("data-memtable", self.data_memtable, false),
            ("memtables-max", self.memtables_max, true),
            ("wal-max", self.wal_max, true),
        ];
        for (name, bytes, may_be_zero) in sizes {
            if bytes < ENGINE_SIZE_MIN && !(may_be_zero && bytes == 0) {
                return Err(ServerError::Config(format!(
                    "engine.{name} is {bytes} bytes and must be at least 64KiB: add a unit, as in \"64MiB\""
                )));
            }
        }
        if self.background_writes < BACKGROUND_WRITES_MIN {
            let why = "engine.background-writes must be at least 16MiB";
            return Err(ServerError::Config(why.to_owned()));
        }
        Ok(())
    }
}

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

    fn check(&self) -> Result<(), ServerError> {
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

/// Admission limits. Requests over a limit are rejected, and the client retries after a backoff.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct LimitsConfig {
    /// Maximum number of commands in flight, over all clients.
    #[serde(deserialize_with = "field::count")]
    pub commands_in_flight_max: usize,
    /// Maximum total size of the keys and values of the commands in flight.
    #[serde(deserialize_with = "field::size")]
    pub bytes_in_flight_max: u64,
    /// Maximum number of commands in flight on one `BatchCommands` stream.
    #[serde(deserialize_with = "field::count")]
    pub stream_commands_max: usize,
    /// Maximum number of commands that wait for latches.
    #[serde(deserialize_with = "field::count")]
    pub latch_waiters_max: usize,
    /// Backoff suggested to a client whose request was rejected.
    #[serde(deserialize_with = "field::duration")]
    pub busy_backoff: Duration,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        let limits = KvLimits::default();
        Self {
            commands_in_flight_max: limits.commands_in_flight_max,
            bytes_in_flight_max: limits.bytes_in_flight_max as u64,
            stream_commands_max: limits.stream_commands_max,
            latch_waiters_max: limits.latch_waiters_max,
            busy_backoff: Duration::from_millis(limits.busy_backoff_ms),
        }
    }
}

impl LimitsConfig {
    /// Converts the settings to the key-value service's limits.
    pub fn options(&self) -> KvLimits {
        KvLimits {
            commands_in_flight_max: self.commands_in_flight_max.max(1),
            bytes_in_flight_max: self.bytes_in_flight_max.max(1) as usize,
            stream_commands_max: self.stream_commands_max.max(1),
            latch_waiters_max: self.latch_waiters_max,
            busy_backoff_ms: self.busy_backoff.as_millis() as u64,
        }
    }

    /// As [`Self::options`], for a store on `disk`.
    pub(crate) fn options_within(&self, disk: DiskSpace) -> KvLimits {
        let mut limits = self.options();
        if disk.capacity_bytes > 0 {
            let message_bytes = *network_limits::LARGE_MESSAGE_BYTES.start();
            let bytes = (disk.capacity_bytes / IN_FLIGHT_DIVISOR).max(message_bytes);
            if (bytes as usize) < limits.bytes_in_flight_max {
                tracing::info!(bytes, "lowered `limits.bytes-in-flight-max` to fit the volume");
                limits.bytes_in_flight_max = bytes as usize;
            }
        }
        limits
    }
}

/// Logging to stderr.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct LogConfig {
    /// A level, or a filter such as `info,cribwork_multiraft=debug`.
    #[serde(deserialize_with = "field::log_level")]
    pub level: String,
    /// Format of log lines.
    pub format: LogFormat,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self { level: "info".to_owned(), format: LogFormat::Text }
    }
}

/// Format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl FromStr for LogFormat {
    type Err = String;

    /// Parses `text` (or its alias `human`) and `json`, ignoring case.
    fn from_str(text: &str) -> Result<Self, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            "text" | "human" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err(format!("{text:?} is not a log format: use human (or text) or json")),
        }
    }
}

impl<'de> Deserialize<'de> for LogFormat {
    fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        String::deserialize(input)?.parse().map_err(serde::de::Error::custom)
    }
}

impl Config {
    /// The machine's memory in bytes, or the lowest limit of this process's cgroups (v1 or v2) if that is less. `None`
    /// on systems other than Linux.
    pub fn available_memory() -> Option<u64> {
        #[cfg(target_os = "linux")]
        return machine::available(&|path| std::fs::read_to_string(path).ok());
        #[cfg(not(target_os = "linux"))]
        None
    }

    /// Validates the settings beyond their types. A node calls this when it starts.
    ///
    /// # Errors
    /// [`ServerError::Config`], which names the invalid setting.
    pub fn check(&self) -> Result<(), ServerError> {
        let fail = |why: String| Err(ServerError::Config(why));
        if self.data_dir.as_os_str().is_empty() {
            return fail("data-dir is required".to_owned());
        }
        if !(1..=WORKERS_MAX).contains(&self.workers) {
            return fail(format!("workers must be between 1 and {WORKERS_MAX}"));
        }
        if self.rebuild_damaged && self.join.is_empty() {
            return fail("rebuild-damaged needs join, to find the cluster again".to_owned());
        }
        if self.join.len() > JOIN_MAX {
            return fail(format!("join lists more than {JOIN_MAX} addresses"));
        }
        check_address("listen", &self.listen)?;
        check_address("http", &self.http)?;
        self.advertise.iter().try_for_each(|address| check_address("advertise", address))?;
        self.join.iter().try_for_each(|address| check_address("join", address))?;
        if self.advertise.is_none() && is_wildcard(&self.listen) {
            let listen = &self.listen;
            return fail(format!("advertise is required, because listen is {listen}"));
        }
        if self.advertise.as_deref().is_some_and(|it| is_wildcard(it) || it.ends_with(":0")) {
            return fail("advertise must be an address that other nodes can reach".to_owned());
        }
        self.engine.check()?;
        self.raft.check()
    }
}

/// Only a `Config` built in code can fail this check: the parsers already normalise addresses to `HOST:PORT`.
fn check_address(setting: &str, address: &str) -> Result<(), ServerError> {
    let is_plain = !address.contains(|c: char| c == '/' || c.is_whitespace());
    match address.rsplit_once(':').map(|(host, port)| (host, port.parse::<u16>())) {
        Some((host, Ok(_))) if is_plain && !host.is_empty() => Ok(()),
        _ => Err(ServerError::Config(format!("{setting}: {address:?} is not HOST:PORT"))),
    }
}

/// True if the address binds to all interfaces.
fn is_wildcard(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    matches!(host, "0.0.0.0" | "[::]" | "*")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(text: &str) -> String {
        Config::from_toml(text).and_then(|config| config.check()).unwrap_err().to_string()
    }

    #[test]
    fn reads_all_kinds_of_settings() {
        let config = Config::from_toml(
            r#"
            data-dir = "/var/lib/cribwork"
            listen = "0.0.0.0:1"
            advertise = "a.example:1"
            join = ["a.example:1", "b.example:1"]
            [engine]
            block-cache = "64MiB"
            wal-max = 1048576
            [raft]
            lease = "900ms"
            [log]
            format = "json"
            "#,
        )
        .unwrap();
        config.check().unwrap();
        assert_eq!(config.engine.block_cache, 64 << 20);
        assert_eq!(config.engine.wal_max, 1 << 20);
        assert_eq!(config.engine.options().data_memtable_bytes, 16 << 20, "the default");
        assert_eq!(config.raft.options(StoreId(3)).lease, Duration::from_millis(900));
        assert_eq!(config.log.format, LogFormat::Json);
        assert_eq!(Config::from_toml("").unwrap(), Config::default());
        Config::default().check().unwrap();
    }

    #[test]
    fn the_file_accepts_the_same_values_as_flags() {
        let plain =
            "listen = 'a:1'\njoin = ['a:1', 'b:2']\nrebuild-damaged = true\nlog.level = 'warn'";
        for text in [
            "listen = 'http://a:1/'\njoin = 'a:1, b:2,'\nrebuild-damaged = 'Yes'\nlog.level = 'WARNING'",
            "listen = ' a:1'\nadvertise = ''\njoin = ['a:1,b:2', '', 'a:1']\nrebuild-damaged = 1\n\
             log = { level = 'warn', format = 'Human' }",
        ] {
            assert_eq!(
                Config::from_toml(text).unwrap(),
                Config::from_toml(plain).unwrap(),
                "{text}"
            );
        }
        assert_eq!(Config::from_toml("workers = '2'").unwrap().workers, 2);
        assert!(message("engine.background-jobs = 65536").contains("too large"));
        for line in ["log.level = 'loud'", "rebuild-damaged = 2", "join = ['a:1', 2]", "http = 80"]
        {
            let refusal = message(&format!("\n{line}"));
            assert!(refusal.contains("line 2") && refusal.contains(line), "{refusal}");
        }
    }

    #[test]
    fn a_small_volume_limits_the_bytes_in_flight() {
        let mib = |capacity_mib: u64| {
            let disk = DiskSpace { capacity_bytes: capacity_mib << 20, available_bytes: 0 };
            LimitsConfig::default().options_within(disk).bytes_in_flight_max >> 20
        };
        assert_eq!([1000, 10_000, 100_000, 0].map(mib), [16, 100, 512, 512]);
    }

    #[test]
    fn errors_name_the_line_and_the_key() {
        let misspelt = message("listen = \"a:1\"\nzoen = \"x\"");
        assert!(misspelt.contains("line 2") && misspelt.contains("zoen"), "{misspelt}");
        let unit = message("[raft]\n\nlease = \"700\"");
        assert!(unit.contains("line 3") && unit.contains("500ms"), "{unit}");
        let size = message("[engine]\nblock-cache = \"lots\"");
        assert!(size.contains("line 2") && size.contains("64MiB"), "{size}");
        assert!(message("workers = -1").contains("line 1"));
    }

    #[test]
    fn checks_what_types_cannot() {
        assert!(message("listen = \"0.0.0.0:20160\"").contains("advertise"));
        assert!(message("listen = \"20160\"").contains("HOST:PORT"));
        assert!(message("join = [\"a\"]").contains("HOST:PORT"));
        assert!(message("advertise = 'a:0'").contains("advertise"));
        assert!(message("engine.block-cache = 512").contains("engine.block-cache"));
        assert!(message("engine.data-memtable = 0").contains("engine.data-memtable"));
        Config::from_toml("engine.block-cache = 0").unwrap().check().unwrap();
        let url = Config { join: vec!["http://a:1".to_owned()], ..Config::default() };
        assert!(url.check().unwrap_err().to_string().contains("join"));
        assert!(message("workers = 0").contains("workers"));
        assert!(message("rebuild-damaged = true").contains("join"));
        assert!(message("[engine]\nbackground-writes = 1024").contains("background-writes"));
        assert!(message("[raft]\nlease = \"10ms\"").contains("raft.lease"));
        assert!(message("[raft]\nsnapshot-rate = \"1KiB\"").contains("snapshot-rate"));
        assert!(message("[raft]\nliveness-timeout = \"1ms\"").contains("liveness"));
    }
}
