//! `etcd-order`: revisions follow real time.
//!
//! A response has at least the highest revision that any client had observed when the request was sent, and a write
//! has a higher one. An item is one response.

use super::log::Log;
use super::{History, Outcome};
use crate::Verdict;

pub(super) fn check(history: &History, log: &Log) -> Verdict {
    let mut verdict = Verdict::new("etcd-order");
    for (index, call) in history.calls.iter().enumerate() {
        let (revision, has_written) = match &call.outcome {
            Outcome::Kv(revision, reply) => (*revision, reply.has_written()),
            Outcome::Revoked(revision) => (*revision, false),
            _ => continue,
        };
        verdict.checked += 1;
        let observed = log.observed_by(call.invoke);
        if revision < observed + i64::from(has_written) {
            let what = format!("stale revision: {observed} was observed before {call:?}");
            verdict.violation(what, [index]);
        }
    }
    verdict
}
