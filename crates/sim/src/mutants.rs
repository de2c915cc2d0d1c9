//! Mutation testing: checks that the simulator catches each mutant.

use cribwork_types::seeded::Bug;
use serde::Serialize;

use crate::report::Report;

/// The result for one mutant.
#[derive(Clone, Debug, Serialize)]
pub struct Mutant {
    /// Its name.
    pub bug: &'static str,
    /// Whether some run found a violation.
    pub caught: bool,
    /// Seeds tried, including the one that caught it.
    pub seeds: u64,
    /// The first checker that reported a violation; empty if none did.
    pub checker: String,
    /// The text of that violation.
    pub what: String,
}

/// Tries the seeds from `first` on, at most `max_seeds`, until one run with `bug` finds a violation.
///
/// # Errors
/// Those of `run`, which runs a seed with a bug in a process of its own.
pub fn mutants(
    bug: Bug,
    first: u64,
    max_seeds: u64,
    mut run: impl FnMut(u64, Bug) -> anyhow::Result<Report>,
) -> anyhow::Result<Mutant> {
    for tried in 0..max_seeds {
        let report = run(first + tried, bug)?;
        if let Some(found) = report.violations.into_iter().next() {
            return Ok(Mutant {
                bug: bug.name(),
                caught: true,
                seeds: tried + 1,
                checker: found.checker,
                what: found.what,
            });
        }
    }
    let (checker, what) = Default::default();
    Ok(Mutant { bug: bug.name(), caught: false, seeds: max_seeds, checker, what })
}
