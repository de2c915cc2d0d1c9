//! The report of the bank workload.

use cribwork_client::ClientError;
use serde::Serialize;

use super::audit::SnapshotTotals;
use super::checker::Findings;
use super::ledger::Ledger;
use super::worker::{AttemptOutcome, Record};
use crate::{Summary, TransactionSettings, Verdict};

/// The result of a bank run. The JSON form omits `evidence` if it is empty.
#[derive(Clone, Debug, Serialize)]
pub struct BankReport {
    /// The measurements that every workload reports.
    #[serde(flatten)]
    pub summary: Summary,
    /// The mode and isolation level of the transfers.
    #[serde(flatten)]
    pub terms: TransactionSettings,
    /// Transfers that were acknowledged.
    pub committed: u64,
    /// Attempts that lost a conflict with another transaction and were retried.
    pub conflicts: u64,
    /// Transfers whose outcome the client does not know.
    pub unknown: u64,
    /// The sum of all balances at the beginning.
    pub total_expected: i64,
    /// The sum of all balances at the end; absent if they could not be read.
    pub total_observed: Option<i64>,
    /// Acknowledged transfers without a receipt.
    pub acknowledged_lost: u64,
    /// Receipts of attempts that definitely failed.
    pub aborted_but_applied: u64,
    /// Accounts whose balance does not match their receipts.
    pub replay_mismatch: u64,
    /// True if the verdict is [`Verdict::Holds`].
    pub ok: bool,
    /// Descriptions of the violations, or of why the result is inconclusive.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub evidence: Vec<String>,
    /// The overall result.
    #[serde(skip)]
    pub verdict: Verdict,
}

impl BankReport {
    pub(super) fn new(
        summary: Summary,
        terms: TransactionSettings,
        ledger: &Ledger,
        records: &[Record],
        totals: SnapshotTotals,
        findings: Result<Findings, ClientError>,
    ) -> Self {
        let count = |wanted| {
            let attempts = records.iter().flat_map(|record| &record.attempts);
            attempts.filter(|outcome| **outcome == wanted).count() as u64
        };
        let mut report = Self {
            terms,
            committed: count(AttemptOutcome::Acknowledged),
            conflicts: records.iter().map(|record| record.conflicts).sum(),
            unknown: count(AttemptOutcome::Unknown),
            total_expected: ledger.total(),
            total_observed: None,
            acknowledged_lost: 0,
            aborted_but_applied: 0,
            replay_mismatch: 0,
            ok: false,
            evidence: Vec::new(),
            verdict: Verdict::Unchecked,
            summary,
        };
        let mut violated = !totals.wrong.is_empty();
        for (ts, total) in totals.wrong {
            let expected = ledger.total();
            report.evidence.push(format!("at snapshot {ts} the total is {total}, not {expected}"));
        }
        let mut checked = report.committed > 0;
        if !checked {
            report.evidence.push("no transfer was committed".to_owned());
        }
        match findings {
            Ok(findings) => violated |= report.add(findings),
            Err(error) => {
                checked = false;
                report.evidence.push(format!("the ledger could not be read: {error}"));
            }
        }
        report.verdict = match (violated, checked) {
            (true, _) => Verdict::Violated,
            (false, true) => Verdict::Holds,
            (false, false) => Verdict::Unchecked,
        };
        report.ok = report.verdict == Verdict::Holds;
        report
    }

    /// Adds the findings to the report. Returns true if they include a violation.
    fn add(&mut self, findings: Findings) -> bool {
        self.total_observed = Some(findings.total_observed);
        self.acknowledged_lost = findings.acknowledged_lost;
        self.aborted_but_applied = findings.aborted_but_applied;
        self.replay_mismatch = findings.replay_mismatch;
        self.evidence.extend(findings.evidence);
        let counts = findings.acknowledged_lost
            + findings.aborted_but_applied
            + findings.replay_mismatch
            + findings.others;
        counts > 0 || findings.total_observed != self.total_expected
    }
}

#[cfg(test)]
mod tests {
    use cribwork_types::Timestamp;

    use super::*;
    use crate::keyspace::KeySpace;

    fn report(findings: Result<Findings, ClientError>, wrong: &[(Timestamp, i64)]) -> BankReport {
        let ledger = Ledger::new(KeySpace::new(*b"bank", 4), Timestamp(1), 3);
        let attempts =
            vec![AttemptOutcome::Acknowledged, AttemptOutcome::Aborted, AttemptOutcome::Unknown];
        let records = [Record { attempts, conflicts: 1, unjustified: None }];
        let totals = SnapshotTotals { read: 1, wrong: wrong.to_vec() };
        let summary = Summary { workload: "bank", ..Default::default() };
        let terms = cribwork_client::TransactionOptions::default().into();
        BankReport::new(summary, terms, &ledger, &records, totals, findings)
    }

    fn good() -> Findings {
        Findings { total_observed: 3000, ..Default::default() }
    }

    #[test]
    fn the_fields_that_scripts_rely_on() {
        let json = serde_json::to_value(report(Ok(good()), &[])).unwrap();
        let mut fields: Vec<_> = json.as_object().unwrap().keys().map(String::as_str).collect();
        fields.sort_unstable();
        let mut wanted = [
            "workload",
            "workers",
            "duration_s",
            "ops",
            "ops_per_s",
            "errors",
            "p50_ms",
            "p95_ms",
            "p99_ms",
            "max_ms",
            "max_gap_ms",
            "max_range_gap_ms",
            "worker_ops_min",
            "worker_ops_mean",
            "mode",
            "isolation",
            "committed",
            "conflicts",
            "unknown",
            "total_expected",
            "total_observed",
            "acknowledged_lost",
            "aborted_but_applied",
            "replay_mismatch",
            "ok",
        ];
        wanted.sort_unstable();
        assert_eq!(fields, wanted);
        assert_eq!(json["committed"], 1);
        assert_eq!(json["unknown"], 1);
        assert_eq!(json["ok"], true);
    }

    #[test]
    fn every_finding_is_a_violation() {
        let bad = [
            Findings { acknowledged_lost: 1, ..good() },
            Findings { aborted_but_applied: 1, ..good() },
            Findings { replay_mismatch: 1, ..good() },
            Findings { others: 1, ..good() },
            Findings { total_observed: 2999, ..good() },
        ];
        for findings in bad {
            let report = report(Ok(findings.clone()), &[]);
            assert_eq!((report.verdict, report.ok), (Verdict::Violated, false), "{findings:?}");
        }
    }

    #[test]
    fn a_wrong_snapshot_is_a_violation_even_if_the_end_cannot_be_read() {
        let unreadable = || ClientError::Connect { why: "down".to_owned() };
        let seen = report(Err(unreadable()), &[(Timestamp(9), 2999)]);
        assert_eq!(seen.verdict, Verdict::Violated);
        assert_eq!(report(Ok(good()), &[(Timestamp(9), 2999)]).verdict, Verdict::Violated);
        let unseen = report(Err(unreadable()), &[]);
        assert_eq!((unseen.verdict, unseen.total_observed), (Verdict::Unchecked, None));
        assert_eq!(unseen.evidence.len(), 1);
    }
}
