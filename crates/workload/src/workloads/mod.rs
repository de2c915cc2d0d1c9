//! The workloads. Each has its options, its `run_*` function and a worker for the driver.
//!
//! - `bank`: transfers between accounts, checked against receipts.
//! - `register`: single-key operations, checked for linearizability.
//! - `append`: list appends, checked for dependency cycles.
//! - `skew`: write skew, phantoms and the read-only anomaly.
//! - `kv`, `ycsb`: benchmarks, which check nothing.

pub(crate) mod append;
pub(crate) mod bank;
pub(crate) mod kv;
pub(crate) mod register;
pub(crate) mod skew;
pub(crate) mod ycsb;
