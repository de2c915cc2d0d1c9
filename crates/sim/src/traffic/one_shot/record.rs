//! The one-shot transactions of a run.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_checker::one_shot::{self, Call, Reply, Request};
use cribwork_checker::{Dump, History};

use super::wire;
use crate::report::Found;
use crate::traffic::results::Results;

/// The calls of all workers, and their counts.
#[derive(Default)]
pub(crate) struct Record {
    calls: Vec<Call>,
    results: Results,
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
