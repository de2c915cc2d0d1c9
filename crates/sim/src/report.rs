//! The result of one run.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::plan::FaultKind;

/// A violation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// Which checker found it.
    pub checker: String,
    /// Its description.
    pub what: String,
}

impl Report {
    /// The first violation, on one line.
    pub fn worst(&self) -> Option<String> {
        let Found { checker, what } = self.violations.first()?;
        Some(format!("{checker}: {}", what.replace('\n', " ")))
    }
}

/// The result of one run: one line of JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The seed of the run.
    pub seed: u64,
    /// The enabled mutant.
    pub bug: Option<String>,
    /// The trace hash in hexadecimal. Identical runs have the same hash.
    pub trace_hash: String,
    /// Simulated time, seconds.
    pub simulated_s: f64,
    /// Real time, seconds.
    pub wall_s: f64,
    /// Recorded operations.
    pub ops: u64,
    /// Operations whose outcome their client could not learn.
    pub unknown: u64,
    /// Injected faults, by kind.
    pub faults: BTreeMap<FaultKind, u64>,
    /// Times that a replica became leader of a range.
    pub elections: u64,
    /// Ranges at the end.
    pub ranges: u64,
    /// Covered code paths: the summed counters of the nodes and of the client-go model.
    pub coverage: BTreeMap<String, u64>,
    /// The number of items that each checker checked.
    pub checked: BTreeMap<String, u64>,
    /// The violations found.
    pub violations: Vec<Found>,
    /// Whether there is no violation.
    pub ok: bool,
}
