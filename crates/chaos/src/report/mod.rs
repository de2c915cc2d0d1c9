//! The result of a run, as written to `report.json`.
//!
//! - `gaps`: availability figures from the history.
//! - `html`: the HTML page.
//! - `timeline`: its throughput chart.

pub(crate) mod gaps;
pub(crate) mod html;
mod timeline;

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};

use crate::cluster::stores::Comparison;
use crate::kind::Kind;
use crate::load::LoadResult;
use crate::nemesis::FaultRecord;
use crate::nemesis::health::Timing;
use crate::report::gaps::Timings;
use crate::verdict::Verdict;

/// One injected fault. Times are seconds since the load began.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct FaultRow {
    pub(crate) kind: Kind,
    pub(crate) target: String,
    pub(crate) start_s: f64,
    /// When it was healed.
    pub(crate) end_s: f64,
    /// When every node was ready and every range had a leader again.
    pub(crate) ready_s: f64,
    /// Longest time without an acknowledged operation of the register workload that overlaps it.
    pub(crate) gap_ms: f64,
    /// Longest operation that overlaps it.
    pub(crate) slowest_ms: f64,
    pub(crate) health: Timing,
    pub(crate) notes: Vec<String>,
    pub(crate) problems: Vec<String>,
}

/// All faults of one kind.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct KindRow {
    pub(crate) kind: Kind,
    pub(crate) runs: usize,
    pub(crate) gap_ms_max: f64,
    pub(crate) gap_ms_median: f64,
    pub(crate) slowest_ms_max: f64,
    /// Longest time from healing the fault until the cluster had recovered.
    pub(crate) recovery_ms_max: f64,
    /// The worst times of `cribwork health`.
    pub(crate) health: Timing,
}

/// A kind that this machine does not support.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Skipped {
    pub(crate) kind: Kind,
    pub(crate) reason: String,
}

/// The result of a workload's own checks.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct LoadRow {
    pub(crate) name: &'static str,
    /// Its exit status; null if it had to be killed.
    pub(crate) exit: Option<i32>,
    /// Its JSON report; null if it printed none.
    pub(crate) report: Option<Value>,
    /// The tail of its stderr, if it failed.
    #[serde(rename = "said")]
    pub(crate) message: String,
}

/// The whole result.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) verdict: Verdict,
    pub(crate) ok: bool,
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    pub(crate) started_unix_ms: u64,
    pub(crate) duration_s: f64,
    pub(crate) kinds: Vec<KindRow>,
    pub(crate) skipped: Vec<Skipped>,
    /// Kinds that the run ended too early to reach.
    pub(crate) not_reached: Vec<Kind>,
    pub(crate) faults: Vec<FaultRow>,
    pub(crate) loads: Vec<LoadRow>,
    /// The final comparison of the stopped nodes' stores; null if they were not compared.
    pub(crate) stores: Option<Comparison>,
    /// Violations other than those that the workloads found.
    pub(crate) problems: Vec<String>,
    /// Acknowledged operations of the register workload in each second of the load.
    pub(crate) ops_per_second: Vec<u64>,
}

/// The raw results from which a report is built.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    pub(crate) begun_unix_ms: f64,
    pub(crate) duration_s: f64,
    pub(crate) kinds: Vec<Kind>,
    pub(crate) skipped: Vec<Skipped>,
    pub(crate) done: Vec<FaultRecord>,
    pub(crate) loads: Vec<LoadResult>,
    pub(crate) stores: Option<Comparison>,
    pub(crate) problems: Vec<String>,
}

impl Report {
    pub(crate) fn new(findings: Findings, timings: &Timings) -> Self {
        let begun = findings.begun_unix_ms;
        let faults: Vec<_> = findings.done.iter().map(|done| row(done, begun, timings)).collect();
        let mut problems = findings.problems;
        for fault in &faults {
            let name = fault.kind.name();
            problems.extend(fault.problems.iter().map(|problem| format!("{name}: {problem}")));
        }
        let kinds = by_kind(&faults);
        let met = |kind: &Kind| kinds.iter().any(|row| row.kind == *kind);
        let stores = findings.stores.as_ref().map_or(Verdict::Unchecked, Comparison::verdict);
        let verdict = verdict(&findings.loads, &problems).worse(stores);
        Self {
            verdict,
            ok: verdict == Verdict::Holds,
            seed: findings.seed,
            nodes: findings.nodes,
            started_unix_ms: begun as u64,
            duration_s: findings.duration_s,
            not_reached: findings.kinds.into_iter().filter(|kind| !met(kind)).collect(),
            skipped: findings.skipped,
            loads: findings.loads.into_iter().map(LoadRow::from).collect(),
            stores: findings.stores,
            ops_per_second: timings.per_second(),
            kinds,
            faults,
            problems,
        }
    }

    /// The report for stdout, without the data that only the chart needs.
    pub(crate) fn summary(&self) -> Value {
        let gaps: BTreeMap<_, _> =
            self.kinds.iter().map(|row| (row.kind.name(), row.gap_ms_max)).collect();
        let health: BTreeMap<_, _> =
            self.kinds.iter().map(|row| (row.kind.name(), &row.health)).collect();
        let load = |name| self.loads.iter().find(|load| load.name == name).map(|load| &load.report);
        json!({
            "ok": self.ok,
            "verdict": self.verdict,
            "seed": self.seed,
            "faults": self.faults.len(),
            "gap_ms": gaps,
            "health": health,
            "skipped": self.skipped,
            "not_reached": self.not_reached,
            "problems": self.problems,
            "bank": load("bank"),
            "register": load("register"),
            "append": load("append"),
            "stores": self.stores,
        })
    }
}

impl From<LoadResult> for LoadRow {
    fn from(ended: LoadResult) -> Self {
        Self { name: ended.name, exit: ended.code, report: ended.report, message: ended.message }
    }
}

fn row(done: &FaultRecord, begun_unix_ms: f64, timings: &Timings) -> FaultRow {
    let window = (done.begun_ms - begun_unix_ms, done.ready_ms - begun_unix_ms);
    let seconds = |unix_ms: f64| round((unix_ms - begun_unix_ms) / 1e3, 3);
    FaultRow {
        kind: done.kind,
        target: done.target.clone(),
        start_s: seconds(done.begun_ms),
        end_s: seconds(done.healed_ms),
        ready_s: seconds(done.ready_ms),
        gap_ms: round(timings.gap_ms(window), 1),
        slowest_ms: round(timings.slowest_ms(window), 1),
        health: done.health.clone(),
        notes: done.notes.clone(),
        problems: done.problems.clone(),
    }
}

fn by_kind(faults: &[FaultRow]) -> Vec<KindRow> {
    let mut groups: BTreeMap<Kind, Vec<&FaultRow>> = BTreeMap::new();
    for fault in faults {
        groups.entry(fault.kind).or_default().push(fault);
    }
    let rows = groups.into_iter().map(|(kind, rows)| {
        let most = |of: fn(&FaultRow) -> f64| rows.iter().map(|row| of(row)).fold(0.0, f64::max);
        let mut gaps: Vec<f64> = rows.iter().map(|row| row.gap_ms).collect();
        gaps.sort_by(f64::total_cmp);
        KindRow {
            kind,
            runs: rows.len(),
            gap_ms_max: most(|row| row.gap_ms),
            gap_ms_median: round((gaps[(gaps.len() - 1) / 2] + gaps[gaps.len() / 2]) / 2.0, 1),
            slowest_ms_max: most(|row| row.slowest_ms),
            recovery_ms_max: round(most(|row| (row.ready_s - row.end_s) * 1e3), 1),
            health: Timing::worst(rows.iter().map(|row| &row.health)),
        }
    });
    rows.collect()
}

fn verdict(loads: &[LoadResult], problems: &[String]) -> Verdict {
    let violated = loads.iter().any(|load| load.code == Some(2));
    if violated || !problems.is_empty() {
        return Verdict::Violated;
    }
    match !loads.is_empty() && loads.iter().all(|load| load.code == Some(0)) {
        true => Verdict::Holds,
        false => Verdict::Unchecked,
    }
}

/// Rounds to `digits` decimal places.
pub(crate) fn round(value: f64, digits: i32) -> f64 {
    let scale = 10_f64.powi(digits);
    (value * scale).round() / scale
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ended(code: Option<i32>) -> LoadResult {
        LoadResult { name: "bank", code, report: Some(json!({"ok": true})), message: String::new() }
    }

    pub(crate) fn done(kind: Kind, begun_ms: f64) -> FaultRecord {
        FaultRecord {
            kind,
            target: "node1".into(),
            begun_ms,
            healed_ms: begun_ms + 2000.0,
            ready_ms: begun_ms + 3500.0,
            notes: Vec::new(),
            problems: Vec::new(),
            recovered: true,
            health: Timing::default(),
        }
    }

    #[test]
    fn the_verdict_is_the_worst() {
        assert_eq!(verdict(&[ended(Some(0)), ended(Some(0))], &[]), Verdict::Holds);
        assert_eq!(verdict(&[ended(Some(0)), ended(Some(2))], &[]), Verdict::Violated);
        assert_eq!(verdict(&[ended(Some(1)), ended(Some(2))], &[]), Verdict::Violated);
        assert_eq!(verdict(&[ended(Some(0)), ended(Some(1))], &[]), Verdict::Unchecked);
        assert_eq!(verdict(&[ended(None)], &[]), Verdict::Unchecked);
        assert_eq!(verdict(&[], &[]), Verdict::Unchecked);
        let problems = ["node1: panicked".to_owned()];
        assert_eq!(verdict(&[ended(Some(0))], &problems), Verdict::Violated);
    }

    #[test]
    fn faults_are_summarised_by_kind_and_unreached_kinds_listed() {
        let findings = Findings {
            begun_unix_ms: 10_000.0,
            kinds: vec![Kind::Pause, Kind::Loss],
            done: vec![done(Kind::Pause, 12_000.0), done(Kind::Pause, 20_000.0)],
            loads: vec![ended(Some(0))],
            stores: Some(Comparison { exit: Some(0), ..Comparison::default() }),
            ..Findings::default()
        };
        let report = Report::new(findings, &Timings::default());
        assert_eq!(report.verdict, Verdict::Holds);
        assert_eq!(report.not_reached, [Kind::Loss]);
        let [row] = &report.kinds[..] else { panic!("{report:?}") };
        assert_eq!((row.kind, row.runs, row.recovery_ms_max), (Kind::Pause, 2, 1500.0));
        assert_eq!((report.faults[0].start_s, report.faults[0].end_s), (2.0, 4.0));
        let unequal = Some(Comparison { exit: Some(2), ..Comparison::default() });
        for (stores, verdict) in [(None, Verdict::Unchecked), (unequal, Verdict::Violated)] {
            let loads = vec![ended(Some(0))];
            let findings = Findings { loads, stores, ..Findings::default() };
            assert_eq!(Report::new(findings, &Timings::default()).verdict, verdict);
        }
        let summary = report.summary();
        assert_eq!(summary["gap_ms"]["pause"], 0.0);
        assert_eq!(summary["bank"]["ok"], true);
    }
}
