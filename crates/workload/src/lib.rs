//! Workloads that put load on a cluster, measure it and, where possible, check its guarantees.
//!
//! * [`run_bank`] transfers money between accounts in transactions, then checks every response against the stored data.
//! * [`LiveBank`] does so slowly and without end, and audits the total.
//! * [`run_register`] reads, writes, deletes and compare-and-swaps single keys, and checks linearizability.
//! * [`run_append`] appends to lists in transactions, and checks their isolation.
//! * [`run_skew`] provokes the anomalies that snapshot isolation allows and serializability forbids.
//! * [`run_kv`] benchmarks single-key reads and writes in a closed loop; [`run_ycsb`] does so with the YCSB mixes.
//!
//! Modules, lowest first. Each imports only from those before it:
//!
//! * `error`, `options`, `keyspace`, `zipfian`, `retry`, `report`: what all workloads share.
//! * `setup`: splits a workload's keys into ranges before the load.
//! * `drive/`: runs the workers for a fixed time and produces a [`Summary`].
//! * `history/`: records operations and turns the checkers' verdicts into a report.
//! * `workloads/`: the six workloads.
//! * `compat`: deprecated names.
//!
//! Time and tasks come from the caller's [`cribwork_types::Runtime`], and random choices from a seed.

#![forbid(unsafe_code)]
// The print macros panic if the reader has gone.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may unwrap"))]

mod compat;
mod drive;
mod error;
mod history;
mod keyspace;
mod options;
mod report;
mod retry;
mod setup;
mod workloads;
mod zipfian;

#[allow(deprecated, reason = "released names")]
pub use compat::Terms;
#[doc(hidden)]
pub use drive::LoadStop;
pub use drive::Summary;
pub use error::WorkloadError;
pub use history::report::{CheckerVerdict, HistoryReport};
#[doc(hidden)]
pub use keyspace::KeyLayout;
pub use options::CommonOptions;
pub use report::{Anomalies, TransactionSettings, Verdict};
pub use workloads::append::{AppendOptions, run_append};
pub use workloads::bank::{BankOptions, BankReport, LiveBank, LiveBankStatus, run_bank};
pub use workloads::kv::{Api, Distribution, KvOptions, KvReport, run_kv};
pub use workloads::register::{RegisterOptions, run_register};
pub use workloads::skew::{SkewOptions, run_skew};
pub use workloads::ycsb::{CoreWorkload, YcsbOptions, YcsbReport, run_ycsb};
#[doc(hidden)]
pub use workloads::{
    append::run_append_on, bank::BankMethod, bank::run_bank_on, kv::run_kv_on,
    register::run_register_on, skew::run_skew_on, ycsb::run_ycsb_on,
};
