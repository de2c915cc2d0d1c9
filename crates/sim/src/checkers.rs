//! For each checker, a mutant that it finds in a named scenario on nearly every seed.
//!
//! A checker that cannot fail passes every run. `cribwork-sim checkers` runs this table to show that each one can.

use std::collections::BTreeSet;
use std::time::Duration;

use cribwork_types::seeded::Bug;

use crate::checks::final_state::EXHAUSTED;
use crate::report::Report;

/// The names under which a report lists a failure of the run itself.
const RUN_FAILURES: [&str; 6] = ["panic", "process", "simulator", "recorder", "dump", "set-up"];

/// A mutant of either kind.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub enum ProofMutant {
    /// One that `--bug` selects.
    Bug(Bug),
    /// One that only `CRIBWORK_MUTANT` selects.
    Named(&'static str),
}

impl ProofMutant {
    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Bug(bug) => bug.name(),
            Self::Named(name) => name,
        }
    }
}

/// A run with a mutant, and the checkers that must report it.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct CheckerProof {
    /// Each must report a violation.
    pub checkers: &'static [&'static str],
    /// The mutant.
    pub mutant: ProofMutant,
    /// The name of the scenario.
    pub scenario: &'static str,
    /// Simulated duration of the load, unless the checkers report sooner.
    pub duration: Duration,
}

const fn proof(
    checkers: &'static [&'static str],
    bug: Bug,
    scenario: &'static str,
    seconds: u64,
) -> CheckerProof {
    let (mutant, duration) = (ProofMutant::Bug(bug), Duration::from_secs(seconds));
    CheckerProof { checkers, mutant, scenario, duration }
}

const fn named(
    checkers: &'static [&'static str],
    mutant: &'static str,
    scenario: &'static str,
    seconds: u64,
) -> CheckerProof {
    let (mutant, duration) = (ProofMutant::Named(mutant), Duration::from_secs(seconds));
    CheckerProof { checkers, mutant, scenario, duration }
}

impl CheckerProof {
    /// The table.
    pub const ALL: &[Self] = &[
        proof(&["durability"], Bug::AckBeforeFsync, "power-losses", 15),
        proof(&["votes"], Bug::LostVote, "interrupted-elections", 12),
        proof(&["terms"], Bug::NoPreVote, "isolations", 160),
        proof(&["log"], Bug::PurgeTooFar, "splits", 6),
        proof(&["log-matching"], Bug::SameTermRestore, "restart-storms", 160),
        proof(&["leader-completeness"], Bug::SkipBarrier, "transfers", 240),
        proof(&["transfer"], Bug::TransferStuck, "transfers", 12),
        proof(&["lease-exclusivity"], Bug::FrozenServes, "merges", 5),
        proof(&["split-fence"], Bug::FenceForgotten, "splits", 6),
        proof(&["split-while-joint"], Bug::SplitWhileJoint, "conf-changes", 25),
        proof(&["members"], Bug::MembersNotWritten, "conf-changes", 5),
        proof(&["monotonic"], Bug::BuriedReturns, "late-removals", 60),
        proof(&["apply"], Bug::ApplyOutOfOrder, "splits", 6),
        proof(&["verify"], Bug::UnknownSkipped, "verified-merges", 40),
        proof(&["copies"], Bug::EmptyIsTheOld, "lost-disks", 8),
        proof(&["restarts"], Bug::LeadersReturnEarly, "crashes", 25),
        proof(&["inspection"], Bug::InspectionIsActivity, "quiet", 1),
        proof(&["liveness"], Bug::ColdSleepsOn, "outages", 3),
        named(&["progress"], "timeout-while-queued", "slow-links", 30),
        named(&["progress"], "round-trip-ignored", "long-links", 150),
        named(&["progress"], "no-tunnels", "cut-links", 40),
        named(&["progress"], "stuck-store-supported", "stuck-nodes", 360),
        proof(&["settle"], Bug::RemovedStays, "conf-changes", 2),
        proof(&["descriptors", "fingerprints"], Bug::UnknownSkipped, "merges", 3),
        proof(&["ranges-tile"], Bug::SplitNotWritten, "quiet", 1),
        proof(&["orphans"], Bug::RemovalLeavesData, "conf-changes", 4),
        proof(&["linearizable"], Bug::IntervalCutShort, "quiet", 4),
        proof(&["raw-rows"], Bug::IntervalCutShort, "prefix-splits", 60),
        named(&["keyspaces"], "v1-reads-keyspace", "keyspaces", 8),
        named(&["deleted-keyspace"], "keyspace-history-destroyed", "keyspaces", 8),
        named(&["destroyed"], "one-shot-passes-destroyed", "destructions", 8),
        proof(&["expiry"], Bug::ExpiredShown, "quiet", 6),
        proof(
            &["append", "bank", "acknowledged", "replay"],
            Bug::OptimisticUnchecked,
            "client-go",
            3,
        ),
        named(&["one-shot"], "one-shot-applied-twice", "one-shots", 6),
        named(&["one-shot"], "receipt-ignored", "one-shots", 3),
        named(&["one-shot"], "one-phase-reads-unchecked", "one-shots", 20),
        named(&["one-shot"], "remote-reads-unchecked", "write-skew", 10),
        named(&["one-shot"], "check-passes-commits", "write-skew", 10),
        named(&["one-shot"], "check-ends-early", "write-skew", 60),
        named(&["one-shot"], "late-check-passes", "write-skew", 10),
        named(&["one-shot"], "unknown-check-passes", "write-skew", 10),
        named(&["one-shot"], "oracle-without-gap", "commit-timestamps", 20),
        named(&["deadlines"], "expired-value-read", "applications", 4),
        named(&["logs"], "log-skips-an-entry", "applications", 4),
        named(&["waiters"], "waiter-not-woken", "waiters", 4),
        proof(&["long-fork"], Bug::SafePointUnchecked, "old-snapshots", 16),
        proof(&["timestamps"], Bug::WindowIgnored, "placement-crashes", 10),
        proof(&["backup"], Bug::BackupPutAssumed, "backups", 60),
        proof(&["restore"], Bug::RestoreSkipsPartial, "backups", 60),
        proof(&["feed"], Bug::FeedResumesAtTimestamp, "feeds", 8),
        proof(&["tenant-rights", "tenant-leak"], Bug::InlineReadUnauthorized, "tenants", 90),
        named(&["acknowledged"], "status-by-start-alone", "tenant-locks", 60),
        proof(&["tenant-bank"], Bug::SkipConflictCheck, "tenants", 8),
        proof(
            &["etcd-watches", "etcd-responses", "etcd-revisions"],
            Bug::EtcdDividedRevision,
            "etcd-small-pages",
            2,
        ),
        proof(&["etcd-order", "etcd-compaction"], Bug::EtcdStaleRead, "etcd-deposed-leader", 30),
        proof(&["etcd-leases", "etcd-errors"], Bug::EtcdRepeatsWrite, "etcd-lease-churn", 6),
        named(&["etcd-renewals"], "etcd-outage-ends-leases", "etcd-lost-quorums", 30),
        named(&["etcd-expiries"], "etcd-new-leader-renews", "etcd-lost-quorums", 30),
    ];

    /// The checkers that have no mutant, each with the reason.
    pub const UNPROVED: &[(&str, &str)] = &[
        (
            "one-leader-a-term",
            "openraft counts the votes, and the loss of a vote has not produced two serving leaders",
        ),
        (
            "watermark",
            "it samples once a second, so it finds `buried-returns` in only a third of the runs",
        ),
        ("no-harm", "the schedulers and the range's leader both guard the rule"),
        ("repair", "only some seeds leave a drain or a restart loop that its mutants need"),
        ("residue", "only some seeds remove a store, which its mutants need"),
        ("health", "no mutant makes `health` overlook a fault"),
        ("quiet", "no mutant makes two schedulers disagree"),
        ("etcd-alarms", "the mutant of alarms has a unit test, and no scenario raises alarms"),
        ("etcd-hashes", "the mutant of hashes has a unit test, and no scenario asks for hashes"),
        ("client-go", "no mutant makes a node send a malformed response"),
        (
            "etcd-idle",
            "it guards the workload, and reports `etcd-empty-revision` in only a third of the runs",
        ),
    ];

    /// The names of all checkers.
    pub fn checker_names() -> impl Iterator<Item = &'static str> {
        let mut proved: Vec<_> =
            Self::ALL.iter().flat_map(|proof| proof.checkers).copied().collect();
        // A checker may have several mutants.
        let mut seen = BTreeSet::new();
        proved.retain(|checker| seen.insert(*checker));
        proved.into_iter().chain(Self::UNPROVED.iter().map(|(checker, _)| *checker))
    }

    /// Whether `report` shows that `checker` has found a violation.
    ///
    /// A run that has failed or timed out does not: its history lacks the operations in flight, so the checkers may
    /// reject correct reads.
    pub fn is_detected(checker: &str, report: &Report) -> bool {
        has_reported(checker, report) && !has_failed(report) && !Self::is_timed_out(checker, report)
    }

    /// Whether the run says nothing about `checker`, because the mutant stopped the load and `liveness` ended it.
    ///
    /// A run that has failed is a miss instead, so that the timeout after a panic does not hide the panic.
    pub fn is_timed_out(checker: &str, report: &Report) -> bool {
        checker != "liveness" && has_reported("liveness", report) && !has_failed(report)
    }
}

fn has_failed(report: &Report) -> bool {
    RUN_FAILURES.into_iter().any(|name| has_reported(name, report))
}

fn has_reported(checker: &str, report: &Report) -> bool {
    report.violations.iter().any(|found| found.checker == checker && found.what != EXHAUSTED)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::plan::Scenario;
    use crate::report::Found;

    /// The code under `path`, without line breaks and indentation.
    fn code(path: &Path) -> String {
        match std::fs::read_dir(path) {
            Ok(entries) => entries.map(|entry| code(&entry.unwrap().path())).collect(),
            Err(_) => std::fs::read_to_string(path).unwrap().lines().map(str::trim).collect(),
        }
    }

    #[test]
    fn the_table_lists_every_checker_once() {
        let folders =
            ["src", "../checker/src/checkers", "../checker/src/etcd", "../checker/src/one_shot"];
        let code = folders.map(|folder| code(Path::new(folder))).concat();
        let mut reported = BTreeSet::new();
        for (before, after) in [
            (".found(", ","),
            (".violation(", ","),
            (".until(", ","),
            ("checker: ", "."),
            ("Verdict::new(", ")"),
        ] {
            let opening = format!("{before}\"");
            let literals = code.split(&opening).skip(1).filter_map(|rest| rest.split_once('"'));
            reported.extend(literals.filter(|it| it.1.starts_with(after)).map(|it| it.0));
        }
        reported.retain(|name| name.bytes().all(|it| it.is_ascii_lowercase() || it == b'-'));
        let mut listed: Vec<_> = CheckerProof::checker_names().chain(RUN_FAILURES).collect();
        listed.sort_unstable();
        assert_eq!(listed, Vec::from_iter(reported));
    }

    #[test]
    fn the_reference_has_every_row_and_scenario() {
        let page = std::fs::read_to_string("../../docs/contributing/simulator.md").unwrap();
        for CheckerProof { checkers, mutant, scenario, .. } in CheckerProof::ALL {
            assert!(Scenario::named(scenario).is_some(), "no scenario is named {scenario}");
            let row =
                format!("| `{}` | `{}` | `{scenario}` |", checkers.join("`, `"), mutant.name());
            assert!(page.contains(&row), "the reference lacks {row}");
        }
        let unproved = CheckerProof::UNPROVED.iter().map(|(checker, _)| *checker);
        for name in Scenario::all().map(Scenario::name).chain(unproved) {
            assert!(page.contains(&format!("\n| `{name}` |")), "the reference lacks {name}");
        }
    }

    fn report(names: &[&str], what: &str) -> Report {
        let found = |name: &&str| Found { checker: (*name).to_owned(), what: what.to_owned() };
        Report { violations: names.iter().map(found).collect(), ..Report::default() }
    }

    #[test]
    fn a_timeout_excuses_neither_a_miss_nor_a_panic() {
        let timed_out = |checker, names| CheckerProof::is_timed_out(checker, &report(names, ""));
        assert!(timed_out("bank", &["liveness"]));
        assert!(!timed_out("bank", &[]));
        assert!(!timed_out("bank", &["panic", "liveness"]));
        assert!(!timed_out("liveness", &["liveness"]));
    }

    #[test]
    fn only_a_violation_in_an_intact_run_is_a_detection() {
        let detects =
            |checker, names, what| CheckerProof::is_detected(checker, &report(names, what));
        assert!(detects("bank", &["append", "bank"], ""));
        assert!(detects("liveness", &["liveness"], ""));
        assert!(!detects("bank", &["append"], ""));
        assert!(!detects("bank", &["panic", "bank"], ""));
        assert!(!detects("bank", &["liveness", "bank"], ""));
        assert!(!detects("linearizable", &["linearizable"], EXHAUSTED));
    }
}
