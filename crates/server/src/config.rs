//! Settings of one node. The command line merges them: flags over environment over file.
//!
//! The file is TOML; a key that nobody knows is an error, because a misspelt setting that is silently
//! ignored is worse than a node that does not start. Durations are written `500ms`, sizes `64MiB`.

mod listing;
mod machine;
mod sizing;
mod sources;

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use cribwork_engine::EngineOptions;
use cribwork_multiraft::MultiRaftOptions;
use cribwork_types::StoreId;
use serde::Deserialize;

use cribwork_kv::KvLimits;
use cribwork_rpc::ServerError;
use cribwork_rpc::units::field;

/// Most addresses in a join list.
const JOIN_MAX: usize = 256;
/// Most threads that serve tasks.
const WORKERS_MAX: usize = 256;

/// Slower, and the receiver of a snapshot could take its sender for dead.
const SNAPSHOT_RATE_MIN: u64 = 1 << 20;

/// RocksDB may go down to a twentieth of it, in hundred portions a second. Less would be held up by its own pace.
const BACKGROUND_WRITES_MIN: u64 = 16 << 20;

/// The smallest memtable that RocksDB uses. A smaller cache or log is a number that lacks its unit.
const ENGINE_SIZE_MIN: u64 = 64 << 10;

/// With fewer connections, clients would push out the peers of the node.
const CONNECTIONS_MIN: usize = 64;

/// What the largest message may be set to: no less than every node accepts, and no more than protobuf allows.
const LARGE_MESSAGE_BYTES: std::ops::RangeInclusive<u64> = 16 << 20..=2 << 30;

/// All settings of a node. The defaults do not depend on the machine; [`Config::load`] sizes them for its memory.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Config {
    /// Directory of the store; made if there is none.
    pub data_dir: PathBuf,
    /// `host:port` of the gRPC port. Port 0 takes a free one.
    #[serde(deserialize_with = "field::address")]
    pub listen: String,
    /// `host:port` of the HTTP port. Port 0 takes a free one.
    #[serde(deserialize_with = "field::address")]
    pub http: String,
    /// `host:port` under which others reach the gRPC port; by default what `listen` became. Must be
    /// given if `listen` is a wildcard.
    #[serde(deserialize_with = "field::optional_address")]
    pub advertise: Option<String>,
    /// gRPC addresses of any nodes of the cluster, this one included or not. For a new cluster: of
    /// all its first nodes, in the order of their store ids.
    #[serde(deserialize_with = "field::addresses")]
    pub join: Vec<String>,
    /// Failure domain, for placement; empty for none.
    pub zone: String,
    /// A store that is damaged is set aside, and the node joins its cluster as a new one, with nothing.
    /// Otherwise it does not start, or ends when it meets the damage.
    #[serde(deserialize_with = "field::boolean")]
    pub rebuild_damaged: bool,
    /// Threads that serve tasks. One is the cheapest on small machines.
    #[serde(deserialize_with = "field::count")]
    pub workers: usize,
    /// Sizes of the storage engine.
    pub engine: EngineConfig,
    /// Times of replication.
    pub raft: RaftConfig,
    /// How much work the node takes on at once.
    pub limits: LimitsConfig,
    /// What the node writes to stderr.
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

/// Sizes of the storage engine, bytes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct EngineConfig {
    /// Cache of blocks read from disk.
    #[serde(deserialize_with = "field::size")]
    pub block_cache: u64,
    /// Memtable of the Raft log.
    #[serde(deserialize_with = "field::size")]
    pub raft_memtable: u64,
    /// Memtable of every other column family; those of raw and of long values have twice as much.
    #[serde(deserialize_with = "field::size")]
    pub data_memtable: u64,
    /// All memtables together.
    #[serde(deserialize_with = "field::size")]
    pub memtables_max: u64,
    /// The write-ahead log.
    #[serde(deserialize_with = "field::size")]
    pub wal_max: u64,
    /// Threads that flush and compact.
    #[serde(deserialize_with = "field::count")]
    pub background_jobs: u16,
    /// Bytes that they may write a second.
    #[serde(deserialize_with = "field::size")]
    pub background_writes: u64,
    /// Table files kept open.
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
    /// As the engine wants them.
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
        // To RocksDB, zero means no cache or no limit, but it has no meaning for a memtable.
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
                    "engine.{name} is {bytes} bytes and must be at least 64KiB: give a unit, as in \"64MiB\""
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

/// Times of replication. The same on all nodes of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct RaftConfig {
    /// How long a follower refuses votes after its leader's last message, and a leader may serve
    /// without hearing from a majority.
    #[serde(deserialize_with = "field::duration")]
    pub lease: Duration,
    /// Period of the messages by which nodes see each other alive.
    #[serde(deserialize_with = "field::duration")]
    pub liveness_period: Duration,
    /// A node not heard from for this long is taken for dead.
    #[serde(deserialize_with = "field::duration")]
    pub liveness_timeout: Duration,
    /// How often the lease of a leader that only serves reads is renewed.
    #[serde(deserialize_with = "field::duration")]
    pub lease_renewal: Duration,
    /// How long a transfer of leadership may take.
    #[serde(deserialize_with = "field::duration")]
    pub transfer_timeout: Duration,
    /// Log entries of one range after which its log is cut.
    #[serde(deserialize_with = "field::count")]
    pub log_entries_max: u64,
    /// Entries that stay for slow followers when a log is cut.
    #[serde(deserialize_with = "field::count")]
    pub log_entries_kept: u64,
    /// Bytes of one range's log after which it is cut.
    #[serde(deserialize_with = "field::size")]
    pub log_bytes_max: u64,
    /// Bytes of snapshots that the node sends a second; 0 for no limit.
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
    /// As the groups of `store` want them.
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

/// How much work the node takes on at once; over it requests are told to come back later.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct LimitsConfig {
    /// Commands of all clients that may be under way.
    #[serde(deserialize_with = "field::count")]
    pub commands_in_flight_max: usize,
    /// Bytes of keys and values that these may hold together.
    #[serde(deserialize_with = "field::size")]
    pub bytes_in_flight_max: u64,
    /// Commands of one batch stream that may be under way.
    #[serde(deserialize_with = "field::count")]
    pub stream_commands_max: usize,
    /// Commands that may wait for others on the same keys.
    #[serde(deserialize_with = "field::count")]
    pub latch_waiters_max: usize,
    /// What a refused client is told to wait.
    #[serde(deserialize_with = "field::duration")]
    pub busy_backoff: Duration,
    /// Memory that one answer may take.
    #[serde(deserialize_with = "field::size")]
    pub answer_bytes_max: u64,
    /// Memory that all answers may take until they are sent.
    #[serde(deserialize_with = "field::size")]
    pub answer_memory_max: u64,
    /// Size of one `BatchCommands` message, and of all large ones that are arriving.
    #[serde(deserialize_with = "field::size")]
    pub batch_bytes_max: u64,
    /// Connections of the gRPC port, peers included.
    #[serde(deserialize_with = "field::count")]
    pub connections_max: usize,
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
            answer_bytes_max: limits.answer_bytes_max as u64,
            answer_memory_max: limits.answer_memory_max as u64,
            batch_bytes_max: limits.batch_bytes_max as u64,
            // go-ycsb opens 128 to each store, and a client-go with its defaults six.
            connections_max: 8192,
        }
    }
}

impl LimitsConfig {
    /// As the key-value service wants them.
    pub fn options(&self) -> KvLimits {
        KvLimits {
            commands_in_flight_max: self.commands_in_flight_max.max(1),
            bytes_in_flight_max: self.bytes_in_flight_max.max(1) as usize,
            stream_commands_max: self.stream_commands_max.max(1),
            latch_waiters_max: self.latch_waiters_max,
            busy_backoff_ms: self.busy_backoff.as_millis() as u64,
            answer_bytes_max: self.answer_bytes_max as usize,
            answer_memory_max: self.answer_memory_max as usize,
            batch_bytes_max: self.batch_bytes_max as usize,
        }
    }

    fn check(&self) -> Result<(), ServerError> {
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
        if self.answer_memory_max / 2 < self.answer_bytes_max {
            let why = "limits.answer-memory-max must be at least twice limits.answer-bytes-max";
            return Err(ServerError::Config(why.to_owned()));
        }
        Ok(())
    }
}

/// What the node writes to stderr.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct LogConfig {
    /// A level, or a filter such as `info,cribwork_multiraft=debug`.
    #[serde(deserialize_with = "field::log_level")]
    pub level: String,
    /// Lines for people or for machines.
    pub format: LogFormat,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self { level: "info".to_owned(), format: LogFormat::Text }
    }
}

/// The form of a log line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

impl FromStr for LogFormat {
    type Err = String;

    /// Reads `text`, which is also called `human`, or `json`, in any case.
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
    /// Checks what the types cannot: called by [`crate::Node::start`].
    ///
    /// # Errors
    /// [`ServerError::Config`] that names the setting.
    pub fn check(&self) -> Result<(), ServerError> {
        let fail = |why: String| Err(ServerError::Config(why));
        if self.data_dir.as_os_str().is_empty() {
            return fail("data-dir must be given".to_owned());
        }
        if !(1..=WORKERS_MAX).contains(&self.workers) {
            return fail(format!("workers must be between 1 and {WORKERS_MAX}"));
        }
        if self.rebuild_damaged && self.join.is_empty() {
            return fail("rebuild-damaged needs join, to find the cluster again".to_owned());
        }
        if self.join.len() > JOIN_MAX {
            return fail(format!("join names more than {JOIN_MAX} addresses"));
        }
        check_address("listen", &self.listen)?;
        check_address("http", &self.http)?;
        self.advertise.iter().try_for_each(|address| check_address("advertise", address))?;
        self.join.iter().try_for_each(|address| check_address("join", address))?;
        if self.advertise.is_none() && is_wildcard(&self.listen) {
            let listen = &self.listen;
            return fail(format!("advertise must be given, because listen is {listen}"));
        }
        if self.advertise.as_deref().is_some_and(|it| is_wildcard(it) || it.ends_with(":0")) {
            return fail("advertise must be an address that others can reach".to_owned());
        }
        self.engine.check()?;
        self.limits.check()?;
        self.raft.check()
    }
}

/// For a `Config` that a program has built: parsed settings are `HOST:PORT` already.
fn check_address(setting: &str, address: &str) -> Result<(), ServerError> {
    let is_plain = !address.contains(|c: char| c == '/' || c.is_whitespace());
    match address.rsplit_once(':').map(|(host, port)| (host, port.parse::<u16>())) {
        Some((host, Ok(_))) if is_plain && !host.is_empty() => Ok(()),
        _ => Err(ServerError::Config(format!("{setting}: {address:?} is not HOST:PORT"))),
    }
}

/// True if the address stands for all addresses of the machine.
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
    fn the_file_takes_what_flags_take() {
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
        assert!(message("[limits]\nbatch-bytes-max = \"1MiB\"").contains("batch-bytes-max"));
        assert!(message("[limits]\nanswer-bytes-max = \"1GiB\"").contains("answer-memory-max"));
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
