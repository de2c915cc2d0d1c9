//! A Cribwork node: one store, its services and its background jobs.
//!
//! A node opens its data directory and its ports. Once it is a member of a cluster, it runs `cribwork-multiraft`
//! for replication, `cribwork-kv` for the key-value service and `cribwork-pd` for the placement driver. Start one with
//! [`Node::start`]. All clocks, timers, threads and random numbers come from the runtime in [`NodeOptions`].
//!
//! The modules, lowest first. Each imports only from those above it in this table.
//!
//! | module | role |
//! | --- | --- |
//! | `config`, `identity`, `process_metrics`, `mutants` | settings, persisted node metadata, process usage, mutant logic |
//! | `log_queue`, `process_log` | the bounded queue of a log, and the one in front of stderr |
//! | `scan` | visits of all replicas, off the workers |
//! | `stream_windows` | the HTTP/2 window of each stream, which holds back a message that waits for memory |
//! | `security` | certificates, the security policy, which calls they admit, and the audit log |
//! | `net` | sockets and their limits |
//! | [`health`] | cluster health checks, shared with the command line |
//! | `lineage` | detection of stale and duplicate data directories |
//! | `workers` | store heartbeat, splits, garbage collection, consistency check, disk monitor |
//! | `state` | the state that services and tasks share |
//! | `inspect` | replicas, events, time series and log lines, for the console |
//! | `monitor` | the node's report about itself and its peers |
//! | `api` | the gRPC, HTTP and etcd ports |
//! | `node` | start, cluster initialisation, joining, shutdown and offline recovery |

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]

mod api;
mod compat;
mod config;
#[cfg(test)]
mod fuzz;
pub mod health;
mod identity;
mod inspect;
mod lineage;
mod log_queue;
mod monitor;
mod mutants;
mod net;
mod node;
#[doc(hidden)]
pub mod process_log;
mod process_metrics;
mod scan;
mod security;
mod state;
mod stream_windows;
#[cfg(test)]
mod tests;
mod workers;

#[doc(hidden)]
pub use api::etcd::etcd_routes;
pub use api::http::{LocalChannel, NodeHandle, PasswordCheck, Site, SitePort, Visitor};
pub use compat::{admin, kv, pd, place};
pub use config::{
    Config, ConsoleConfig, ConsoleMode, EngineConfig, EtcdConfig, EtcdNamespace, EtcdPortConfig,
    ExtraConfig, LimitsConfig, LogConfig, LogFormat, NetworkLimits, RaftConfig, SecurityConfig,
    TlsMode, TraceConfig,
};
pub use cribwork_rpc::{
    AddressBook, CODE_METADATA, HINT_METADATA, HybridClock, PeerClients, ServerError, StoreInfo,
    parse_duration, parse_size,
};
pub use cribwork_runtime::{TokioRuntime, tokio_runtime};
pub use inspect::logs::{recent_log_lines, record_log_event};
pub use net::{Accepted, Accepting, Dialing, Interceptor, Io, Listener, Network, TcpNetwork};
pub use node::{ClusterRecovery, Node, NodeOptions, RunningNode};
pub use security::{Authenticator, Login};
pub use state::FatalHook;
