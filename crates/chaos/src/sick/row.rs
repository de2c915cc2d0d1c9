//! The result of a cell, and the limits that it must meet. Pure.

use std::fmt;
use std::time::Duration;

use serde::Serialize;
use serde_json::Value;

use crate::report::round;
use crate::sick::loads::LOADS;
use crate::sickness::Cell;
use crate::verdict::Verdict;

/// Within this time each load must serve again, and `cribwork health` must name the cause.
pub(super) const LIMIT: Duration = Duration::from_secs(10);
/// The share of its earlier rate that a load must reach while one node is sick.
const RATE_SHARE_MIN: f64 = 0.5;
/// Each Raft group may have one election in this time, on average. More are a storm.
const ELECTION_PERIOD: Duration = Duration::from_secs(60);

/// The figures of one load. Rates are operations per second.
#[derive(Clone, Debug, Serialize)]
struct LoadRow {
    name: &'static str,
    pause_s: f64,
    rate_before: f64,
    rate_after: f64,
}

/// Counts over all Raft groups.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Elections {
    pub(super) campaigns: u64,
    /// By elections and by transfers.
    pub(super) leader_changes: u64,
}

impl Elections {
    pub(super) fn since(self, earlier: Self) -> Self {
        Self {
            campaigns: self.campaigns.saturating_sub(earlier.campaigns),
            leader_changes: self.leader_changes.saturating_sub(earlier.leader_changes),
        }
    }
}

/// One cell of `report.json`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Row {
    #[serde(flatten)]
    pub(super) cell: Cell,
    pub(super) verdict: Verdict,
    /// The sick store.
    pub(super) store: Option<usize>,
    loads: Vec<LoadRow>,
    /// Time from the start of the fault until `cribwork health` named the store and the cause.
    pub(super) named_s: Option<f64>,
    /// The problems that it listed then, or else at the end of the fault.
    pub(super) health_problems: Vec<Value>,
    /// Time from the end of the fault until it passed.
    pub(super) healthy_s: Option<f64>,
    elections: Option<Elections>,
    /// The lines that the sick node dropped from its log.
    pub(super) dropped_lines: Option<u64>,
    /// The duration of the whole cell.
    pub(super) took_s: f64,
    /// The reasons for a verdict other than `holds`.
    problems: Vec<String>,
}

impl Row {
    pub(super) fn new(cell: Cell) -> Self {
        Self {
            cell,
            verdict: Verdict::Holds,
            store: None,
            loads: Vec::new(),
            named_s: None,
            health_problems: Vec::new(),
            healthy_s: None,
            elections: None,
            dropped_lines: None,
            took_s: 0.0,
            problems: Vec::new(),
        }
    }

    pub(super) fn violation(&mut self, message: String) {
        self.verdict = Verdict::Violated;
        self.problems.push(message);
    }

    pub(super) fn inconclusive(&mut self, message: String) {
        self.verdict = self.verdict.worse(Verdict::Unchecked);
        self.problems.push(message);
    }

    /// Checks that `cribwork health` named one of `causes` in time, if there are any.
    pub(super) fn judge_naming(&mut self, causes: &[&str]) {
        if !causes.is_empty() && self.named_s.is_none_or(|took| took > LIMIT.as_secs_f64()) {
            let messages = self.health_problems.iter().filter_map(|it| it["message"].as_str());
            let (causes, said) = (causes.join(" or "), messages.collect::<Vec<_>>());
            let message =
                format!("health did not name {causes} within {LIMIT:?}; it said {said:?}");
            self.violation(message);
        }
    }

    /// Records and checks each load's rates and its longest pause. While all nodes are slow, any rate will do.
    pub(super) fn judge_loads(&mut self, before: [f64; 4], after: [f64; 4], pauses: [f64; 4]) {
        let share_min = if self.cell.fault.affects_all() { 0.0 } else { RATE_SHARE_MIN };
        for (load, name) in LOADS.into_iter().enumerate() {
            let (before, after, pause_s) = (before[load], after[load], pauses[load]);
            if pause_s > LIMIT.as_secs_f64() {
                self.violation(format!("{name} paused for {pause_s:.1} s"));
            }
            if before <= 0.0 {
                self.inconclusive(format!("{name} served nothing before the fault"));
            } else if after <= 0.0 || after < before * share_min {
                self.violation(format!("{name} fell from {before:.1}/s to {after:.1}/s"));
            }
            let [pause_s, rate_before, rate_after] =
                [pause_s, before, after].map(|it| round(it, 1));
            self.loads.push(LoadRow { name, pause_s, rate_before, rate_after });
        }
    }

    /// Records and checks the elections that `groups` Raft groups had in `duration`.
    pub(super) fn judge_elections(
        &mut self,
        elections: Elections,
        groups: usize,
        duration: Duration,
    ) {
        let periods = duration.as_secs().div_ceil(ELECTION_PERIOD.as_secs()).max(1);
        let limit = groups as u64 * periods;
        if elections.campaigns.max(elections.leader_changes) > limit {
            self.violation(format!("more than {limit} campaigns or leader changes"));
        }
        self.elections = Some(elections);
    }
}

/// One line, and one more for each problem.
impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = format!("{:?}", self.verdict);
        write!(f, "{verdict:9} {:34}", self.cell)?;
        for LoadRow { name, pause_s, rate_before, rate_after } in &self.loads {
            write!(f, " {name} pause {pause_s:.1} s, {rate_before:.1} -> {rate_after:.1}/s;")?;
        }
        for (what, seconds) in [("named", self.named_s), ("healthy", self.healthy_s)] {
            match seconds {
                Some(seconds) => write!(f, " {what} after {seconds:.1} s;")?,
                None => write!(f, " not {what};")?,
            }
        }
        if let Some(Elections { campaigns, leader_changes }) = self.elections {
            write!(f, " {campaigns} campaigns, {leader_changes} leader changes;")?;
        }
        if let Some(lines) = self.dropped_lines {
            write!(f, " {lines} log lines dropped;")?;
        }
        write!(f, " took {:.0} s", self.took_s)?;
        self.problems.iter().try_for_each(|problem| write!(f, "\n          PROBLEM {problem}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sickness::Sickness;

    fn verdict(fault: Sickness, judge: impl FnOnce(&mut Row)) -> Verdict {
        let mut row = Row::new(Cell { fault, role: None });
        judge(&mut row);
        row.verdict
    }

    #[test]
    fn each_load_must_resume_in_time_and_at_half_its_rate() {
        for (fault, before, after, pause, wanted) in [
            (Sickness::SlowDisk, 10.0, 5.0, 10.0, Verdict::Holds),
            (Sickness::SlowDisk, 10.0, 4.9, 1.0, Verdict::Violated),
            (Sickness::SlowDisk, 10.0, 10.0, 10.1, Verdict::Violated),
            (Sickness::SlowDisk, 0.0, 10.0, 1.0, Verdict::Unchecked),
            (Sickness::AllDisksSlow, 10.0, 0.5, 4.0, Verdict::Holds),
            (Sickness::AllDisksSlow, 10.0, 0.0, 4.0, Verdict::Violated),
        ] {
            let last = |figure: f64| [1.0, 1.0, 1.0, figure];
            let found =
                verdict(fault, |row| row.judge_loads(last(before), last(after), last(pause)));
            assert_eq!(found, wanted, "{fault:?} {before} {after} {pause}");
        }
    }

    #[test]
    fn health_must_name_a_cause_in_time() {
        for (fault, named_s, wanted) in [
            (Sickness::NoFiles, Some(10.0), Verdict::Holds),
            (Sickness::NoFiles, Some(10.1), Verdict::Violated),
            (Sickness::NoFiles, None, Verdict::Violated),
            (Sickness::AllDisksSlow, None, Verdict::Holds),
        ] {
            let found = verdict(fault, |row| {
                row.named_s = named_s;
                row.judge_naming(fault.causes());
            });
            assert_eq!(found, wanted, "{fault:?} {named_s:?}");
        }
    }

    #[test]
    fn more_than_one_election_for_each_group_and_minute_is_a_storm() {
        for (campaigns, leader_changes, wanted) in
            [(50, 50, Verdict::Holds), (51, 0, Verdict::Violated), (0, 51, Verdict::Violated)]
        {
            let (elections, duration) =
                (Elections { campaigns, leader_changes }, ELECTION_PERIOD * 5);
            let found =
                verdict(Sickness::AllCpusBusy, |row| row.judge_elections(elections, 10, duration));
            assert_eq!(found, wanted);
        }
    }
}
