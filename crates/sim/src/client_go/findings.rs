//! The counters and violations that the model adds to the report of a run.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::GoError;

/// Most violations that one report lists.
const VIOLATIONS_MAX: usize = 3;

/// Shared by all clients of a run.
#[derive(Default)]
pub(crate) struct Findings {
    paths: Mutex<BTreeMap<&'static str, u64>>,
    violations: Mutex<Vec<String>>,
}

impl Findings {
    /// Counts one pass through a path of the client.
    pub(crate) fn count(&self, path: &'static str) {
        *self.paths.lock().entry(path).or_default() += 1;
    }

    /// Records a response that breaks the protocol: client-go panics on it, or rejects it as corrupt.
    pub(super) fn violation(&self, what: String) -> GoError {
        let mut violations = self.violations.lock();
        if violations.len() < VIOLATIONS_MAX {
            violations.push(what.clone());
        }
        GoError::Failed(what)
    }

    /// The counters, under their names in the report.
    pub(crate) fn coverage(&self) -> Vec<(String, u64)> {
        let paths = self.paths.lock();
        paths.iter().map(|(path, count)| (format!("client_go_{path}"), *count)).collect()
    }

    pub(crate) fn violations(&self) -> Vec<String> {
        self.violations.lock().clone()
    }
}
