//! `etcd-responses`: each response equals that of the model at its revision, and a write has that revision's events.
//!
//! An item is one response whose revision is in the log. The log must reach the final read.

use super::log::Log;
use super::{History, Outcome, Request, model};
use crate::Verdict;

pub(super) fn check(history: &History, log: &Log) -> Verdict {
    let mut verdict = Verdict::new("etcd-responses");
    for (index, call) in history.calls.iter().enumerate() {
        let (Request::Kv(op), Outcome::Kv(revision, reply)) = (&call.request, &call.outcome) else {
            continue;
        };
        if *revision > log.last() {
            if history.final_read == Some(index) {
                let what = format!("incomplete log: it ends at {}, not at {revision}", log.last());
                verdict.violation(what, [index]);
            }
            continue;
        }
        verdict.checked += 1;
        let (before, events) = match reply.has_written() {
            true => (revision - 1, log.events(*revision)),
            false => (*revision, &[][..]),
        };
        let what = match log.states(before).and_then(|states| model::evaluate(states, op)) {
            None => format!("impossible revision: {call:?}"),
            Some((wanted, _)) if wanted != *reply => {
                format!("wrong response: {call:?} instead of {wanted:?}")
            }
            Some((_, wanted)) if wanted != events => {
                format!("wrong effect: {call:?} has the events {events:?} instead of {wanted:?}")
            }
            Some(_) => continue,
        };
        verdict.violation(what, [index]);
    }
    verdict
}
