//! What the load generators for etcd and PostgreSQL share. `../README.md` describes the comparison.
//!
//! Each generator prints one JSON line on stdout, with the field names of `cribwork workload`'s report.

#![forbid(unsafe_code)]
#![allow(
    clippy::disallowed_methods,
    reason = "a load generator measures real time, and no simulator ever runs it"
)]

pub mod bank;
pub mod etcd;
pub mod tally;
