//! `etcd-compaction`: a call fails as compacted, or as too new, exactly if its revision is.
//!
//! An item is one call that names a revision and has a known outcome.

use std::time::Duration;

use super::log::Log;
use super::{Call, History, Op, Outcome, Request};
use crate::Verdict;

/// Whether a compaction at exactly `revision` may have happened by `time`.
pub(super) fn may_be_compacted(history: &History, revision: i64, time: Duration) -> bool {
    compactions(history).any(|(at, call)| at == revision && call.is_possible_by(time))
}

fn compactions(history: &History) -> impl Iterator<Item = (i64, &Call)> {
    history.calls.iter().filter_map(|call| match call.request {
        Request::Compact(revision) => Some((revision, call)),
        _ => None,
    })
}

pub(super) fn check(history: &History, log: &Log) -> Verdict {
    let mut verdict = Verdict::new("etcd-compaction");
    let compactions: Vec<_> = compactions(history).collect();
    for (index, call) in history.calls.iter().enumerate() {
        let named = revisions(call);
        // A compaction also fails at the compacted revision itself.
        let margin = i64::from(matches!(call.request, Request::Compact(_)));
        let mut above = compactions
            .iter()
            .filter(|(at, _)| named.iter().any(|revision| *revision < at + margin))
            .map(|(_, other)| *other)
            .filter(|other| !std::ptr::eq(*other, call));
        let rule = match call.outcome {
            Outcome::Compacted => {
                (!above.any(|other| other.is_possible_by(call.complete))).then_some("not compacted")
            }
            Outcome::FutureRevision => {
                let observed = log.observed_by(call.invoke);
                named.iter().all(|revision| *revision <= observed).then_some("not in the future")
            }
            _ if call.has_succeeded() && !named.is_empty() => {
                above.any(|other| other.is_certain_by(call.invoke)).then_some("compaction ignored")
            }
            _ => continue,
        };
        verdict.checked += 1;
        if let Some(rule) = rule {
            verdict.violation(format!("{rule}: {call:?}"), [index]);
        }
    }
    verdict
}

/// The revisions that `call` names. For a transaction with a response, only the branches that ran count.
fn revisions(call: &Call) -> Vec<i64> {
    let ops = match (&call.request, &call.outcome) {
        (Request::Compact(revision), _) => return vec![*revision],
        (Request::Kv(op), Outcome::Kv(_, reply)) => op.executed(reply),
        (Request::Kv(op), _) => op.leaves(),
        _ => Vec::new(),
    };
    let named = ops.into_iter().filter_map(|op| match op {
        Op::Range { revision, .. } if *revision > 0 => Some(*revision),
        _ => None,
    });
    named.collect()
}
