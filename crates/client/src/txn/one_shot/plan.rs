//! [`Plan`]: a transaction that has read a snapshot, as steps.
//!
//! Each changed or tested key is a step, with a first condition if it was read. The other reads remain as spans, so a key
//! that was only read gets no lock and no record.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_proto::cribwork::steps::failure::Reason;
use cribwork_proto::cribwork::steps::{Change, Condition, Step, condition};
use cribwork_proto::cribwork::txn::ReadSpan;
use cribwork_types::keyspace::PREFIX_BYTES;
use cribwork_types::limits::{ONE_SHOT_OPERATIONS_MAX, STEP_BYTES_MAX, VALUE_BYTES_MAX};
use cribwork_types::{KeyRange, SpanSet, Timestamp};

use super::attempt::{Failed, OnWait, Verdict};
use super::logs::{Appended, check_unmixed, checked_counter};
use super::outcome::{KeyState, not_evaluated};
use super::reads::{Reads, fits};
use super::retry::run_attempts;
use crate::ClientError;
use crate::routing::call::Call;
use crate::routing::core::Core;
use crate::routing::pages::successor;
use crate::txn::read_set::{joined, point};
use crate::validate::{check_at_most, checked_key, checked_ttl_ms};

const WHAT: &str = "commit";
/// A step may get one more condition, because its key was read.
const ADDED_CONDITIONS: usize = 1;

/// What a transaction does with a key.
pub(crate) enum Operation {
    /// The key of an append is the prefix of its log.
    Change(Change),
    /// The transaction fails unless this holds.
    Expect(condition::Kind),
}

/// How a plan has ended.
pub(crate) enum Ending {
    Committed {
        commit_ts: Timestamp,
        /// An earlier call with the same receipt has committed it.
        repeated: bool,
        /// Of its appends, in order.
        numbers: Vec<u64>,
    },
    /// This key has changed since it was read.
    Conflict(Bytes),
    /// The operation with this index has expected something else.
    Unmet(usize, KeyState),
}

pub(crate) struct Plan {
    /// In key order.
    steps: Vec<Step>,
    reads: Reads,
    appended: Appended,
    /// For each key, the indices of the operations that test it.
    expected: BTreeMap<Bytes, Vec<usize>>,
}

impl Plan {
    /// Checks the limits of each key.
    pub(crate) fn new(
        operations: Vec<(Bytes, Operation)>,
        mut read: Vec<KeyRange>,
        read_ts: Timestamp,
        receipt: Bytes,
    ) -> Result<Self, ClientError> {
        let mut steps: BTreeMap<Bytes, Step> = BTreeMap::new();
        let mut appended = Appended::default();
        let mut expected: BTreeMap<Bytes, Vec<usize>> = BTreeMap::new();
        for (index, (key, operation)) in operations.into_iter().enumerate() {
            let is_append = matches!(&operation, Operation::Change(it) if it.entry().is_some());
            let key = if is_append { checked_counter(&key)? } else { checked_key(key)? };
            let step = steps.entry(key.clone()).or_insert(Step { key, ..Default::default() });
            if is_append {
                step.returns = true;
                appended.0.push(step.key.clone());
            }
            match operation {
                Operation::Change(change) => step.changes.push(change),
                Operation::Expect(kind) => {
                    step.conditions.push(Condition { kind: Some(kind) });
                    expected.entry(step.key.clone()).or_default().push(index);
                }
            }
        }
        let mut steps: Vec<Step> = steps.into_values().collect();
        steps.iter().try_for_each(check_step)?;
        read.retain(|span| !span.is_empty());
        let span = |it: KeyRange| ReadSpan { start: it.start, end: it.end, from: read_ts.get() };
        let spans = guard_steps(&mut steps, joined(read)).into_iter().map(span).collect();
        let is_large = !fits(&steps);
        Ok(Self { steps, reads: Reads { read_ts, receipt, spans, is_large }, appended, expected })
    }

    /// The keys that it has read or changes.
    pub(crate) fn all_spans(&self) -> SpanSet {
        let read =
            self.reads.spans.iter().map(|it| KeyRange::new(it.start.clone(), it.end.clone()));
        read.chain(self.steps.iter().map(|step| point(step.key.clone()))).collect()
    }

    /// Runs it. The caller must not drop the future, or locks remain until they expire.
    pub(crate) async fn run(
        &self,
        core: &Arc<Core>,
        call: &mut Call,
        on_wait: OnWait<'_>,
    ) -> Result<Ending, ClientError> {
        let failed = match run_attempts(core, call, &self.steps, Some(&self.reads), on_wait).await?
        {
            Verdict::Committed(mut applied) => {
                let numbers = self.appended.take_numbers(&mut applied.keys);
                return Ok(Ending::Committed {
                    commit_ts: applied.commit_ts,
                    repeated: false,
                    numbers,
                });
            }
            Verdict::Failed(failed) => failed,
        };
        match failed.reason {
            Reason::Repeated => {
                let commit_ts = failed.found.version;
                let numbers =
                    self.appended.read_numbers(core, commit_ts).await.map_err(|error| {
                        let why =
                            format!("it has committed, but its numbers cannot be read: {error}");
                        ClientError::Unknown { what: WHAT, why }
                    })?;
                Ok(Ending::Committed { commit_ts, repeated: true, numbers })
            }
            Reason::Unmet => Ok(match self.unmet_operation(&failed) {
                Some(index) => Ending::Unmet(index, failed.found),
                None => Ending::Conflict(failed.found.key),
            }),
            reason => Err(not_evaluated(reason, &failed.found.key)),
        }
    }

    /// The index of the operation whose condition has `failed`. `None` if a read has.
    fn unmet_operation(&self, failed: &Failed) -> Option<usize> {
        let operations = self.expected.get(&failed.found.key)?;
        let at = self.steps.binary_search_by(|step| step.key.cmp(&failed.found.key)).ok()?;
        let for_read = self.steps[at].conditions.len() - operations.len();
        operations.get(failed.index.checked_sub(for_read)?).copied()
    }
}

fn check_step(step: &Step) -> Result<(), ClientError> {
    check_unmixed(step)?;
    let operations = step.changes.len() + step.conditions.len();
    check_at_most(
        WHAT,
        operations,
        ONE_SHOT_OPERATIONS_MAX - ADDED_CONDITIONS,
        "changes of one key",
    )?;
    let mut bytes = PREFIX_BYTES + step.key.len();
    for change in &step.changes {
        change.ttl_ms().map(checked_ttl_ms).transpose()?;
        let written = change.written_bytes(&step.key);
        check_at_most(
            WHAT,
            change.entry().map_or(written, Bytes::len),
            VALUE_BYTES_MAX,
            "bytes in one value",
        )?;
        bytes += written;
    }
    for condition in &step.conditions {
        if let Some(condition::Kind::Equals(value)) = &condition.kind {
            bytes += value.len();
        }
    }
    check_at_most(WHAT, bytes, STEP_BYTES_MAX, "bytes in one key and its values")
}

/// Requires the keys of `steps` that lie in `read` to be unchanged, and returns the rest of `read`. Both are sorted.
fn guard_steps(steps: &mut [Step], read: Vec<KeyRange>) -> Vec<KeyRange> {
    let mut steps = steps.iter_mut().peekable();
    let mut rest = Vec::new();
    for KeyRange { mut start, end } in read {
        while let Some(step) = steps.next_if(|step| end.is_empty() || step.key < end) {
            if step.key >= start {
                step.conditions
                    .insert(0, Condition { kind: Some(condition::Kind::Unchanged(true)) });
                let before = std::mem::replace(&mut start, successor(&step.key));
                rest.push(KeyRange { start: before, end: step.key.clone() });
            }
        }
        rest.push(KeyRange { start, end });
    }
    rest.retain(|span| !span.is_empty());
    rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_key_that_was_read_gets_a_condition_and_leaves_its_span() {
        let step = |key: &'static str| Step { key: key.into(), ..Default::default() };
        let mut steps = ["a", "b", "d", "f", "x"].map(step);
        let read = vec![point("b".into()), KeyRange::new("c", "f"), KeyRange::new("w", "")];
        let rest = guard_steps(&mut steps, read);
        assert_eq!(steps.map(|step| step.conditions.len()), [0, 1, 1, 0, 1]);
        let expected = [("c", "d"), ("d\0", "f"), ("w", "x"), ("x\0", "")];
        assert_eq!(rest, expected.map(|(start, end)| KeyRange::new(start, end)));
    }
}
