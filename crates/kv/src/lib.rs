//! The key-value service: TiKV's `tikvpb.Tikv` over the local replicas.
//!
//! ```text
//!  unary call ---+                                  point read, lease held: answered on the spot
//!                +--> start --> context check ----> read:  snapshot, lease --> mvcc --> answer
//!  stream of  ---+              (store, range,      write: latches --> snapshot --> mvcc --> propose
//!  batches                       replica)                  --> applied --> answer
//! ```
//!
//! * `context` checks for whom a request is; `failure` says what went wrong, and `answer` puts that
//!   where the answer to each call has room for it.
//!   Where that is depends on the client's `dialect`.
//! * `core` runs commands: admission, reads, latches, proposals. `read` collects answers under the node's memory `budget`.
//! * `gateway` is the service on the gRPC port. It reads batch streams with `inbound`, runs each in a `pump`, and sends
//!   answers with `outgoing`.
//! * `contention` counts by range how often transactions are in each other's way.
//! * `load` says which keys a request touched, for who splits busy ranges.
//! * `raw_*`, `txn_*`, `pessimistic`, `resolve`, `split` are the commands; `service` and `batch` their two
//!   ways in. Pessimistic locks wait for others in `lock_waits`; `key_hash` names keys in their deadlocks.
//! * `follower` reads where another replica leads, `settled` without asking that one.
//! * `relay` serves client-go at a follower when it ignores the leader hint.
//! * `max_ts` keeps readers and commits that a prewrite decides apart.
//! * `outwait` has a read wait for a lock that is just being removed here.
//! * `refresh` is what serializable transactions ask before they commit; it has a gRPC service of its own.
//!   `traces` answers there, too: what a transaction has left behind.
//!
//! Invariants:
//! - A region error says that the request certainly had no effect. What may have had one is answered
//!   by a failed RPC or by an error text that begins with [`UNDETERMINED`].
//! - Keys stay latched from the evaluation of a command until its fate is known here, even when the
//!   caller has gone away.
//! - Whatever is answered from what was read (a value, a conflict, "already done") is answered only
//!   after this replica proved that it led the range when it read.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]

mod api;
mod commands;
mod concurrency;
#[cfg(test)]
mod fuzz;
mod metrics;
mod parts;
mod request;
mod scheduler;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

pub use api::gateway;
pub use api::service::KvService;
pub use concurrency::lock_waits::LockWaits;
pub use metrics::KvMetrics;
pub use parts::{KvLimits, KvParts, RangeOps};
pub use request::failure::UNDETERMINED;
