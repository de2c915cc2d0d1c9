//! A format for histories of client operations, and the checkers that verify them.
//!
//! The simulator, the chaos tests and the benchmarks record the same [`History`]: JSON lines with one [`Operation`]
//! each. An operation has an invocation time, a completion time and an outcome, which may be unknown. [`check_all`]
//! runs the checkers that apply. Each returns a [`Verdict`] that names the operations behind each violation. A checker
//! that exhausts its budget reports that, and it does not count as a pass.
//!
//! | checker | what must hold |
//! | --- | --- |
//! | [`linearizable`] | raw operations on each key are linearizable |
//! | [`append`] | list-append transactions keep their isolation level |
//! | [`bank`] | the total of all balances is constant |
//! | [`long_fork`] | reads agree on the order of writes |
//! | [`acknowledged`] | acknowledged writes are in the final state |
//! | [`replay`] | transactions match the versions in a [`Dump`] |
//! | [`timestamps`] | timestamps are unique and increasing |
//! | [`watermark`] | observed numbers never decrease |
//! | [`fingerprints`] | replicas have equal checksums |
//!
//! The root modules define the formats. The folder `checkers` has one module per checker. The module [`etcd`] has
//! the history format and the checkers for the etcd API, and `one_shot` has those for one-shot transactions.
//!
//! The crate is pure: it uses no clock, threads or randomness, so the same history always gives the same report.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may unwrap"))]

mod blob;
mod checkers;
mod dump;
mod error;
pub mod etcd;
#[cfg(test)]
mod fuzz;
mod history;
mod list_value;
#[doc(hidden)]
pub mod one_shot;
mod options;
mod run;
mod verdict;

pub use blob::Blob;
pub use checkers::{
    acknowledged, append, bank, fingerprints, linearizable, long_fork, replay, timestamps,
    watermark,
};
pub use dump::{Dump, Version};
pub use error::CheckerError;
pub use history::{History, Isolation, Op, Operation, Outcome, Step, Txn};
pub use list_value::{decode_list, encode_list};
pub use options::Options;
pub use run::{Report, check_all};
pub use verdict::{VIOLATIONS_MAX, Verdict, Violation};
