//! The history of the etcd clients, what they know about the namespace, and the verdict.

use std::collections::BTreeMap;
use std::time::Duration;

use cribwork_checker::etcd::{Call, History, Notice, Outcome, Request, Watch, check};

use crate::plan::DRIFT_MAX;
use crate::recorder::now;
use crate::report::Found;
use crate::traffic::Results;

/// Shared by all workers.
#[derive(Default)]
pub(crate) struct Record {
    history: History,
    pub(crate) results: Results,
    /// The highest revision in a response to a call.
    pub(super) revision: i64,
    /// The highest acknowledged compaction.
    pub(super) compacted: i64,
    /// The last revision that the watcher of all keys has delivered.
    pub(super) logged: i64,
    /// The last hash that a node has reported for each revision.
    hashes: BTreeMap<i64, u32>,
}

impl Record {
    /// Adds a call, whose outcome is unknown until [`Self::complete`]. Returns its index.
    pub(super) fn invoke(&mut self, request: Request) -> usize {
        let (invoke, outcome) = (now(), Outcome::Unknown);
        self.history.calls.push(Call { invoke, complete: invoke, request, outcome });
        self.history.calls.len() - 1
    }

    pub(super) fn complete(&mut self, index: usize, outcome: Outcome) {
        let call = &mut self.history.calls[index];
        match (&call.request, &outcome) {
            (_, Outcome::Kv(revision, _)) => self.revision = self.revision.max(*revision),
            (Request::Compact(at), Outcome::Done) => self.compacted = self.compacted.max(*at),
            (_, Outcome::Unknown) => self.results.count("etcd-unknown-outcomes", 1),
            _ => {}
        }
        (call.complete, call.outcome) = (now(), outcome);
    }

    /// Adds a read that may show any earlier revision, like one that was sent at the start of the run.
    pub(super) fn add_serializable(&mut self, request: Request, outcome: Outcome) {
        self.history.calls.push(Call { invoke: Duration::ZERO, complete: now(), request, outcome });
    }

    pub(super) fn add_hash(&mut self, revision: i64, hash: u32) {
        match self.hashes.insert(revision, hash) {
            Some(other) if other != hash => {
                let what = format!("revision {revision} has the hashes {other} and {hash}");
                self.results.violation("etcd-hashes", what);
            }
            other => self.results.count("etcd-hashes", usize::from(other.is_some())),
        }
    }

    /// Marks the last call as the final read.
    pub(super) fn mark_final_read(&mut self) {
        self.history.final_read = self.history.calls.len().checked_sub(1);
    }

    /// Adds a watcher, and returns its index.
    pub(super) fn watch(&mut self, watch: Watch) -> usize {
        self.history.watches.push(watch);
        self.history.watches.len() - 1
    }

    pub(super) fn notify(&mut self, index: usize, notice: Notice) {
        match notice {
            Notice::Progress(_) => self.results.count("etcd-progress-responses", 1),
            Notice::Compacted(_) => self.results.count("etcd-compacted-watchers", 1),
            Notice::Created(_) | Notice::Events(_) => {}
        }
        self.history.watches[index].notices.push((now(), notice));
    }

    /// Checks the history, adds the counts to `checked`, and returns the violations. A checker that had nothing to
    /// check is a violation too, because every worker must succeed after the faults.
    pub(crate) fn report(&mut self, checked: &mut BTreeMap<String, u64>) -> Vec<Found> {
        for verdict in check(&self.history, DRIFT_MAX) {
            self.results.count(verdict.checker, verdict.checked as usize);
            for violation in verdict.violations {
                self.results.violation(verdict.checker, violation.what);
            }
            if verdict.checked == 0 {
                let what = format!("{} had nothing to check", verdict.checker);
                self.results.violation("etcd-idle", what);
            }
        }
        self.results.report(checked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_without_etcd_traffic_fails() {
        let found = Record::default().report(&mut BTreeMap::new());
        assert!(!found.is_empty() && found.iter().all(|it| it.checker == "etcd-idle"), "{found:?}");
    }
}
