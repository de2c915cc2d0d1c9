//! Settings of one node. The command line merges them: flags override the environment, which overrides the file.
//!
//! The file is TOML. An unknown key is an error, because silently ignoring a misspelt setting is worse than not
//! starting. Durations are written `500ms`, sizes `64MiB`.
//!
//! A node reads one type, `NodeSettings`. `compat` has the two released types that programs pass, and converts them.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]
#![doc(hidden)]

mod compat;
mod console;
mod encryption;
mod engine;
mod etcd;
mod etcd_port;
#[cfg(test)]
mod fuzz;
mod limits;
mod listing;
mod log;
#[cfg(target_os = "linux")]
mod machine;
mod memory;
mod raft;
mod security;
mod settings;
mod sizing;
mod sources;
#[cfg(test)]
mod tests;
mod trace;
mod values;

pub use compat::{Config, ExtraConfig, LimitsConfig, NetworkLimits};
pub use console::{ConsoleConfig, ConsoleMode};
pub use encryption::EncryptionConfig;
pub use engine::EngineConfig;
pub use etcd::{EtcdConfig, EtcdNamespace};
pub use etcd_port::EtcdPortConfig;
pub use limits::Limits;
pub use log::{LogConfig, LogFormat};
pub use raft::RaftConfig;
pub use security::{SecurityConfig, TlsMode};
pub use settings::NodeSettings;
pub use sizing::InboundLimits;
pub use trace::TraceConfig;
