//! The entries that a one-shot transaction appends to logs.
//!
//! A step on a log's counter makes its leader write the entries too, and returns the new count. If their keys lie in
//! another range, the leader returns the old count instead. The coordinator then writes them itself, on the condition
//! that the counter is unchanged.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_proto::cribwork::steps::failure::Reason;
use cribwork_proto::cribwork::steps::{Change, Condition, Step, change, condition};
use cribwork_types::tuple_text::Readable;
use cribwork_types::{Timestamp, log_key};

use super::outcome::KeyState;
use crate::ClientError;
use crate::routing::core::Core;
use crate::txn::snapshot::Snapshot;
use crate::validate::checked_key;

/// The counter of the log with `prefix`.
pub(super) fn checked_counter(prefix: &Bytes) -> Result<Bytes, ClientError> {
    checked_key(prefix.clone())?;
    checked_key(log_key::entry(prefix, u64::MAX))?;
    Ok(log_key::counter(prefix))
}

pub(super) fn appends(step: &Step) -> u64 {
    step.changes.iter().filter(|change| change.entry().is_some()).count() as u64
}

/// Refuses a step that both appends to a log and changes its counter.
pub(super) fn check_unmixed(step: &Step) -> Result<(), ClientError> {
    if [0, step.changes.len() as u64].contains(&appends(step)) {
        return Ok(());
    }
    let why = format!("the transaction also changes its counter {}", Readable(&step.key));
    Err(ClientError::Invalid { what: "append", why })
}

fn count_in(value: Option<&Bytes>) -> Option<u64> {
    std::str::from_utf8(value?).ok()?.parse().ok()
}

fn entry_key(step: &Step, number: u64) -> Bytes {
    log_key::entry(log_key::prefix_of_counter(&step.key).unwrap_or(&step.key), number)
}

/// The keys of the entries that `step` has written, if it has left `counter`.
pub(super) fn entry_keys(step: &Step, counter: Option<&Bytes>) -> impl Iterator<Item = Bytes> {
    let appends = appends(step);
    let last = if appends == 0 { 0 } else { count_in(counter).unwrap_or(0) };
    (last.saturating_sub(appends) + 1..=last).map(|number| entry_key(step, number))
}

/// The counter of each append of a transaction, in the caller's order.
#[derive(Clone, Debug, Default)]
pub(super) struct Appended(pub(super) Vec<Bytes>);

impl Appended {
    /// The numbers of the entries, from the states of the counters after the transaction. Removes those from `states`.
    pub(super) fn take_numbers(&self, states: &mut Vec<KeyState>) -> Vec<u64> {
        let counters = states.extract_if(.., |state| self.0.contains(&state.key));
        self.numbers(counters.filter_map(|state| Some((state.key, state.value?))))
    }

    /// The numbers of a transaction that an earlier call has committed. Each commit has its own version of a counter.
    pub(super) async fn read_numbers(
        &self,
        core: &Arc<Core>,
        commit_ts: Timestamp,
    ) -> Result<Vec<u64>, ClientError> {
        if self.0.is_empty() {
            return Ok(Vec::new());
        }
        let snapshot = Snapshot::new(core.clone(), commit_ts);
        let counters = Box::pin(snapshot.batch_get(self.0.clone())).await?;
        Ok(self.numbers(counters.into_iter()))
    }

    /// Empty if a counter is missing.
    fn numbers(&self, counters: impl Iterator<Item = (Bytes, Bytes)>) -> Vec<u64> {
        let counts = counters.filter_map(|(key, value)| Some((key, count_in(Some(&value))?)));
        let mut counts: BTreeMap<Bytes, u64> = counts.collect();
        let newest_first = self.0.iter().rev().map(|counter| {
            let count = counts.get_mut(counter)?;
            Some(std::mem::replace(count, count.checked_sub(1)?))
        });
        let mut numbers: Vec<u64> = newest_first.collect::<Option<_>>().unwrap_or_default();
        numbers.reverse();
        numbers
    }
}

/// The logs of a transaction whose next entries are not in the range of their counter.
#[derive(Default)]
pub(super) struct DividedLogs {
    /// The newest known state of each counter.
    counters: BTreeMap<Bytes, KeyState>,
    /// The key and version of each counter with which an entry's key was in use. The counter may have been outdated.
    suspects: BTreeMap<Bytes, Timestamp>,
}

/// What a failure means for the divided logs.
pub(super) enum Finding {
    /// It concerns something else.
    Unrelated,
    /// Another attempt may succeed.
    Outdated,
    /// The log with this counter cannot take the entry.
    EntryTaken(Bytes),
}

impl DividedLogs {
    /// The steps that write the entries themselves. Those follow the others, so that the primary stays the same. `None`
    /// if no log is divided.
    pub(super) fn steps(&self, steps: &[Step]) -> Option<Vec<Step>> {
        if self.counters.is_empty() {
            return None;
        }
        let mut steps = steps.to_vec();
        let mut entries = Vec::new();
        for step in &mut steps {
            let Some(counter) = self.counters.get(&step.key) else { continue };
            entries.extend(entry_steps(step, counter));
            let unchanged = condition::Kind::Version(counter.version.get());
            step.conditions.push(Condition { kind: Some(unchanged) });
            step.changes = vec![Change::of(change::Kind::Add(appends(step) as i64), None)];
        }
        steps.append(&mut entries);
        Some(steps)
    }

    /// Learns from a failure of the condition at `index` of the key of `found`. `steps` are the caller's.
    pub(super) fn note(
        &mut self,
        steps: &[Step],
        (reason, index): (Reason, usize),
        found: &KeyState,
    ) -> Finding {
        let own = steps.iter().find(|step| step.key == found.key);
        match (reason, own) {
            (Reason::LogDivided, Some(step)) => {
                let is_used = |entry: Step| steps.iter().any(|step| step.key == entry.key);
                let was_current = self.suspects.get(&found.key) == Some(&found.version);
                if was_current || entry_steps(step, found).any(is_used) {
                    return Finding::EntryTaken(found.key.clone());
                }
                self.counters.insert(found.key.clone(), found.clone());
                Finding::Outdated
            }
            (Reason::Unmet, Some(step)) if index == step.conditions.len() => {
                self.counters.remove(&found.key).map_or(Finding::Unrelated, |_| Finding::Outdated)
            }
            (Reason::Unmet, None) if index == 0 && found.value.is_some() => {
                let writes_it = |step: &&Step| {
                    let counter = self.counters.get(&step.key);
                    counter.is_some_and(|it| entry_steps(step, it).any(|it| it.key == found.key))
                };
                let log = steps.iter().find(writes_it);
                let Some(counter) = log.and_then(|step| self.counters.remove(&step.key)) else {
                    return Finding::Unrelated;
                };
                self.suspects.insert(counter.key, counter.version);
                Finding::Outdated
            }
            _ => Finding::Unrelated,
        }
    }
}

/// A step for each entry that `step` appends after `counter`.
fn entry_steps(step: &Step, counter: &KeyState) -> impl Iterator<Item = Step> {
    let first = count_in(counter.value.as_ref()).unwrap_or(0) + 1;
    let entries = step.changes.iter().filter_map(|it| Some((it.entry()?.clone(), it.ttl_ms())));
    (first..).zip(entries).map(|(number, (value, ttl_ms))| Step {
        key: entry_key(step, number),
        conditions: vec![Condition { kind: Some(condition::Kind::Exists(false)) }],
        changes: vec![Change::of(change::Kind::Put(value), ttl_ms)],
        returns: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_appends_to_each_log_get_its_last_numbers_in_order() {
        let appended = Appended(["a", "b", "a"].map(Bytes::from).to_vec());
        let counters = [("a", "7"), ("b", "1")].map(|(key, count)| (key.into(), count.into()));
        assert_eq!(appended.numbers(counters.clone().into_iter()), [6, 1, 7]);
        assert!(appended.numbers(counters.into_iter().take(1)).is_empty());
    }
}
