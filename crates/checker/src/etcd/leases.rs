//! `etcd-leases`: a lease exists from its grant until it is revoked or expires, and no key outlives it.
//!
//! An item is one call that depends on a lease and has a known outcome. `causes` checks the revisions in which leases
//! end, with [`Leases::may_have_ended`].

use std::collections::BTreeMap;
use std::time::Duration;

use super::log::Log;
use super::{Call, History, Op, Outcome, Request};
use crate::Verdict;

const MILLION: u128 = 1_000_000;

/// The calls of one lease.
#[derive(Default)]
struct Lease<'h> {
    /// The time to live, as the fastest clock measures it.
    ttl: Duration,
    grant: Option<&'h Call>,
    keep_alives: Vec<&'h Call>,
    revocations: Vec<&'h Call>,
}

impl Lease<'_> {
    /// Whether it may have ended by `time`, given the grant and keep-alives for which `counts` holds.
    fn may_have_ended(&self, time: Duration, counts: impl Fn(&Call) -> bool) -> bool {
        let mut renewals = self.grant.iter().chain(&self.keep_alives).filter(|call| counts(call));
        self.revocations.iter().any(|call| call.is_possible_by(time))
            || renewals.all(|call| call.invoke + self.ttl <= time)
    }

    /// Whether it may have existed at some time during `call`.
    fn may_exist_during(&self, call: &Call) -> bool {
        self.grant.is_some_and(|grant| grant.is_possible_by(call.complete))
            && !self.revocations.iter().any(|revocation| revocation.is_certain_by(call.invoke))
    }
}

/// The leases of a history, by id.
pub(super) struct Leases<'h>(BTreeMap<i64, Lease<'h>>);

impl<'h> Leases<'h> {
    pub(super) fn new(history: &'h History, drift_ppm: u64) -> Self {
        let mut leases = BTreeMap::<i64, Lease<'h>>::new();
        for call in &history.calls {
            match call.request {
                Request::Grant(id, ttl) => {
                    let nanos = ttl.as_nanos() * MILLION / (MILLION + u128::from(drift_ppm));
                    let lease = leases.entry(id).or_default();
                    lease.ttl = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
                    lease.grant = Some(call);
                }
                Request::KeepAlive(id) => leases.entry(id).or_default().keep_alives.push(call),
                Request::Revoke(id) => leases.entry(id).or_default().revocations.push(call),
                Request::Kv(_) | Request::Compact(_) => {}
            }
        }
        Self(leases)
    }

    /// Whether the lease may have ended permanently by `time`. A later successful keep-alive rules that out too.
    pub(super) fn may_have_ended(&self, id: i64, time: Duration) -> bool {
        self.0.get(&id).is_none_or(|lease| lease.may_have_ended(time, Call::has_succeeded))
    }

    /// Whether `call` may report that the lease does not exist. Only earlier renewals count: a leader refuses
    /// keep-alives once it has queued the expiry, and its successor may still renew the lease.
    fn may_be_missing(&self, id: i64, call: &Call) -> bool {
        let is_earlier = |renewal: &Call| renewal.is_certain_by(call.invoke);
        self.0.get(&id).is_none_or(|lease| lease.may_have_ended(call.complete, is_earlier))
    }

    pub(super) fn check(&self, history: &History, log: &Log) -> Verdict {
        let mut verdict = Verdict::new("etcd-leases");
        for (index, call) in history.calls.iter().enumerate() {
            let ids = needed(call);
            let may_exist = |id| self.0.get(id).is_some_and(|lease| lease.may_exist_during(call));
            let rule = match call.outcome {
                Outcome::NoLease => {
                    (!ids.iter().any(|id| self.may_be_missing(*id, call))).then_some("early end")
                }
                _ if call.has_succeeded() && !ids.is_empty() => {
                    (!ids.iter().all(may_exist)).then_some("no such lease")
                }
                _ => continue,
            };
            verdict.checked += 1;
            if let Some(rule) = rule {
                verdict.violation(format!("{rule}: {call:?}"), [index]);
            }
        }
        check_keys(history, log, &mut verdict);
        verdict
    }
}

/// Checks that a revocation leaves no key on its lease, and that the final read finds none on any lease.
fn check_keys(history: &History, log: &Log, verdict: &mut Verdict) {
    for (index, call) in history.calls.iter().enumerate() {
        let (revision, only) = match (&call.request, &call.outcome) {
            (Request::Revoke(id), Outcome::Revoked(revision)) => (*revision, Some(*id)),
            (_, Outcome::Kv(revision, _)) if history.final_read == Some(index) => (*revision, None),
            _ => continue,
        };
        let mut pairs = log.state(revision).into_iter().flat_map(|state| state.values());
        if let Some(pair) = pairs.find(|pair| only.map_or(pair.lease != 0, |id| pair.lease == id)) {
            let what = format!("key outlives its lease: {pair:?} exists at revision {revision}");
            verdict.violation(what, [index]);
        }
    }
}

/// The leases that `call` needs. For a transaction with a response, only the branches that ran count.
fn needed(call: &Call) -> Vec<i64> {
    let ops = match (&call.request, &call.outcome) {
        (Request::KeepAlive(id) | Request::Revoke(id), _) => return vec![*id],
        (Request::Kv(op), Outcome::Kv(_, reply)) => op.executed(reply),
        (Request::Kv(op), _) => op.leaves(),
        _ => Vec::new(),
    };
    let ids = ops.into_iter().filter_map(|op| match op {
        Op::Put { lease, .. } if *lease != 0 => Some(*lease),
        _ => None,
    });
    ids.collect()
}
