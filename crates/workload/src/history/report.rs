//! The report of a workload that records a history: the measurements and the checkers' verdicts.

use std::sync::Arc;
use std::time::Duration;

use cribwork_checker::{History, Operation, Options, Outcome, Verdict as Checked};
use cribwork_types::Runtime;
use serde::Serialize;

use crate::{Anomalies, Summary, TransactionSettings, Verdict, WorkloadError};

/// The search budget per operation of the history. A correct history needs about one step per operation.
const STEPS_PER_OPERATION: u64 = 50;
/// Maximum number of violations per checker in the report. The history contains all of them.
const EVIDENCE_MAX: usize = 5;

/// Converts a time to the nanoseconds of a history. 64 bits hold 584 years.
pub(crate) fn nanos(now: Duration) -> u64 {
    now.as_nanos() as u64
}

/// Unix time in milliseconds of the instant from which [`Runtime::now`] counts.
pub(crate) fn clock_zero_unix_ms(runtime: &Arc<dyn Runtime>) -> i64 {
    runtime.wall_ms() as i64 - runtime.now().as_millis() as i64
}

/// Merges the operations of all workers into a history.
///
/// # Errors
/// [`WorkloadError::History`].
pub(crate) fn history_of(mut operations: Vec<Operation>) -> Result<History, WorkloadError> {
    operations.sort_by_key(|operation| (operation.invoke, operation.process));
    History::try_from(operations).map_err(|error| WorkloadError::History { why: error.to_string() })
}

/// Checker options with a search budget that scales with the history.
pub(crate) fn checker_options(history: &History) -> Options {
    let defaults = Options::default();
    let steps_max = defaults.steps_max.max(history.len() as u64 * STEPS_PER_OPERATION);
    Options { steps_max, ..defaults }
}

/// The result of a run whose history was checked. The JSON form omits `evidence` if it is empty.
#[derive(Clone, Debug, Serialize)]
pub struct HistoryReport {
    /// The measurements that every workload reports.
    #[serde(flatten)]
    pub summary: Summary,
    /// The mode and isolation level; absent if the workload uses no transactions.
    #[serde(flatten)]
    pub terms: Option<TransactionSettings>,
    /// Unix time in milliseconds of the instant from which the times of the history count.
    pub clock_zero_unix_ms: i64,
    /// Operations in the history.
    pub operations: u64,
    /// Operations of unknown outcome.
    pub unknown: u64,
    /// The anomalies that `workload skew` found; absent for other workloads.
    #[serde(flatten)]
    pub anomalies: Option<Anomalies>,
    /// What each checker found.
    pub verdicts: Vec<CheckerVerdict>,
    /// True if the verdict is [`Verdict::Holds`].
    pub ok: bool,
    /// Descriptions of the violations, or of why the result is inconclusive.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub evidence: Vec<String>,
    /// The overall result.
    #[serde(skip)]
    pub verdict: Verdict,
}

/// What one checker found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CheckerVerdict {
    /// Name of the checker.
    pub checker: &'static str,
    /// Number of items checked.
    pub checked: u64,
    /// Number of violations found.
    pub violations: u64,
    /// Whether the checker ran out of search budget.
    pub exhausted: bool,
}

impl HistoryReport {
    pub(crate) fn new(
        summary: Summary,
        clock_zero_unix_ms: i64,
        history: &History,
        verdicts: Vec<Checked>,
    ) -> Self {
        let unknown = |operation: &&_| is_unknown(operation);
        let (verdict, evidence) = overall_verdict(&summary, &verdicts);
        Self {
            terms: None,
            anomalies: None,
            clock_zero_unix_ms,
            operations: history.len() as u64,
            unknown: history.operations().iter().filter(unknown).count() as u64,
            verdicts: verdicts.iter().map(CheckerVerdict::from).collect(),
            ok: verdict == Verdict::Holds,
            evidence,
            verdict,
            summary,
        }
    }
}

fn is_unknown(operation: &Operation) -> bool {
    operation.outcome == Outcome::Unknown
}

impl From<&Checked> for CheckerVerdict {
    fn from(verdict: &Checked) -> Self {
        Self {
            checker: verdict.checker,
            checked: verdict.checked,
            violations: verdict.violations.len() as u64 + verdict.unlisted,
            exhausted: verdict.exhausted,
        }
    }
}

fn overall_verdict(summary: &Summary, verdicts: &[Checked]) -> (Verdict, Vec<String>) {
    let mut evidence = Vec::new();
    for verdict in verdicts {
        for violation in verdict.violations.iter().take(EVIDENCE_MAX) {
            let ops = violation.ops.iter().take(20).collect::<Vec<_>>();
            evidence.push(format!("{}: {} (operations {ops:?})", verdict.checker, violation.what));
        }
    }
    if verdicts.iter().any(|verdict| !verdict.violations.is_empty()) {
        return (Verdict::Violated, evidence);
    }
    if summary.ops == 0 {
        evidence.push("no operation was acknowledged".to_owned());
    }
    for verdict in verdicts {
        if verdict.exhausted {
            evidence.push(format!("{}: ran out of search budget", verdict.checker));
        } else if verdict.checked == 0 {
            evidence.push(format!("{}: had nothing to check", verdict.checker));
        }
    }
    match evidence.is_empty() {
        true => (Verdict::Holds, evidence),
        false => (Verdict::Unchecked, evidence),
    }
}

#[cfg(test)]
mod tests {
    use cribwork_checker::{Op, acknowledged, linearizable};

    use super::*;

    fn operation(invoke: u64, is_final: bool, op: Op) -> Operation {
        let (process, complete) = (invoke, Some(invoke + 5));
        Operation { process, invoke, complete, outcome: Outcome::Ok, is_final, op }
    }

    fn report(ops: u64, operations: Vec<Operation>) -> HistoryReport {
        let history = History::try_from(operations).unwrap();
        let options = checker_options(&history);
        let verdicts = vec![linearizable(&history, &options), acknowledged(&history, &options)];
        HistoryReport::new(Summary { ops, ..Summary::default() }, 0, &history, verdicts)
    }

    fn put(value: &str) -> Op {
        Op::Put { key: "k".into(), value: value.into() }
    }

    fn get(value: Option<&str>) -> Op {
        Op::Get { key: "k".into(), value: value.map(Into::into) }
    }

    #[test]
    fn a_correct_history_holds() {
        let report =
            report(1, vec![operation(0, false, put("a")), operation(10, true, get(Some("a")))]);
        assert_eq!((report.verdict, report.ok), (Verdict::Holds, true), "{report:?}");
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["verdicts"][0]["checker"], "linearizable");
        assert!(json.get("evidence").is_none());
    }

    #[test]
    fn a_lost_write_is_a_violation() {
        let report = report(1, vec![operation(0, false, put("a")), operation(10, true, get(None))]);
        assert_eq!((report.verdict, report.ok), (Verdict::Violated, false));
        assert!(!report.evidence.is_empty());
    }

    #[test]
    fn a_history_without_final_reads_is_inconclusive() {
        let report = report(1, vec![operation(0, false, put("a"))]);
        assert_eq!((report.verdict, report.ok), (Verdict::Unchecked, false));
    }
}
