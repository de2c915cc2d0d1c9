//! One Cribwork store process: the services of the node, and the life of the node around them.
//!
//! The node opens its data directory, listens, and, once it knows which cluster it belongs to, runs the
//! parts below it: `cribwork-multiraft` for replication, `cribwork-mvcc` for transactions,
//! `cribwork-placement` for placement. Every clock, timer, thread and random number of the process comes
//! from [`TokioRuntime`], the one module that may name them.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]

mod autosplit;
mod bootstrap;
mod compat;
mod config;
mod destroy;
mod disk;
mod doubts;
mod finisher;
#[cfg(test)]
mod fuzz;
mod gc;
mod grpc;
pub mod health;
mod http;
mod identity;
mod incoming;
mod intake;
mod join;
mod lineage;
mod loads;
mod loadsplit;
mod member;
mod monitor;
mod network;
mod node;
mod node_service;
mod node_state;
mod process_metrics;
mod ranges;
mod recover;
mod report;
mod sizes;
mod spare;
mod store;
#[cfg(test)]
mod tests;
mod verify;

pub use compat::{admin, kv, pd, place};
pub use config::{Config, EngineConfig, LimitsConfig, LogConfig, LogFormat, RaftConfig};
pub use cribwork_rpc::{
    AddressBook, CODE_METADATA, HINT_METADATA, HybridClock, PeerClients, ServerError, StoreInfo,
    parse_duration, parse_size,
};
pub use cribwork_runtime::{TokioRuntime, tokio_runtime};
pub use network::{Accepted, Accepting, Io, Listener, Network, TcpNetwork};
pub use node::{Node, NodeOptions, RunningNode};
pub use node_state::FatalHook;
pub use recover::ClusterRecovery;
