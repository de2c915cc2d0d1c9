//! The rules of an etcd namespace: its rows, and what each request reads and writes. No clock, randomness or I/O
//! besides reads of one engine snapshot. See `docs/contributing/design/etcd.md`.
//!
//! A [`Draft`] is a snapshot plus the writes of the requests that were evaluated on it. Replies lack their values,
//! because old log rows may be on other stores: [`Answer::missing`] says where they are, and [`fill`] inserts them.
//!
//! Modules, lowest first:
//! * `failure`, `limits`, `interval`, [`keys`]: errors, limits, intervals of user keys, and the keys of rows.
//! * `validate`: checks that need no data.
//! * `rows`, `draft`: reading and writing rows.
//! * `range`, `write`, `deletion`, `alarms`, `txn`, `leases`, `history`, `accounts`, `clear`, `import`: the requests.
//! * `recovery`: after a loss of quorum.
//! * `evaluate`: dispatch. `staging`: revisions that take several Raft entries. `log`, `values`: reading the log.

#![forbid(unsafe_code)]

mod accounts;
mod alarms;
mod clear;
mod deletion;
mod draft;
mod evaluate;
mod failure;
mod history;
mod import;
mod interval;
pub mod keys;
mod leases;
pub mod limits;
mod log;
mod range;
mod recovery;
mod rows;
mod staging;
#[cfg(test)]
mod tests;
mod txn;
mod validate;
mod values;
mod write;

#[doc(hidden)]
pub use accounts::stored_accounts;
pub use cribwork_proto::etcd::cribwork::relay::answer::Reply;
pub use cribwork_proto::etcd::cribwork::relay::call::Request;
pub use cribwork_proto::etcd::cribwork::relay::{Answer, FailureKind};
pub use cribwork_proto::etcd::cribwork::rows::{Change, Position, State, Version};
#[doc(hidden)]
pub use deletion::unpack;
pub use draft::{Conditions, Draft, Inputs, LeaseEvent, Stop};
#[doc(hidden)]
pub use draft::{ReplyBudget, counted_bytes, stored_bytes, stored_state, used_bytes};
#[doc(hidden)]
pub use evaluate::is_serializable;
pub use evaluate::{grows, writes};
pub use failure::Failure;
pub use history::Garbage;
#[doc(hidden)]
pub use history::Purge;
pub use interval::{from_wire, interval, to_wire};
pub use leases::next_page;
#[doc(hidden)]
pub use log::read_values;
pub use log::{change_bytes, position_of, read_log, read_value, revision_of};
pub use range::pair;
pub use staging::Commit;
pub use txn::visit_keys;
#[doc(hidden)]
pub use validate::RequestLimits;
pub use validate::validate;
pub use values::fill;
