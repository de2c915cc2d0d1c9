//! Finds the version that each reported failure rests on.
//!
//! A failure has no timestamp. It is a read of one key, and must not see less than any client knew when it began.

use std::collections::{BTreeMap, BTreeSet};

use super::{Call, Reply, State, Test};
use crate::{Blob, Dump, History, Op, Step, Verdict, Version};

/// Returns the index of each explained failure, with the commit timestamp of the oldest version that explains it.
pub(super) fn check(
    calls: &[Call],
    history: &History,
    dump: &Dump,
    verdict: &mut Verdict,
) -> Vec<(usize, u64)> {
    let mut known = Known::new(calls, history, dump);
    let is_failure = |call: &Call| matches!(call.reply, Reply::Unmet { .. } | Reply::Inapplicable);
    let mut failures: Vec<_> = calls.iter().enumerate().filter(|it| is_failure(it.1)).collect();
    // A failure reveals a version to the failures that begin after it.
    failures.sort_by_key(|(_, call)| call.complete);
    let mut explained = Vec::new();
    for (index, call) in failures {
        let keys: BTreeSet<&Blob> = call.request.keys().collect();
        let causes: Vec<Option<&Version>> = (keys.into_iter())
            .filter_map(|key| {
                known.possible(key, call.invoke).find(|it| explains(call, key, &State::of(*it)))
            })
            .collect();
        // With causes on several keys, the failure does not reveal which of them it saw.
        if let [Some(version)] = causes[..] {
            known.reveal(version, call.complete);
        }
        match causes.iter().map(|cause| cause.map_or(0, |it| it.commit_ts)).min() {
            Some(commit_ts) => explained.push((index, commit_ts)),
            None => {
                let what = format!("unfounded failure: {:?} of {:?}", call.reply, call.request);
                verdict.violation(what, [index]);
            }
        }
    }
    explained
}

/// Whether `call` gets its reply if it finds `key` in `state`.
fn explains(call: &Call, key: &Blob, state: &State) -> bool {
    let Reply::Unmet { condition, found } = &call.reply else {
        return call.request.is_inapplicable(key, state);
    };
    let fails = |(tested, test): &(Blob, Test)| tested == key && test.holds(state) == Ok(false);
    call.request.conditions.get(*condition).is_some_and(fails)
        && found.as_ref().is_none_or(|found| found == state)
}

/// When some client first knew of each commit.
struct Known<'a> {
    dump: &'a Dump,
    /// By start timestamp: the end of the first operation that wrote or read one of its versions.
    since: BTreeMap<u64, u64>,
}

impl<'a> Known<'a> {
    fn new(calls: &[Call], history: &History, dump: &'a Dump) -> Self {
        let mut known = Self { dump, since: BTreeMap::new() };
        for operation in history.operations().iter().filter(|it| it.is_ok()) {
            let at = operation.complete.unwrap_or(u64::MAX);
            match &operation.op {
                Op::Bank { start_ts, balances } => {
                    balances.keys().for_each(|key| known.read(key, *start_ts, at));
                }
                Op::Txn(txn) => {
                    for step in &txn.steps {
                        match (step, txn.commit_ts) {
                            (Step::Get { key, .. }, _) => known.read(key, txn.start_ts, at),
                            (Step::Put { key, .. } | Step::Delete { key }, Some(commit_ts)) => {
                                known.read(key, commit_ts, at);
                            }
                            _ => {}
                        }
                    }
                }
                _ => {}
            }
        }
        for call in calls {
            if let Reply::Applied { commit_ts, .. } = call.reply {
                call.request.keys().for_each(|key| known.read(key, commit_ts, call.complete));
            }
        }
        known
    }

    /// Notes that an operation that ended `at` saw `key` as of `ts`.
    fn read(&mut self, key: &Blob, ts: u64, at: u64) {
        if let Some(version) = self.dump.version_at(key, ts) {
            self.reveal(version, at);
        }
    }

    fn reveal(&mut self, version: &Version, at: u64) {
        let since = self.since.entry(version.start_ts).or_insert(at);
        *since = at.min(*since);
    }

    /// The versions of `key` that a call may see if it begins at `invoke`, oldest first. `None` is the initial absence.
    fn possible(
        &self,
        key: &Blob,
        invoke: u64,
    ) -> impl Iterator<Item = Option<&'a Version>> + use<'a> {
        let versions = self.dump.versions(key);
        let is_known = |it: &Version| self.since.get(&it.start_ts).is_some_and(|at| *at < invoke);
        let superseded = versions.iter().rposition(is_known).map_or(0, |newest| newest + 1);
        std::iter::once(None).chain(versions.iter().map(Some)).skip(superseded)
    }
}
