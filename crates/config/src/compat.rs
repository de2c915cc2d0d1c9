//! The released forms of the settings. Programs build [`Config`] by literals, so it cannot gain fields.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cribwork_kv::KvLimits;
use cribwork_rpc::ServerError;
use cribwork_rpc::units::{self, field};
use serde::Deserialize;

use crate::sources::{in_file, printable, read};
use crate::{
    ConsoleConfig, EncryptionConfig, EngineConfig, EtcdConfig, Limits, LogConfig, NodeSettings,
    RaftConfig, SecurityConfig, TraceConfig, memory,
};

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

/// The settings of a node that are not in [`Config`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ExtraConfig {
    /// The keys of `[limits]` that [`LimitsConfig`] does not have.
    pub limits: NetworkLimits,
    /// The `[security]` table.
    pub security: SecurityConfig,
    /// The `[encryption]` table.
    pub encryption: EncryptionConfig,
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

/// Limits on messages and connections. They share their table with [`LimitsConfig`].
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
    #[serde(skip)]
    pub(crate) node_memory: u64,
}

impl NodeSettings {
    /// Joins the released forms.
    pub fn from_parts(config: Config, extra: ExtraConfig) -> Self {
        let Config {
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
            log,
            limits,
        } = config;
        let ExtraConfig {
            limits: network,
            security,
            encryption,
            etcd,
            console,
            trace,
            memory,
            commit,
        } = extra;
        let limits = Limits::from_parts(&limits, network);
        Self {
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
            log,
            limits,
            security,
            encryption,
            etcd,
            console,
            trace,
            memory,
            commit,
        }
    }

    pub(crate) fn into_parts(self) -> (Config, ExtraConfig) {
        let (limits, network) = self.limits.into_parts();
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
            log,
            ..
        } = self;
        let Self { security, encryption, etcd, console, trace, memory, commit, .. } = self;
        (
            Config {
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
                log,
                limits,
            },
            ExtraConfig {
                limits: network,
                security,
                encryption,
                etcd,
                console,
                trace,
                memory,
                commit,
            },
        )
    }
}

impl Limits {
    fn from_parts(first: &LimitsConfig, second: NetworkLimits) -> Self {
        Self {
            commands_in_flight_max: first.commands_in_flight_max,
            bytes_in_flight_max: first.bytes_in_flight_max,
            stream_commands_max: first.stream_commands_max,
            latch_waiters_max: first.latch_waiters_max,
            busy_backoff: first.busy_backoff,
            answer_bytes_max: second.answer_bytes_max,
            answer_memory_max: second.answer_memory_max,
            batch_bytes_max: second.batch_bytes_max,
            connections_max: second.connections_max,
            snapshots_sent_max: second.snapshots_sent_max,
            snapshots_received_max: second.snapshots_received_max,
            node_memory: second.node_memory,
        }
    }

    fn into_parts(self) -> (LimitsConfig, NetworkLimits) {
        let first = LimitsConfig {
            commands_in_flight_max: self.commands_in_flight_max,
            bytes_in_flight_max: self.bytes_in_flight_max,
            stream_commands_max: self.stream_commands_max,
            latch_waiters_max: self.latch_waiters_max,
            busy_backoff: self.busy_backoff,
        };
        let second = NetworkLimits {
            answer_bytes_max: self.answer_bytes_max,
            answer_memory_max: self.answer_memory_max,
            batch_bytes_max: self.batch_bytes_max,
            connections_max: self.connections_max,
            snapshots_sent_max: self.snapshots_sent_max,
            snapshots_received_max: self.snapshots_received_max,
            node_memory: self.node_memory,
        };
        (first, second)
    }
}

impl Default for Config {
    fn default() -> Self {
        NodeSettings::default().into_parts().0
    }
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Limits::default().into_parts().0
    }
}

impl Default for NetworkLimits {
    fn default() -> Self {
        Limits::default().into_parts().1
    }
}

impl LimitsConfig {
    /// Converts the settings to the key-value service's limits.
    pub fn options(&self) -> KvLimits {
        Limits::from_parts(self, NetworkLimits::default()).commands()
    }
}

impl EtcdConfig {
    /// Validates the settings, also against the ports of `config`. A node calls this when it starts.
    ///
    /// # Errors
    /// [`ServerError::Config`], which names the invalid setting.
    pub fn check(&self, config: &Config) -> Result<(), ServerError> {
        self.check_beside([&config.listen, &config.http], config.advertise.as_ref())
    }
}

impl Config {
    /// Parses settings from TOML text. Omitted settings keep their defaults. Those of [`ExtraConfig`] are refused,
    /// because the caller would start a node without them.
    ///
    /// # Errors
    /// [`ServerError::Config`], with the line and column.
    pub fn from_toml(text: &str) -> Result<Self, ServerError> {
        toml::from_str(text).map_err(|error| ServerError::Config(printable(&error)))
    }

    /// As [`Config::from_toml`], from a file.
    ///
    /// # Errors
    /// [`ServerError::File`], or [`ServerError::Config`] that names file, line and column.
    pub fn from_file(path: &Path) -> Result<Self, ServerError> {
        toml::from_str(&read(path)?).map_err(|error| in_file(path, &error))
    }

    /// Reads all settings from a file, if there is one, and sizes the caches and budgets that it omits for `memory`
    /// bytes, usually [`Config::available_memory`]. It also sizes the threads for the available cores. Without
    /// `memory`, all of these keep their defaults. The file's own setting `memory` takes precedence.
    ///
    /// # Errors
    /// As [`Config::from_file`], and [`ServerError::Config`] if the file's caches cannot fit into `memory`, or its
    /// [`NetworkLimits`] are invalid.
    pub fn load(
        path: Option<&Path>,
        memory: Option<u64>,
    ) -> Result<(Self, ExtraConfig), ServerError> {
        Self::load_with_override(path, memory, None)
    }

    /// As [`Config::load`]. `chosen` overrides the file's setting `memory`.
    ///
    /// # Errors
    /// As [`Config::load`].
    #[doc(hidden)]
    pub fn load_with_override(
        path: Option<&Path>,
        available: Option<u64>,
        chosen: Option<u64>,
    ) -> Result<(Self, ExtraConfig), ServerError> {
        NodeSettings::load(path, available, chosen).map(NodeSettings::into_parts)
    }

    /// Parses `HOST:PORT` or a URL such as `http://HOST:PORT/`, and returns `HOST:PORT`.
    ///
    /// # Errors
    /// A message that quotes the text and says what is wrong with it.
    pub fn parse_address(text: &str) -> Result<String, String> {
        units::parse_address(text)
    }

    /// Reads addresses that are separated by commas, semicolons or spaces. Repeated ones are dropped.
    ///
    /// # Errors
    /// As [`Config::parse_address`].
    pub fn parse_addresses(text: &str) -> Result<Vec<String>, String> {
        units::parse_addresses(text)
    }

    /// As [`Config::parse_addresses`], for the nodes that a client connects to. These are HTTP URLs: a path is
    /// ignored, and the port is 80 if none is given.
    ///
    /// # Errors
    /// As [`Config::parse_address`].
    pub fn parse_endpoints(text: &str) -> Result<Vec<String>, String> {
        units::parse_endpoints(text)
    }

    /// Parses `true`, `on`, `yes` or `1`, or their opposites, ignoring case.
    ///
    /// # Errors
    /// A message that quotes the text and lists the accepted values.
    pub fn parse_bool(text: &str) -> Result<bool, String> {
        units::parse_bool(text)
    }

    /// Parses a log level, or a list such as `info,cribwork_client=debug`, and returns it as a `tracing` filter.
    ///
    /// # Errors
    /// A message that quotes the text and lists the levels.
    pub fn parse_log_level(text: &str) -> Result<String, String> {
        units::parse_log_level(text)
    }

    /// Parses an amount of memory such as `2GiB` or `50%`.
    ///
    /// # Errors
    /// A message that quotes the text and says what is wrong with it.
    #[doc(hidden)]
    pub fn parse_memory(text: &str) -> Result<u64, String> {
        memory::bytes(text, Self::available_memory())
    }

    /// The machine's memory in bytes, or the lowest limit of this process's cgroups (v1 or v2) if that is less. `None`
    /// on systems other than Linux.
    pub fn available_memory() -> Option<u64> {
        memory::available()
    }

    /// Validates the settings beyond their types. A node calls this when it starts.
    ///
    /// # Errors
    /// [`ServerError::Config`], which names the invalid setting.
    pub fn check(&self) -> Result<(), ServerError> {
        NodeSettings::from_parts(self.clone(), ExtraConfig::default()).check()
    }

    /// The bytes that all caches, queues and budgets take if they are full at the same time.
    pub fn memory_budget(&self, limits: &NetworkLimits) -> u64 {
        self.with_limits(limits).memory_budget()
    }

    /// Every setting as a dotted key and a TOML value. Lines of `key = value` make a file with the same settings.
    pub fn settings(&self, network: &NetworkLimits) -> Vec<(&'static str, String)> {
        self.with_limits(network).list()
    }

    fn with_limits(&self, limits: &NetworkLimits) -> NodeSettings {
        NodeSettings::from_parts(
            self.clone(),
            ExtraConfig { limits: *limits, ..ExtraConfig::default() },
        )
    }
}
