//! The one-shot transactions of a run.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_checker::one_shot::{self, Call, Change, Reply, Request};
use cribwork_checker::{Blob, Dump, History};
use cribwork_proto::cribwork::coordinator::commit_response::Outcome;
use cribwork_proto::cribwork::coordinator::{CommitRequest, Conflict};

use super::wire;
use crate::report::Found;
use crate::traffic::register;
use crate::traffic::results::Results;

/// The calls of all workers, and their counts.
#[derive(Default)]
pub(crate) struct Record {
    calls: Vec<Call>,
    /// The calls that are `Commit`s, by their index.
    commits: Vec<(usize, Validated)>,
    results: Results,
}

/// A `Commit`, and the outcomes of its sends.
pub(super) struct Validated {
    pub(super) sent: CommitRequest,
    pub(super) outcomes: Vec<Outcome>,
}

impl Validated {
    /// The commit timestamps of the changes of what was read, above the snapshot.
    fn changes<'d>(&'d self, dump: &'d Dump) -> impl Iterator<Item = (&'d Blob, u64)> {
        let CommitRequest { read_ts, read_keys, read_spans, .. } = &self.sent;
        let was_read = |key: &[u8]| {
            read_keys.iter().any(|it| it == key)
                || read_spans.iter().any(|it| (&it.start[..]..&it.end[..]).contains(&key))
        };
        let read = dump.iter().filter(move |(key, _)| was_read(key));
        let all =
            read.flat_map(|(key, versions)| versions.iter().map(move |it| (key, it.commit_ts)));
        all.filter(move |(_, ts)| ts > read_ts)
    }

    /// Describes what is wrong with the outcomes of `call`.
    fn violation(&self, call: &Call, dump: &Dump) -> Option<String> {
        let ts_of = |outcome: &Outcome| match outcome {
            Outcome::Committed(it) => Some(it.commit_ts),
            Outcome::Conflict(_) | Outcome::Unmet(_) => None,
        };
        if self.outcomes.windows(2).any(|pair| ts_of(&pair[0]) != ts_of(&pair[1])) {
            return Some(format!("wrong repeat: the outcomes are {:?}", self.outcomes));
        }
        let commit_ts = match (self.outcomes.first(), call.request.changes.last()?) {
            (Some(Outcome::Conflict(Conflict { key, .. })), _) => {
                let is_real = self.changes(dump).any(|(changed, _)| changed[..] == key[..]);
                return (!is_real).then(|| format!("false conflict: {key:?} has not changed"));
            }
            (Some(committed), _) => ts_of(committed)?,
            // Only the values of registers are unique.
            (None, (key, Change::Put(value)))
                if register::KEYS.map(register::key).any(|it| it[..] == key[..]) =>
            {
                dump.versions(key).iter().find(|it| it.value.as_ref() == Some(value))?.commit_ts
            }
            (None, _) => return None,
        };
        let is_own = |key: &Blob| call.request.changes.iter().any(|(own, _)| own == key);
        let (key, ts) = self
            .changes(dump)
            .find(|(key, ts)| *ts < commit_ts || (*ts == commit_ts && !is_own(key)))?;
        Some(format!("stale read: {key} changed at {ts}, and the commit is at {commit_ts}"))
    }
}

impl Record {
    pub(super) fn count(&mut self, event: &'static str) {
        self.results.count(event, 1);
    }

    pub(super) fn add(&mut self, call: Call, is_by_node: bool) {
        self.count(match call.reply {
            Reply::Applied { .. } if is_by_node => "one-shot-applied-by-nodes",
            Reply::Applied { .. } => "one-shot-applied",
            Reply::Unmet { .. } => "one-shot-unmet",
            Reply::Inapplicable => "one-shot-inapplicable",
            Reply::Failed => "one-shot-failed",
            Reply::Unknown => "one-shot-unknown",
        });
        self.calls.push(call);
    }

    pub(super) fn add_commit(&mut self, call: Call, validated: Validated) {
        let is_repeated = |it: &Outcome| matches!(it, Outcome::Committed(it) if it.repeated);
        self.results.count(
            "commit-repeats",
            validated.outcomes.iter().filter(|it| is_repeated(it)).count(),
        );
        self.count(match validated.outcomes.first() {
            Some(Outcome::Committed(_)) => "commit-committed",
            Some(Outcome::Conflict(_) | Outcome::Unmet(_)) => "commit-conflicts",
            None => "commit-undecided",
        });
        self.commits.push((self.calls.len(), validated));
        self.calls.push(call);
    }

    /// Checks that a request with a receipt gets its `first` outcome again.
    pub(super) fn check_repeat(&mut self, request: &Request, first: &Reply, repeated: &Reply) {
        let expected = match *first {
            Reply::Applied { commit_ts, .. } => Reply::Applied { commit_ts, states: None },
            Reply::Unmet { condition, .. } => Reply::Unmet { condition, found: None },
            _ => return,
        };
        if *repeated == expected {
            self.count("one-shot-repeats");
        } else if !matches!(repeated, Reply::Failed | Reply::Unknown) {
            let what = format!("wrong repeat: {repeated:?} follows {first:?} for {request:?}");
            self.results.violation("one-shot", what);
        }
    }

    /// The receipts of all calls.
    pub(in crate::traffic) fn receipts(&self) -> Vec<Bytes> {
        self.calls
            .iter()
            .filter_map(|call| call.request.receipt.as_ref())
            .map(wire::bytes)
            .collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Checks the calls against `all_versions`, and adds those that committed to `history`.
    pub(crate) fn check(&mut self, history: &mut History, all_versions: &Dump) {
        let (verdict, committed) = one_shot::check(&self.calls, history, all_versions);
        self.results.count(verdict.checker, self.calls.len());
        for violation in verdict.violations {
            self.results.violation(verdict.checker, violation.what);
        }
        for (index, validated) in &self.commits {
            if let Some(what) = validated.violation(&self.calls[*index], all_versions) {
                self.results.violation(verdict.checker, format!("{what}: {:?}", validated.sent));
            }
        }
        for operation in committed {
            self.results.count("one-shot-unknown-commits", usize::from(!operation.is_ok()));
            if let Err(error) = history.push(operation) {
                self.results.violation(verdict.checker, error.to_string());
            }
        }
    }

    /// Adds the counts to `checked`, and takes the violations.
    pub(crate) fn report(&mut self, checked: &mut BTreeMap<String, u64>) -> Vec<Found> {
        self.results.report(checked)
    }
}
