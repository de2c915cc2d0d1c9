//! Decides from a survey whether every quorum survives the stop of one store (decision 0085). No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cribwork_placement::StoreState;
use cribwork_proto::cribwork::monitor::NodeReport;
use cribwork_types::{RangeId, mutant};

use super::survey::{Survey, store_of};

/// The fewest voters that keep a quorum without one of them.
const REDUNDANT_VOTERS: usize = 3;

/// Why a store cannot be stopped safely.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StopRisk {
    /// It may quote what nodes said: escape it for a terminal.
    pub message: String,
    /// What to do.
    pub hint: &'static str,
    /// False if waiting is useless.
    pub may_pass: bool,
}

/// Returns `None` if `store` can be stopped. Other stores count once they have run for `min_uptime`.
///
/// The survey must come from [`super::Prober::with_stop_checks`].
#[doc(hidden)]
pub fn stop_risk(survey: &Survey, store: u64, min_uptime: Duration) -> Option<StopRisk> {
    let reports = survey.members().map(|(_, report)| (store_of(report), report)).collect();
    let stop = Stop { reports, store, min_uptime };
    let lasting = |message, hint| Some(StopRisk { message, hint, may_pass: false });
    let own = stop.reports.get(&store).and_then(|report| report.stop_check.as_ref());
    if own.is_none_or(|check| check.truncated) {
        let message = format!("store {store} has not reported the voters of all its ranges");
        return lasting(message, "use `cribwork health --wait` instead");
    }
    let mut at_risk = stop.voter_sets();
    at_risk.retain(|voters, _| !stop.keeps_quorum(voters));
    // A risk that may pass comes first, because it is worth waiting for.
    let (voters, range) =
        at_risk.into_iter().min_by_key(|(it, range)| (it.len() < REDUNDANT_VOTERS, *range))?;
    let loss = match RangeId(range) {
        RangeId::PLACEMENT => "the placement group would have no quorum".to_owned(),
        range => format!("range {range} would have no quorum"),
    };
    if voters.len() < REDUNDANT_VOTERS && !can_be_redundant(survey) {
        let hint = "it takes 3 nodes and a replication factor of 3 to stop one without an outage";
        return lasting(format!("{loss}: it has no redundancy"), hint);
    }
    if stop.is_full_shutdown() {
        let hint = "stop one node at a time, unless you mean to stop the whole cluster";
        return lasting(format!("{loss}: all running nodes are about to stop"), hint);
    }
    let message = format!("{loss}: {}", stop.cause(voters));
    let hint = "`cribwork health` says what to repair; --wait repeats this check until it passes";
    Some(StopRisk { message, hint, may_pass: true })
}

/// True if the schedulers will give every range at least three voters.
fn can_be_redundant(survey: &Survey) -> bool {
    let leaving = [StoreState::Decommissioning, StoreState::Decommissioned].map(StoreState::name);
    let stores = survey.listed().iter().filter(|it| !leaving.contains(&it.state.as_str())).count();
    let factor = survey.figures().map_or(stores, |it| it.replication_factor as usize);
    stores.min(factor) >= REDUNDANT_VOTERS
}

struct Stop<'s> {
    reports: BTreeMap<u64, &'s NodeReport>,
    /// The store that is to stop.
    store: u64,
    min_uptime: Duration,
}

impl Stop<'_> {
    /// The sets that include the store, each with a range. All reports count, because its own replicas may be behind.
    fn voter_sets(&self) -> BTreeMap<&[u64], u64> {
        let checks = self.reports.values().filter_map(|report| report.stop_check.as_ref());
        let sets = checks.flat_map(|check| &check.voter_sets);
        sets.filter(|it| it.stores.contains(&self.store))
            .map(|it| (&*it.stores, it.range))
            .collect()
    }

    /// True if one of the remaining voters could lead a majority.
    fn keeps_quorum(&self, voters: &[u64]) -> bool {
        let works = |voter: &u64| *voter != self.store && self.fault(*voter).is_none();
        let working: BTreeSet<u64> = voters.iter().copied().filter(works).collect();
        working.iter().any(|leader| {
            let is_connected =
                |it: &&u64| self.reaches(*leader, **it) && self.reaches(**it, *leader);
            working.iter().filter(is_connected).count() * 2 > voters.len()
        })
    }

    /// True if `from` is in contact with `to`, and does not need the stopping store for that.
    fn reaches(&self, from: u64, to: u64) -> bool {
        self.reports.get(&from).is_some_and(|report| {
            let needs_store = report.links.iter().any(|it| (it.store, it.via) == (to, self.store));
            !needs_store && !report.silent_peers.contains(&to)
        })
    }

    /// Why a quorum cannot rely on `voter`.
    fn fault(&self, voter: u64) -> Option<String> {
        let Some(report) = self.reports.get(&voter) else {
            return Some("does not answer".to_owned());
        };
        let mut lagging = self.reports.values().flat_map(|leader| &leader.lagging);
        Some(match &report.stop_check {
            _ if report.stopping => "is stopping".to_owned(),
            _ if !report.not_ready.is_empty() => format!("is not ready ({})", report.not_ready),
            _ if report.node.as_ref().is_some_and(|it| it.disk_full) => {
                "has a full disk".to_owned()
            }
            Some(check) if !check.behind.is_empty() && !mutant!("stop-counts-lagging-voter") => {
                format!("has not caught up ({})", check.behind)
            }
            // Of two stores that wait, the one with the lower id stops first, unless it is waiting for the other's repair.
            Some(check)
                if check.waits_to_stop
                    && voter < self.store
                    && self.fault(self.store).is_none() =>
            {
                "stops first".to_owned()
            }
            Some(check) if Duration::from_millis(check.uptime_ms) < self.min_uptime => {
                format!("has run for less than {:?}", self.min_uptime)
            }
            // An older build does not say whether it has caught up.
            None if lagging.any(|it| it.store == voter) => "has not caught up".to_owned(),
            _ => return None,
        })
    }

    fn cause(&self, voters: &[u64]) -> String {
        let others = voters.iter().filter(|voter| **voter != self.store);
        let faults: Vec<String> =
            others.filter_map(|it| Some(format!("store {it} {}", self.fault(*it)?))).collect();
        match faults.is_empty() {
            false => faults.join("; "),
            true if voters.len() < REDUNDANT_VOTERS => "it is waiting for more voters".to_owned(),
            true => "the other voters cannot reach each other without this node".to_owned(),
        }
    }

    /// True if every store that runs is stopping or waits to, so that none is left to wait for.
    fn is_full_shutdown(&self) -> bool {
        self.reports.values().all(|report| {
            let mut heard =
                report.links.iter().filter(|it| !report.silent_peers.contains(&it.store));
            let waits = report.stop_check.as_ref().is_some_and(|check| check.waits_to_stop);
            (waits || report.stopping) && heard.all(|it| self.reports.contains_key(&it.store))
        })
    }
}

#[cfg(test)]
mod tests {
    use cribwork_proto::cribwork::monitor::{LaggingReplica, Link, StopCheck, VoterSet};

    use super::*;
    use crate::judge::tests::{healthy, kill, report};

    /// Range N has the Nth of `sets`.
    fn cluster(stores: u64, sets: &[&[u64]]) -> Survey {
        let mut survey = healthy(stores);
        for store in 1..=stores {
            let own = sets.iter().zip(1..).filter(|(set, _)| set.contains(&store));
            let voter_sets =
                own.map(|(it, range)| VoterSet { stores: it.to_vec(), range }).collect();
            report(&mut survey, store as usize).stop_check =
                Some(StopCheck { voter_sets, uptime_ms: 35_000, ..StopCheck::default() });
        }
        survey
    }

    fn check(survey: &mut Survey, store: usize) -> &mut StopCheck {
        report(survey, store).stop_check.as_mut().unwrap()
    }

    fn risk(survey: &Survey, store: u64) -> Option<StopRisk> {
        stop_risk(survey, store, Duration::from_secs(35))
    }

    #[test]
    fn a_quorum_counts_only_voters_that_work() {
        type Fault = fn(&mut Survey);
        let faults: [(&str, Fault); 9] = [
            ("store 1 does not answer", |it| kill(it, 1)),
            ("store 1 is stopping", |it| report(it, 1).stopping = true),
            ("store 1 has a full disk", |it| report(it, 1).node.as_mut().unwrap().disk_full = true),
            ("store 1 has not caught up (far)", |it| check(it, 1).behind = "far".into()),
            ("store 1 has run for less than 35s", |it| check(it, 1).uptime_ms -= 1),
            ("store 1 stops first", |it| check(it, 1).waits_to_stop = true),
            ("store 1 has not caught up", |it| {
                report(it, 1).stop_check = None;
                report(it, 2).lagging.push(LaggingReplica { range: 1, store: 1 });
            }),
            ("cannot reach each other", |it| report(it, 1).silent_peers.push(2)),
            ("cannot reach each other", |it| {
                report(it, 1).links.push(Link { store: 2, via: 3, round_trip_us: None });
            }),
        ];
        for (cause, fault) in faults {
            let mut survey = cluster(3, &[&[1, 2, 3]]);
            assert_eq!(risk(&survey, 3), None);
            fault(&mut survey);
            let found = risk(&survey, 3).expect("a stop that takes a quorum was called safe");
            assert!(found.may_pass && found.message.contains(cause), "{found:?}");
        }
    }

    #[test]
    fn a_dead_store_blocks_only_the_stores_that_need_it() {
        let mut survey = cluster(5, &[&[1, 2, 3, 4, 5], &[1, 2, 3], &[3, 4, 5]]);
        kill(&mut survey, 5);
        // Store 4 has not learnt of its ranges yet.
        check(&mut survey, 4).voter_sets.clear();
        assert_eq!([1, 2, 3, 4].map(|it| risk(&survey, it).is_none()), [true, true, false, false]);
    }

    #[test]
    fn a_cluster_that_cannot_be_redundant_is_not_waited_for() {
        assert!(!risk(&cluster(1, &[&[1]]), 1).unwrap().may_pass);
        assert_eq!(risk(&cluster(2, &[&[1]]), 2), None);
        let mut growing = cluster(3, &[&[1]]);
        assert!(risk(&growing, 1).unwrap().may_pass);
        report(&mut growing, 1).placement.as_mut().unwrap().replication_factor = 1;
        assert!(!risk(&growing, 1).unwrap().may_pass);
    }

    #[test]
    fn waiting_stores_take_turns_unless_all_that_run_are_waiting() {
        let mut survey = cluster(3, &[&[1, 2, 3]]);
        (1..=2).for_each(|store| check(&mut survey, store).waits_to_stop = true);
        assert_eq!(risk(&survey, 1), None);
        assert!(risk(&survey, 2).unwrap().may_pass);
        check(&mut survey, 2).behind = "stuck".into();
        assert_eq!([1, 2].map(|it| risk(&survey, it).is_none()), [false, true]);
        kill(&mut survey, 3);
        assert!(!risk(&survey, 2).unwrap().may_pass);
        // Store 3 runs, and only the command cannot reach it.
        report(&mut survey, 1).silent_peers.clear();
        report(&mut survey, 1).links.push(Link { store: 3, ..Link::default() });
        assert!(risk(&survey, 2).unwrap().may_pass);
    }
}
