//! The key-value service: TiKV's `tikvpb.Tikv` over the local replicas.
//!
//! ```text
//!  unary call ---+                                     point read, lease valid: served inline
//!                +--> dispatch --> context check ----> read:  snapshot, lease --> mvcc --> response
//!  batch      ---+                 (store, range,      write: latches --> snapshot --> mvcc --> propose
//!  stream                           replica)                  --> applied --> response
//! ```
//!
//! The modules, lowest first. Each imports only from those before it.
//!
//! * `sync`: locks and atomics that tests can schedule.
//! * `request/`: validation of requests, and error encoding in responses.
//! * `concurrency/`: latches, `max_ts`, in-memory locks and lock wait queues.
//! * `latency`, `metrics`, `parts`: the metrics, dependencies and limits of the service.
//! * [`trace`]: the stages of requests, the slow-request log, and the source of traces.
//! * `scheduler/`: admits, latches, evaluates and proposes commands; follower reads and closed timestamps.
//! * `commands/`: the raw and transactional commands.
//! * `api/`: the entry points: [`KvService`], the batch stream, and the [`gateway`] on a node's gRPC port.
//! * [`maintenance`]: operations for a node's background workers.
//! * `conflicts`: current lock waits and contended ranges, for the console.
//!
//! Invariants:
//! - A region error means that the request had no effect. A request that may have had one gets a failed RPC, or an
//!   error text that begins with [`UNDETERMINED`].
//! - A command holds its latches from its evaluation until this store knows the outcome of its proposal, even if the
//!   caller has gone away.
//! - A response that rests on a read (a value, a conflict, "already done") is sent only after the leader has confirmed
//!   that it led the range at the time of the read.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]

mod api;
mod commands;
mod concurrency;
mod conflicts;
#[cfg(test)]
mod fuzz;
mod latency;
pub mod maintenance;
mod metrics;
mod parts;
mod request;
mod scheduler;
mod sync;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
pub mod trace;

pub use api::gateway;
pub use api::service::KvService;
pub use concurrency::lock_waits::{BlockedRequest, LockWaits};
#[doc(hidden)]
pub use latency::LatencyHistogram;
pub use latency::{LATENCY_BUCKETS, Latencies, LatencyCounts};
pub use metrics::KvMetrics;
pub use parts::{KvLimits, KvParts, MessageLimits, RangeOps};
pub use request::failure::UNDETERMINED;
#[doc(hidden)]
pub use scheduler::one_round::RemoteReads;
