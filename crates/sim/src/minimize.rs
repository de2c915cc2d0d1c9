//! Reduces a failing plan to fewer faults and a shorter run.

use serde::Serialize;

use crate::plan::{FaultKind, Plan};
use crate::report::Report;

/// The smallest set of faults that was found.
#[derive(Clone, Debug, Serialize)]
pub struct Minimized {
    /// The seed.
    pub seed: u64,
    /// The fault kinds that remain: removing any of them made the violation disappear.
    pub faults: Vec<FaultKind>,
    /// Simulated seconds of load that reproduce the violation.
    pub duration_s: f64,
    /// The report of the minimized run.
    pub report: Report,
}

/// Removes one kind of fault at a time, then halves the duration, as long as the run still finds a violation. Returns
/// `None` if `plan` finds none. `run` must run a plan in its own process.
///
/// # Errors
/// Those of `run`.
pub fn minimize(
    plan: &Plan,
    mut run: impl FnMut(&Plan) -> anyhow::Result<Report>,
) -> anyhow::Result<Option<Minimized>> {
    let mut report = run(plan)?;
    if report.ok {
        return Ok(None);
    }
    let mut plan = plan.clone();
    for kind in FaultKind::ALL {
        let fewer = plan.without(kind);
        if fewer.faults.len() < plan.faults.len() {
            let next = run(&fewer)?;
            if !next.ok {
                (plan, report) = (fewer, next);
            }
        }
    }
    loop {
        let shorter = Plan { duration: plan.duration / 2, ..plan.clone() };
        let next = run(&shorter)?;
        if next.ok || shorter.duration.as_secs() == 0 {
            break;
        }
        (plan, report) = (shorter, next);
    }
    let faults = plan.faults.iter().map(|(kind, _)| *kind).collect();
    let (seed, duration_s) = (plan.seed, plan.duration.as_secs_f64());
    Ok(Some(Minimized { seed, faults, duration_s, report }))
}
