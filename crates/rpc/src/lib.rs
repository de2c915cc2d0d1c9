//! What the gRPC services of a node share.
//!
//! Modules, lowest first:
//!
//! - `error`: [`ServerError`] and its encoding as a gRPC status.
//! - [`feed_error`]: the errors of the change feed and its cursors.
//! - `task`: [`detached`], for work that outlives a cancelled request.
//! - `auth_error`: the errors of rights, quotas and the audit log.
//! - [`units`]: parsers for durations, sizes, addresses and log levels.
//! - [`dialect`]: which kind of client sent a request.
//! - `clock`: [`HybridClock`], the node's wall clock, checked against its peers.
//! - [`connection_limiter`]: limits on the connections and open requests of a port.
//! - `admission`: which requests run, wait or are refused, and the memory of their responses.
//! - `addresses`: the [`AddressBook`] of all stores.
//! - `peer_clients`: [`PeerClients`], the connections to them.
//! - `records`: what a node stores about itself and its cluster.
//! - `stream_windows`: the HTTP/2 window of each stream, which holds back a message that waits for memory.
//! - `log_queue`, `process_metrics`: the bounded queue of a log, and the process's use of resources.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]

mod addresses;
#[doc(hidden)]
pub mod admission;
mod auth_error;
mod clock;
pub mod connection_limiter;
pub mod dialect;
mod error;
pub mod feed_error;
#[doc(hidden)]
pub mod keyspace_error;
#[doc(hidden)]
pub mod log_queue;
mod peer_clients;
#[doc(hidden)]
pub mod process_metrics;
#[doc(hidden)]
pub mod records;
#[doc(hidden)]
pub mod stream_windows;
mod task;
pub mod units;

pub use addresses::{AddressBook, OverTls, StoreInfo};
pub use clock::HybridClock;
pub use error::{CODE_METADATA, HINT_METADATA, STALE_CODE, STALE_HINT, ServerError};
pub use peer_clients::PeerClients;
pub use task::detached;
pub use units::{parse_duration, parse_size};
