//! Assigns to the calls the versions that no ordinary transaction wrote, and compares them with the model.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::order::Timeline;
use super::{Call, Reply, Request, State};
use crate::blob::describe_value;
use crate::{Blob, Dump, History, Isolation, Op, Operation, Outcome, Step, Txn, Verdict, Version};

/// The versions with one start timestamp, by key. It is never empty.
type Commit<'a> = BTreeMap<&'a Blob, &'a Version>;

/// Returns the committed calls as ordinary transactions.
pub(super) fn check(
    calls: &[Call],
    history: &History,
    dump: &Dump,
    timeline: &Timeline<'_>,
    verdict: &mut Verdict,
) -> Vec<Operation> {
    let mut unassigned = commits_outside(history, calls, dump);
    let mut committed = Vec::new();
    for (index, call) in calls.iter().enumerate() {
        let Reply::Applied { commit_ts, states } = &call.reply else { continue };
        let request = &call.request;
        let own = request.changed_keys().into_iter().chain(&request.receipt).find_map(|key| {
            let version = dump.version_at(key, *commit_ts).filter(|it| it.commit_ts == *commit_ts);
            unassigned.remove(&version?.start_ts)
        });
        let own = own.unwrap_or_default();
        let wrong = wrong_effect(request, *commit_ts, &own, dump)
            .or_else(|| wrong_states(request, *commit_ts, states.as_ref()?, dump));
        if let Some(what) = wrong {
            verdict.violation(format!("{what}: applied at {commit_ts}: {request:?}"), [index]);
        }
        committed.extend(as_transaction(call, &own));
    }
    for call in calls.iter().filter(|call| !matches!(call.reply, Reply::Applied { .. })) {
        // A receipt alone records a failed condition.
        let first = call.request.receipt.as_ref().and_then(|key| dump.versions(key).first());
        if let Some(Entry::Occupied(own)) = first.map(|it| unassigned.entry(it.start_ts))
            && own.get().len() == 1
            && call.reply != Reply::Failed
        {
            committed.extend(as_transaction(call, &own.remove()));
        }
    }
    let rest: Vec<Commit<'_>> = unassigned.into_values().collect();
    let mut matching = Matching::new(calls, &rest, dump, timeline);
    for (number, commit) in rest.iter().enumerate() {
        if !matching.assign(number, &mut BTreeSet::new()) {
            let what = "applied twice, in part, or although it failed: no call explains";
            verdict.violation(format!("{what} {commit:?}"), []);
        }
    }
    let matched = matching.assigned.iter();
    committed.extend(matched.filter_map(|(&call, &it)| as_transaction(&calls[call], &rest[it])));
    committed
}

/// The commits that wrote a key of some call and that `history` does not have, by start timestamp.
fn commits_outside<'a>(
    history: &History,
    calls: &[Call],
    dump: &'a Dump,
) -> BTreeMap<u64, Commit<'a>> {
    let ordinary: BTreeSet<u64> = history.transactions().map(|(_, _, txn)| txn.start_ts).collect();
    let mut commits: BTreeMap<u64, Commit<'a>> = BTreeMap::new();
    for (key, versions) in dump.iter() {
        for version in versions.iter().filter(|it| !ordinary.contains(&it.start_ts)) {
            commits.entry(version.start_ts).or_default().insert(key, version);
        }
    }
    let named: BTreeSet<&Blob> =
        calls.iter().flat_map(|it| it.request.keys().chain(&it.request.receipt)).collect();
    commits.retain(|_, commit| commit.keys().any(|key| named.contains(key)));
    commits
}

/// Describes how `own` differs from what `request` does at `commit_ts`.
fn wrong_effect(
    request: &Request,
    commit_ts: u64,
    own: &Commit<'_>,
    dump: &Dump,
) -> Option<String> {
    let changed = request.changed_keys();
    for (&key, version) in own {
        if !changed.contains(key) && request.receipt.as_ref() != Some(key) {
            return Some(format!("wrong key: it wrote {key}"));
        }
        if version.commit_ts != commit_ts {
            return Some(format!("not atomic: {key} is committed at {}", version.commit_ts));
        }
    }
    if let Some(receipt) = &request.receipt
        && !own.contains_key(receipt)
    {
        return Some(format!("lost change: the receipt {receipt} is missing"));
    }
    let before = |key: &Blob| {
        let ts = if own.contains_key(key) { commit_ts.saturating_sub(1) } else { commit_ts };
        State::of(dump.version_at(key, ts))
    };
    for (key, test) in &request.conditions {
        if test.holds(&before(key)) != Ok(true) {
            return Some(format!("condition ignored: {key} was {:?}, not {test:?}", before(key)));
        }
    }
    changed.into_iter().find_map(|key| {
        let before = before(key);
        let Ok(expected) = request.after(key, &before) else {
            return Some(format!("invalid change: {key} was {before:?}"));
        };
        let (was, due) = (describe_value(before.value.as_ref()), describe_value(expected.as_ref()));
        match own.get(key) {
            Some(version) if version.value != expected => {
                let is = describe_value(version.value.as_ref());
                Some(format!("wrong value: {key} went from {was} to {is}, not to {due}"))
            }
            Some(_) => None,
            None => Some(format!("lost change: {key} stayed {was}, and did not become {due}")),
        }
    })
}

/// Describes how the returned `states` differ from those at `commit_ts`.
fn wrong_states(
    request: &Request,
    commit_ts: u64,
    states: &[(Blob, State)],
    dump: &Dump,
) -> Option<String> {
    let stored = |key: &Blob| (key.clone(), State::of(dump.version_at(key, commit_ts)));
    let expected: Vec<_> = request.returned_keys().into_iter().map(stored).collect();
    (states != expected).then(|| format!("wrong reply: it returned {states:?}, not {expected:?}"))
}

fn as_transaction(call: &Call, own: &Commit<'_>) -> Option<Operation> {
    let first = own.values().next()?;
    let steps = own.iter().map(|(&key, version)| match version.value.clone() {
        Some(value) => Step::Put { key: key.clone(), value },
        None => Step::Delete { key: key.clone() },
    });
    let txn = Txn {
        start_ts: first.start_ts,
        commit_ts: Some(first.commit_ts),
        steps: steps.collect(),
        isolation: Isolation::Serializable,
        // It reads the newest versions, not those at its start timestamp.
        pessimistic: true,
    };
    Some(Operation {
        process: call.process,
        invoke: call.invoke,
        complete: Some(call.complete),
        outcome: if call.reply == Reply::Unknown { Outcome::Unknown } else { Outcome::Ok },
        is_final: false,
        op: Op::Txn(txn),
    })
}

/// A bipartite matching of commits and calls with unknown outcomes. Several calls may explain the same commit, so the
/// first that fits is not always the right one.
struct Matching {
    /// For each commit, the calls that explain it.
    candidates: Vec<Vec<usize>>,
    /// The commit of each call that has one.
    assigned: BTreeMap<usize, usize>,
}

impl Matching {
    fn new(calls: &[Call], commits: &[Commit<'_>], dump: &Dump, timeline: &Timeline<'_>) -> Self {
        let unknown = calls.iter().enumerate().filter(|(_, call)| call.reply == Reply::Unknown);
        let unknown: Vec<_> =
            unknown.map(|(index, call)| (index, call, timeline.floor(call.invoke))).collect();
        let candidates = commits.iter().map(|commit| {
            let commit_ts = commit.values().next().map_or(0, |version| version.commit_ts);
            let fitting = unknown.iter().filter(|(_, call, floor)| {
                commit_ts >= *floor
                    && wrong_effect(&call.request, commit_ts, commit, dump).is_none()
            });
            fitting.map(|(index, ..)| *index).collect()
        });
        Self { candidates: candidates.collect(), assigned: BTreeMap::new() }
    }

    /// Gives `commit` a call, if need be by giving other commits other calls.
    fn assign(&mut self, commit: usize, tried: &mut BTreeSet<usize>) -> bool {
        for call in self.candidates[commit].clone() {
            if tried.insert(call)
                && self.assigned.get(&call).copied().is_none_or(|other| self.assign(other, tried))
            {
                self.assigned.insert(call, commit);
                return true;
            }
        }
        false
    }
}
