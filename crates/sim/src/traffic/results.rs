//! The counts and violations of a workload that has checks of its own.

use std::collections::BTreeMap;

use crate::report::Found;

/// Most violations of one checker that a report lists.
const VIOLATIONS_MAX: usize = 3;

/// What the workers have checked and found.
#[derive(Default)]
pub(crate) struct Results {
    counts: BTreeMap<&'static str, u64>,
    violations: Vec<Found>,
}

impl Results {
    pub(super) fn count(&mut self, event: &'static str, count: usize) {
        *self.counts.entry(event).or_default() += count as u64;
    }

    pub(super) fn violation(&mut self, checker: &str, what: String) {
        let earlier = self.violations.iter().filter(|found| found.checker == checker).count();
        if earlier < VIOLATIONS_MAX {
            self.violations.push(Found { checker: checker.to_owned(), what });
        }
    }

    /// The violations so far.
    pub(crate) fn violations(&self) -> &[Found] {
        &self.violations
    }

    /// Adds the counts to `checked`, and takes the violations.
    pub(crate) fn report(&mut self, checked: &mut BTreeMap<String, u64>) -> Vec<Found> {
        checked.extend(self.counts.iter().map(|(event, count)| ((*event).to_owned(), *count)));
        std::mem::take(&mut self.violations)
    }
}
