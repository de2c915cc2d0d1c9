//! A Cribwork node: one store, its services and its background jobs.
//!
//! A node opens its data directory and its ports. Once it is a member of a cluster, it runs `cribwork-multiraft`
//! for replication, `cribwork-kv` for the key-value service and `cribwork-pd` for the placement driver, and the jobs of
//! `cribwork-workers`. Start one with [`Node::start`].
//! All clocks, timers, threads and random numbers come from the runtime in [`NodeOptions`].
//!
//! The modules, lowest first. Each imports only from those above it in this table.
//!
//! | module | role |
//! | --- | --- |
//! | `process_log` | the bounded queue in front of stderr |
//! | `lineage` | detection of stale and duplicate data directories |
//! | `state` | the state that services and tasks share |
//! | `inspect` | replicas, events, time series and log lines, for the console |
//! | `monitor` | the node's report about itself and its peers |
//! | `api` | the gRPC and HTTP ports |
//! | `node` | start, cluster initialisation, joining, shutdown and offline recovery |

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]

mod api;
mod compat;
#[cfg(test)]
mod fuzz;
mod inspect;
mod lineage;
mod monitor;
mod node;
#[doc(hidden)]
pub mod process_log;
mod state;
#[cfg(test)]
mod tests;

pub use api::http::{LocalChannel, NodeHandle, PasswordCheck, Site, SitePort, Visitor};
pub use compat::{admin, health, kv, pd, place};
pub use cribwork_config::{
    Config, ConsoleConfig, ConsoleMode, EncryptionConfig, EngineConfig, EtcdConfig, EtcdNamespace,
    EtcdPortConfig, ExtraConfig, LimitsConfig, LogConfig, LogFormat, NetworkLimits, RaftConfig,
    SecurityConfig, TlsMode, TraceConfig,
};
#[doc(hidden)]
pub use cribwork_etcdport::etcd_routes;
pub use cribwork_net::{
    Accepted, Accepting, Dialing, Interceptor, Io, Listener, Network, TcpNetwork,
};
pub use cribwork_rpc::{
    AddressBook, CODE_METADATA, HINT_METADATA, HybridClock, PeerClients, ServerError, StoreInfo,
    parse_duration, parse_size,
};
pub use cribwork_runtime::{TokioRuntime, tokio_runtime};
pub use cribwork_security::{Authenticator, Login};
pub use inspect::logs::{recent_log_lines, record_log_event};
pub use node::{ClusterRecovery, Node, NodeOptions, RunningNode};
pub use state::FatalHook;
