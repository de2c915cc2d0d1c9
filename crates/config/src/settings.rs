//! [`NodeSettings`]: all settings of a node, in the shape of its file.

use std::path::PathBuf;

use cribwork_rpc::ServerError;
use cribwork_rpc::units::field;
use serde::Deserialize;

use crate::values::{check_address, is_wildcard};
use crate::{
    ConsoleConfig, EncryptionConfig, EngineConfig, EtcdConfig, Limits, LogConfig, RaftConfig,
    SecurityConfig, TraceConfig,
};

/// Maximum number of addresses in a join list.
const JOIN_MAX: usize = 256;
/// Maximum number of worker threads.
const WORKERS_MAX: usize = 256;

/// A new setting goes here. [`Config`](crate::Config) and [`ExtraConfig`](crate::ExtraConfig) document the fields.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct NodeSettings {
    pub data_dir: PathBuf,
    #[serde(deserialize_with = "field::address")]
    pub listen: String,
    #[serde(deserialize_with = "field::address")]
    pub http: String,
    #[serde(deserialize_with = "field::optional_address")]
    pub advertise: Option<String>,
    #[serde(deserialize_with = "field::addresses")]
    pub join: Vec<String>,
    pub zone: String,
    #[serde(deserialize_with = "field::boolean")]
    pub rebuild_damaged: bool,
    #[serde(deserialize_with = "field::count")]
    pub workers: usize,
    pub engine: EngineConfig,
    pub raft: RaftConfig,
    pub limits: Limits,
    pub log: LogConfig,
    pub security: SecurityConfig,
    pub encryption: EncryptionConfig,
    pub etcd: EtcdConfig,
    pub console: ConsoleConfig,
    pub trace: TraceConfig,
    #[serde(deserialize_with = "crate::memory::field")]
    pub memory: Option<u64>,
    #[serde(skip)]
    pub commit: &'static str,
}

impl Default for NodeSettings {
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
            limits: Limits::default(),
            log: LogConfig::default(),
            security: SecurityConfig::default(),
            encryption: EncryptionConfig::default(),
            etcd: EtcdConfig::default(),
            console: ConsoleConfig::default(),
            trace: TraceConfig::default(),
            memory: None,
            commit: "",
        }
    }
}

impl NodeSettings {
    /// Validates the settings beyond their types. The error names the invalid one.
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
        self.encryption.check(&self.data_dir)?;
        self.engine.check()?;
        self.raft.check()?;
        self.limits.check()?;
        self.etcd.check_beside([&self.listen, &self.http], self.advertise.as_ref())
    }
}
