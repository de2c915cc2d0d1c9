//! The types that the reports of several workloads share.

use cribwork_client::{Isolation, Mode, TransactionOptions};
use serde::Serialize;

/// Mode and isolation, as a report prints them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct TransactionSettings {
    /// `optimistic`, `pessimistic` or `one-shot`.
    pub mode: &'static str,
    /// `snapshot` or `serializable`.
    pub isolation: &'static str,
}

impl From<TransactionOptions> for TransactionSettings {
    fn from(options: TransactionOptions) -> Self {
        Self {
            mode: match options.mode {
                Mode::Optimistic => "optimistic",
                Mode::Pessimistic => "pessimistic",
            },
            isolation: match options.isolation {
                Isolation::Snapshot => "snapshot",
                Isolation::Serializable => "serializable",
            },
        }
    }
}

/// The overall result of a run's checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// All checks passed.
    Holds,
    /// An invariant is violated; the evidence has the details.
    Violated,
    /// Inconclusive: for example, no operation succeeded, or the final state could not be read.
    Unchecked,
}

/// Counts of the anomalies that the skew workload found. Serializability forbids all of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Anomalies {
    /// Pairs of keys that were both written, each by a transaction that saw the other absent.
    pub write_skews: u64,
    /// Pairs of keys that a reader saw in a state that no serial order produces.
    pub read_only_anomalies: u64,
    /// Spans with several keys, each inserted by a transaction that saw the span empty.
    pub phantoms: u64,
}
