//! `etcd-revisions`: revisions are dense, and each has a cause of its own.
//!
//! A cause is an acknowledged write, a write with an unknown outcome, or the end of a lease. Several of the last two
//! kinds may fit one deletion, so they are assigned by bipartite matching. An item is one revision.

use std::collections::{BTreeMap, BTreeSet};

use super::leases::Leases;
use super::log::Log;
use super::{Call, Event, History, Op, Outcome, Request, model};
use crate::Verdict;

/// A possible cause of a revision that no response claims.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    /// The call with this index.
    Call(usize),
    /// The end of the lease with this id.
    Lease(i64),
}

pub(super) fn check(history: &History, log: &Log, leases: &Leases<'_>) -> Verdict {
    let mut verdict = Verdict::new("etcd-revisions");
    verdict.checked = log.last() as u64 - 1;
    if let Some(after) = log.after_gap {
        verdict.violation(format!("gap: revision {after} follows {}", log.last()), []);
    }
    let claimed = claimed(history, &mut verdict);
    let calls = history.calls.iter().enumerate();
    let unknown: Vec<_> = calls.filter(|(_, call)| may_write_unnoticed(call)).collect();
    let mut matching = Matching::default();
    for revision in (2..=log.last()).filter(|revision| !claimed.contains_key(revision)) {
        let fitting = unknown.iter().filter(|(_, call)| fits(log, call, revision));
        let lease = ended_lease(log, revision).filter(|id| {
            leases.may_have_ended(*id, log.first_observed(revision))
                && !is_used_after(log, *id, revision)
        });
        let causes = fitting.map(|(index, _)| Cause::Call(*index)).chain(lease.map(Cause::Lease));
        matching.candidates.insert(revision, causes.collect());
        if !matching.assign(revision, &mut BTreeSet::new()) {
            let (what, calls) = diagnose(history, log, revision);
            verdict.violation(what, calls);
        }
    }
    verdict
}

/// The revisions of the acknowledged writes, each with the index of its call.
fn claimed(history: &History, verdict: &mut Verdict) -> BTreeMap<i64, usize> {
    let mut claimed = BTreeMap::new();
    for (index, call) in history.calls.iter().enumerate() {
        if let Outcome::Kv(revision, reply) = &call.outcome
            && reply.has_written()
            && let Some(other) = claimed.insert(*revision, index)
        {
            let what = format!("revision given twice: {:?} and {call:?}", history.calls[other]);
            verdict.violation(what, [other, index]);
        }
    }
    claimed
}

fn may_write_unnoticed(call: &Call) -> bool {
    let Request::Kv(op) = &call.request else { return false };
    call.outcome == Outcome::Unknown && op.leaves().iter().any(|op| !matches!(op, Op::Range { .. }))
}

/// Whether `call` was sent in time for `revision`, and would have had its events.
fn fits(log: &Log, call: &Call, revision: i64) -> bool {
    let (Request::Kv(op), Some(states)) = (&call.request, log.states(revision - 1)) else {
        return false;
    };
    log.observed_by(call.invoke) < revision
        && model::evaluate(states, op).is_some_and(|(_, events)| events == log.events(revision))
}

/// The lease whose keys `revision` deletes, if it deletes all of them in key order and does nothing else.
fn ended_lease(log: &Log, revision: i64) -> Option<i64> {
    let events = log.events(revision);
    let id = events.first()?.previous.as_ref()?.lease;
    let keys = log.state(revision - 1)?.values().filter(|pair| pair.lease == id);
    let deletions: Vec<Event> = keys.map(|pair| model::deletion(pair, revision)).collect();
    (id != 0 && deletions == events).then_some(id)
}

fn is_used_after(log: &Log, id: i64, revision: i64) -> bool {
    (revision..=log.last()).flat_map(|later| log.events(later)).any(|event| event.pair.lease == id)
}

/// Describes a revision without a cause, and returns the calls involved.
fn diagnose(history: &History, log: &Log, revision: i64) -> (String, Vec<usize>) {
    let (events, time) = (log.events(revision), log.first_observed(revision));
    let evidence = format!("revision {revision}, observed at {time:?}, has {events:?}");
    let is_written = |op: &&Op| {
        let Op::Put { value, .. } = op else { return false };
        events.iter().any(|event| !event.is_delete && event.pair.value == *value)
    };
    let writes = |call: &Call| match &call.request {
        Request::Kv(op) => op.leaves().iter().any(is_written),
        _ => false,
    };
    if let Some(index) = history.calls.iter().position(writes) {
        let call = &history.calls[index];
        let rule = match call.is_possible_by(time) {
            true => "repeated or partial write",
            false => "refused or unsent write",
        };
        return (format!("{rule}: {evidence}, from {call:?}"), vec![index]);
    }
    match ended_lease(log, revision) {
        Some(id) => (format!("early end of lease {id}: {evidence}"), Vec::new()),
        None => (format!("no cause: {evidence}"), Vec::new()),
    }
}

/// A matching of revisions and causes, which grows by augmenting paths.
#[derive(Default)]
struct Matching {
    candidates: BTreeMap<i64, Vec<Cause>>,
    assigned: BTreeMap<Cause, i64>,
}

impl Matching {
    /// Finds a cause for `revision`, and moves other revisions to other causes if necessary.
    fn assign(&mut self, revision: i64, visited: &mut BTreeSet<Cause>) -> bool {
        for cause in self.candidates[&revision].clone() {
            if visited.insert(cause)
                && self
                    .assigned
                    .get(&cause)
                    .copied()
                    .is_none_or(|other| self.assign(other, visited))
            {
                self.assigned.insert(cause, revision);
                return true;
            }
        }
        false
    }
}
