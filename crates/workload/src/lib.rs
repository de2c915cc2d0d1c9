//! Workloads that put load on a cluster, measure it and, where possible, check its guarantees.
//!
//! * [`run_bank`] transfers money between accounts in transactions, then checks every response against the stored data.
//! * [`run_register`] reads, writes, deletes and compare-and-swaps single keys, and checks linearizability.
//! * [`run_append`] appends to lists in transactions, and checks their isolation.
//! * [`run_skew`] provokes the anomalies that snapshot isolation allows and serializability forbids.
//! * [`run_kv`] benchmarks single-key reads and writes in a closed loop; [`run_ycsb`] does so with the YCSB mixes.
//!
//! Modules, lowest first. Each imports only from those before it:
//!
//! * `error`, `options`, `keyspace`, `zipfian`, `retry`: what all workloads share.
//! * `setup`: splits a workload's keys into ranges before the load.
//! * `drive/`: runs the workers for a fixed time and produces a [`Summary`].
//! * `history/`: records operations and turns the checkers' verdicts into a report.
//! * `workloads/`: the six workloads.
//!
//! Time and tasks come from the caller's [`cribwork_types::Runtime`], and random choices from a seed.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may unwrap"))]

mod append;
mod bank;
mod drive;
mod error;
mod gaps;
mod judgement;
mod keyspace;
mod kv;
mod meter;
mod options;
mod progress;
mod recorded;
mod register;
mod setup;
mod skew;
mod terms;
mod ycsb;
mod zipfian;

pub use append::{AppendOptions, run_append};
pub use bank::{BankOptions, BankReport, Verdict, run_bank};
pub use error::WorkloadError;
pub use judgement::{CheckerVerdict, HistoryReport};
pub use kv::{Api, Distribution, KvOptions, KvReport, run_kv};
pub use meter::Summary;
pub use options::CommonOptions;
pub use register::{RegisterOptions, run_register};
pub use skew::{Anomalies, SkewOptions, run_skew};
pub use terms::Terms;
pub use ycsb::{CoreWorkload, YcsbOptions, YcsbReport, run_ycsb};
