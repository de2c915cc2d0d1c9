//! Evaluates a group of one-shot transactions, oldest first and each on the results of those before it.
//!
//! ```text
//!  own commit record?             --> the earlier answer
//!  a record with its receipt?     --> nothing is written
//!  own rollback record?           --> the earlier answer
//!  another transaction's lock?    --> nothing is written
//!  a condition or change fails?   --> a rollback record on that key
//!  otherwise                      --> commit records (1PC) or locks on all keys
//! ```
//!
//! A transaction sees the deadlines as of its start, and must commit before those of the values that it has seen.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use cribwork_types::expiry::Expiry;
use cribwork_types::limits::ONE_SHOT_BYTES_MAX;
use cribwork_types::{Timestamp, WriteBatch, mutant};

use super::key_state::{KeyState, Sought, version_at};
use super::log::EntryKeys;
use super::step::{Change, Reason, State, Step, Value, Version};
use crate::reader::versions::Versions;
use crate::record::receipt::Receipt;
use crate::record::stored::Stored;
use crate::{Lock, LockInfo, LockKind, MvccError, ReadView};

/// Once a group has returned this many bytes of values, its other transactions are postponed.
const GROUP_RETURNED_BYTES_MAX: usize = 4 * ONE_SHOT_BYTES_MAX;
/// Maximum bytes that a repeat returns. After a merge, one request may repeat several parts.
const REPEAT_RETURNED_BYTES_MAX: usize = 8 * ONE_SHOT_BYTES_MAX;

/// How a one-shot transaction commits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// These are all its keys, and they are committed at once.
    OnePhase,
    /// These keys get the locks of an async commit.
    Async {
        /// See [`Lock::primary`].
        primary: Bytes,
        /// See [`Lock::secondaries`]; ignored unless the primary is among the keys.
        secondaries: Vec<Bytes>,
        /// See [`Lock::ttl_ms`].
        ttl_ms: u64,
    },
    /// These keys get the locks of a two-phase commit.
    TwoPhase {
        /// See [`Lock::primary`].
        primary: Bytes,
        /// See [`Lock::ttl_ms`].
        ttl_ms: u64,
    },
}

impl Protocol {
    /// The primary that its locks name, and their TTL. `None` for a 1PC.
    pub fn locks(&self) -> Option<(&Bytes, u64)> {
        match self {
            Self::OnePhase => None,
            Self::Async { primary, ttl_ms, .. } | Self::TwoPhase { primary, ttl_ms } => {
                Some((primary, *ttl_ms))
            }
        }
    }
}

/// How a transaction is recognised if its caller repeats it, under another start timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Repeatable {
    /// The lock and the commit record of the first key keep it.
    pub receipt: Receipt,
    /// Every repeat commits above this timestamp, which must not be below the GC safe point.
    pub read_ts: Timestamp,
    /// The request only looks for the receipt.
    pub only_looks: bool,
}

/// The keys that a one-shot transaction has in one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OneShot {
    /// Each key at most once.
    pub steps: Vec<Step>,
    /// Identifies the transaction. It does not read at this timestamp.
    pub start_ts: Timestamp,
    /// The commit protocol.
    pub protocol: Protocol,
    /// Set only for the keys that begin with the primary.
    pub repeatable: Option<Repeatable>,
}

/// The result for one transaction, once the batch of its group is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// This group or an earlier command has committed it.
    Committed {
        /// The commit timestamp.
        commit_ts: Timestamp,
        /// One for each step that returns its state.
        states: Vec<State>,
    },
    /// All these keys are locked.
    Prewritten {
        /// The largest minimum commit timestamp of their locks.
        min_commit_ts: Timestamp,
        /// The earliest deadline of the values that it has seen. Only a two-phase commit may have one.
        commit_before: Option<Timestamp>,
        /// One for each step that returns its state.
        states: Vec<State>,
    },
    /// It is rolled back, because of the step at this index.
    Failed(usize, Reason),
    /// It was rolled back earlier on the key of the step at this index, and the record gives no reason.
    RolledBack(usize),
    /// Other transactions hold these locks, of which there is at least one. Nothing is written.
    Locked(Vec<LockInfo>),
    /// It has only looked for its receipt, which neither a record nor another transaction's lock has.
    NoReceipt,
    /// It was not evaluated, and belongs in a later group.
    Postponed,
    /// An earlier request may have taken effect, but this one cannot be answered. The text says why.
    Unknown(&'static str),
}

/// The result of [`evaluate`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Evaluation {
    /// The rows of the whole group.
    pub batch: WriteBatch,
    /// In the order of the group.
    pub outcomes: Vec<Outcome>,
    /// How many transactions the batch commits or prewrites.
    pub written: u32,
    /// The highest commit timestamp that was chosen. It is at most `written` above the highest of `floor`, the start
    /// timestamps and the stored commits. The batch may be applied only once the oracle has reached the one before it.
    pub highest_ts: Timestamp,
    /// The highest start timestamp of the transactions that the batch rolls back. Each counts as a read at its start.
    pub read_ts: Timestamp,
    /// For the counter (plain) of each log, the number of its entries once the group has committed.
    pub counts: BTreeMap<Bytes, u64>,
}

/// Evaluates `group`, whose keys the caller has latched. Commit timestamps are at least `floor`, which has to be above
/// every read of these keys.
///
/// # Errors
/// [`MvccError`] if the store failed.
pub fn evaluate(
    view: &dyn ReadView,
    group: &[&OneShot],
    floor: Timestamp,
) -> Result<Evaluation, MvccError> {
    evaluate_with(view, group, floor, &EntryKeys::default())
}

/// As [`evaluate`], for a group that may append to logs.
///
/// # Errors
/// As [`evaluate`].
pub fn evaluate_with(
    view: &dyn ReadView,
    group: &[&OneShot],
    floor: Timestamp,
    entry_keys: &EntryKeys,
) -> Result<Evaluation, MvccError> {
    let keys = group.iter().flat_map(|txn| &txn.steps).map(|step| &step.key);
    let keys = keys.chain(&entry_keys.latched).map(|key| &key[..]);
    let starts = group.iter().map(|txn| txn.start_ts).collect();
    let mut sought = Sought { starts, ..Default::default() };
    for (first, it) in group.iter().filter_map(|txn| txn.steps.first().zip(txn.repeatable)) {
        sought.receipts.insert(it.receipt);
        let above = sought.receipts_above.entry(first.key.clone()).or_insert(it.read_ts);
        *above = it.read_ts.min(*above);
    }
    let mut evaluator = Evaluator {
        view,
        versions: Versions::of(view, keys),
        sought,
        floor,
        entry_keys,
        places: BTreeMap::new(),
        keys: Vec::new(),
        result: Evaluation {
            outcomes: vec![Outcome::Postponed; group.len()],
            ..Default::default()
        },
    };
    // In this order, most transactions can commit right above their start, which the oracle has already reached.
    let mut order: Vec<usize> = (0..group.len()).collect();
    order.sort_by_key(|&index| group[index].start_ts);
    // A duplicate is postponed, so that it finds its own records in the snapshot.
    if !mutant!("one-shot-duplicate-in-group") {
        order.dedup_by_key(|index| group[*index].start_ts);
    }
    let mut returned = 0;
    for index in order {
        if returned >= GROUP_RETURNED_BYTES_MAX {
            break;
        }
        let outcome = evaluator.run(group[index])?;
        returned += match &outcome {
            Outcome::Committed { states, .. } | Outcome::Prewritten { states, .. } => {
                states.iter().map(value_bytes).sum()
            }
            Outcome::Failed(_, Reason::Unmet { found, .. }) => value_bytes(found),
            _ => 0,
        };
        evaluator.result.outcomes[index] = outcome;
    }
    let Evaluator { keys, mut result, .. } = evaluator;
    keys.into_iter().for_each(|key| key.finish(&mut result.batch));
    Ok(result)
}

/// True if the step only removes an expired value.
fn is_sweep(step: &Step) -> bool {
    step.changes == [Change::DeleteExpired]
}

fn value_bytes(state: &State) -> usize {
    state.value.as_ref().map_or(0, Bytes::len)
}

/// The outcome of a failure. A value over the limit on returned bytes is cut.
fn failed(step: usize, mut reason: Reason) -> Outcome {
    if let Reason::Unmet { found: State { value: Some(value), .. }, .. } = &mut reason
        && value.len() > ONE_SHOT_BYTES_MAX
    {
        *value = Bytes::copy_from_slice(&value[..ONE_SHOT_BYTES_MAX]);
    }
    Outcome::Failed(step, reason)
}

/// The outcome that the receipts on its `first` key give a transaction, if they do.
fn by_receipt(txn: &OneShot, first: &KeyState) -> Option<Outcome> {
    let Repeatable { receipt, only_looks, .. } = txn.repeatable?;
    if let Some(commit_ts) = first.receipts.get(&receipt).filter(|_| !mutant!("receipt-ignored")) {
        return Some(Outcome::Failed(0, Reason::Repeated(*commit_ts)));
    }
    let is_repeat =
        |lock: &&Stored<Lock>| lock.start_ts != txn.start_ts && lock.receipt() == Some(receipt);
    only_looks.then(|| match first.lock.as_ref().filter(is_repeat) {
        Some(lock) => Outcome::Locked(vec![lock.info(txn.steps[0].key.clone())]),
        None => Outcome::NoReceipt,
    })
}

/// What a transaction is about to do with a key that it has not prewritten.
struct Planned {
    /// The index of the step; `None` for the entry of a log.
    step: Option<usize>,
    /// The index in [`Evaluator::keys`].
    place: usize,
    /// `None` if the key is only checked.
    new: Option<Version>,
    /// The state to return, without the version of a new value.
    state: Option<State>,
}

/// Why a transaction has no plan.
enum Stop {
    /// It fails at this step.
    Fails(usize, Reason),
    /// It writes nothing for now.
    Waits(Outcome),
}

/// What a transaction is about to do, or why it stops.
type Plan = Result<Vec<Planned>, Stop>;

struct Evaluator<'v> {
    view: &'v dyn ReadView,
    versions: Versions<'v>,
    sought: Sought,
    floor: Timestamp,
    entry_keys: &'v EntryKeys,
    /// The index in `keys` of each plain key that has been read. A slice `at` holds these indices by step.
    places: BTreeMap<&'v [u8], usize>,
    keys: Vec<KeyState>,
    result: Evaluation,
}

impl<'v> Evaluator<'v> {
    fn place(&mut self, plain: &'v [u8]) -> Result<usize, MvccError> {
        match self.places.entry(plain) {
            Entry::Occupied(known) => Ok(*known.get()),
            Entry::Vacant(new) => {
                let view = self.view;
                let versions = &mut self.versions;
                self.keys.push(KeyState::load(view, versions, plain, &self.sought, self.floor)?);
                Ok(*new.insert(self.keys.len() - 1))
            }
        }
    }

    fn run(&mut self, txn: &'v OneShot) -> Result<Outcome, MvccError> {
        let at: Result<Vec<usize>, _> = txn.steps.iter().map(|it| self.place(&it.key)).collect();
        let at = at?;
        let start_ts = txn.start_ts;
        let keys = || at.iter().map(|&place| &self.keys[place]);
        // One committed key proves that the whole transaction has committed.
        if let Some(commit_ts) = keys().find_map(|key| key.commit_of(start_ts))
            && !mutant!("one-shot-applied-twice")
        {
            let states = self.states(txn, &at, Vec::new(), commit_ts)?;
            return Ok(
                states.map_or(UNANSWERABLE, |states| Outcome::Committed { commit_ts, states })
            );
        }
        if let Some(outcome) = keys().next().and_then(|first| by_receipt(txn, first)) {
            return Ok(outcome);
        }
        if keys().any(|key| key.rollback_of(start_ts).is_some()) {
            return self.repeat_failure(txn, &at);
        }
        let others = keys().zip(&txn.steps).filter_map(|(key, step)| {
            let lock = key.lock.as_ref().filter(|lock| lock.start_ts != start_ts)?;
            Some(lock.info(step.key.clone()))
        });
        let others: Vec<LockInfo> = others.collect();
        if !others.is_empty() && !mutant!("one-shot-through-locks") {
            return Ok(Outcome::Locked(others));
        }
        let own = keys().filter_map(|key| key.prewritten_by(start_ts));
        let prewritten_ts = own.map(|lock| lock.min_commit_ts).max();
        if prewritten_ts.is_some() && txn.protocol == Protocol::OnePhase {
            return Ok(Outcome::Unknown("the transaction has begun to commit in several parts"));
        }
        match self.plan(txn, &at)? {
            Ok(plan) => self.carry_out(txn, &at, plan, prewritten_ts),
            Err(Stop::Fails(step, reason)) => Ok(self.fail(start_ts, at[step], step, reason)),
            Err(Stop::Waits(outcome)) => Ok(outcome),
        }
    }

    /// Chooses the timestamp, and writes `plan`. `prewritten_ts` is the largest minimum of the transaction's own locks.
    fn carry_out(
        &mut self,
        txn: &OneShot,
        at: &[usize],
        mut plan: Vec<Planned>,
        prewritten_ts: Option<Timestamp>,
    ) -> Result<Outcome, MvccError> {
        let start_ts = txn.start_ts;
        let earliest = plan.iter().map(|it| self.keys[it.place].earliest_commit()).max();
        let ts = earliest.map_or(Timestamp::ZERO, |ts| ts.max(self.floor).max(start_ts.next()));
        let seen = self.first_deadline(txn, at);
        if let Some((deadline, step)) = seen {
            // Nobody can check the timestamp of an async commit before it is final.
            let is_async = matches!(txn.protocol, Protocol::Async { .. });
            let is_late = deadline <= ts || (is_async && !mutant!("async-commit-past-deadline"));
            if is_late && self.keys[at[step]].prewritten_by(start_ts).is_none() {
                return Ok(self.fail(start_ts, at[step], step, Reason::Expiring));
            }
        }
        let commit_ts = if txn.protocol == Protocol::OnePhase { ts } else { Timestamp::ZERO };
        let known = plan.iter_mut().filter_map(|it| it.step.zip(it.state.take())).collect();
        let Some(states) = self.states(txn, at, known, commit_ts)? else {
            return Ok(UNANSWERABLE);
        };
        self.write(txn, plan, ts);
        Ok(match txn.protocol {
            Protocol::OnePhase => Outcome::Committed { commit_ts, states },
            Protocol::Async { .. } | Protocol::TwoPhase { .. } => {
                let min_commit_ts = ts.max(prewritten_ts.unwrap_or_default());
                let commit_before = seen.map(|(deadline, _)| deadline);
                Outcome::Prewritten { min_commit_ts, commit_before, states }
            }
        })
    }

    /// The earliest deadline of the values that the transaction has seen, and the index of that step.
    fn first_deadline(&self, txn: &OneShot, at: &[usize]) -> Option<(Timestamp, usize)> {
        let deadlines = txn.steps.iter().enumerate().filter_map(|(index, step)| {
            let version = &self.keys[at[index]].version;
            let is_seen = version.expiry.is_some() && step.sees_value() && !is_sweep(step);
            is_seen.then(|| version.seen_by(txn.start_ts).deadline())?.map(|it| (it, index))
        });
        deadlines.min().filter(|_| !mutant!("commit-past-deadline"))
    }

    /// Checks all conditions, and then computes all changes. A key that is prewritten has passed already.
    fn plan(&mut self, txn: &OneShot, at: &[usize]) -> Result<Plan, MvccError> {
        let start_ts = txn.start_ts;
        let mut open = Vec::with_capacity(at.len());
        for (index, step) in txn.steps.iter().enumerate() {
            let key = &self.keys[at[index]];
            let before = key.version.seen_by(start_ts);
            let has_expired = key.version.exists() && !before.exists();
            if key.prewritten_by(start_ts).is_some() || (is_sweep(step) && !has_expired) {
                continue;
            }
            if let Some(reason) = step.check(self.view, &key.encoded, &before)? {
                return Ok(Err(Stop::Fails(index, reason)));
            }
            open.push((index, step, before));
        }
        let mut plan = Vec::with_capacity(at.len());
        let mut returned = 0;
        for (index, step, before) in &open {
            let place = at[*index];
            let after = match step.change(before) {
                Ok(after) => after,
                Err(reason) => return Ok(Err(Stop::Fails(*index, reason))),
            };
            let encoded = &self.keys[place].encoded;
            let state = step.returns.then(|| after.state(self.view, encoded)).transpose()?;
            returned += state.as_ref().map_or(0, value_bytes);
            if returned > ONE_SHOT_BYTES_MAX {
                return Ok(Err(Stop::Fails(*index, Reason::TooLarge)));
            }
            let new = (!step.changes.is_empty()).then_some(after);
            plan.push(Planned { step: Some(*index), place, new, state });
        }
        let mut stop = None;
        // Every log is planned, so that the caller learns all their counts at once.
        for (index, step, counter) in open.iter().filter(|(_, step, _)| step.appends() > 0) {
            match self.plan_entries(txn, at[*index], (*index, step), counter)? {
                Ok(entries) => plan.extend(entries),
                Err(why) => stop = stop.or(Some(why)),
            }
        }
        Ok(stop.map_or(Ok(plan), Err))
    }

    /// Plans the entries that a step appends to the log whose `counter` is at `place`.
    fn plan_entries(
        &mut self,
        txn: &OneShot,
        place: usize,
        (index, step): (usize, &Step),
        counter: &Version,
    ) -> Result<Plan, MvccError> {
        let count = counter.value.count().unwrap_or_default();
        self.result.counts.insert(step.key.clone(), count);
        let mut plan = Vec::new();
        for (key, new) in step.entries(count) {
            if !self.entry_keys.range.contains(&key) {
                let found = counter.state(self.view, &self.keys[place].encoded)?;
                return Ok(Err(Stop::Fails(index, Reason::LogDivided(found))));
            }
            let Some(key) = self.entry_keys.latched.get(&key) else {
                return Ok(Err(Stop::Waits(Outcome::Postponed)));
            };
            let place = self.place(key)?;
            let entry = &self.keys[place];
            if let Some(lock) = entry.lock.as_ref().filter(|it| it.start_ts != txn.start_ts) {
                return Ok(Err(Stop::Waits(Outcome::Locked(vec![lock.info(key.clone())]))));
            }
            let is_own = entry.lock.is_some() || txn.steps.iter().any(|step| step.key == key);
            if is_own || entry.version.seen_by(txn.start_ts).exists() {
                return Ok(Err(Stop::Fails(index, Reason::EntryTaken)));
            }
            if !(mutant!("log-skips-an-entry") && (count + plan.len() as u64) % 5 == 4) {
                plan.push(Planned { step: None, place, new: Some(new), state: None });
            }
        }
        Ok(Ok(plan))
    }

    /// Commits or prewrites the keys of `plan` at `ts`.
    fn write(&mut self, txn: &OneShot, plan: Vec<Planned>, ts: Timestamp) {
        let Evaluation { batch, written, highest_ts, counts, .. } = &mut self.result;
        *written += u32::from(!plan.is_empty());
        *highest_ts = ts.max(*highest_ts);
        for Planned { step: index, place, new, .. } in plan {
            if new.is_none() && mutant!("one-shot-checked-key-unlocked") {
                continue;
            }
            let step = index.map(|index| &txn.steps[index]);
            if let Some((count, step)) = step.and_then(|it| Some((counts.get_mut(&it.key)?, it))) {
                *count += step.appends();
            }
            let key = &mut self.keys[place];
            let receipt = txn.repeatable.filter(|_| index == Some(0)).map(|it| it.receipt);
            let Some((primary, ttl_ms)) = txn.protocol.locks() else {
                key.commit(batch, txn.start_ts, ts, new, receipt);
                continue;
            };
            let secondaries = match &txn.protocol {
                Protocol::Async { secondaries, .. } => Some(secondaries),
                Protocol::OnePhase | Protocol::TwoPhase { .. } => None,
            };
            let is_primary = step.is_some_and(|step| step.key == *primary);
            let lock = Lock {
                kind: LockKind::Lock,
                primary: primary.clone(),
                start_ts: txn.start_ts,
                ttl_ms,
                short_value: None,
                txn_size: txn.steps.len() as u64,
                for_update_ts: Timestamp::ZERO,
                min_commit_ts: ts,
                use_async_commit: secondaries.is_some(),
                secondaries: secondaries.filter(|_| is_primary).cloned().unwrap_or_default(),
            };
            key.prewrite(batch, Stored::with_receipt(lock, receipt), new);
        }
    }

    /// Rolls the transaction back on the key at `place`. Otherwise a delayed duplicate could succeed after the client
    /// was told of the failure.
    fn fail(&mut self, start_ts: Timestamp, place: usize, step: usize, reason: Reason) -> Outcome {
        if !mutant!("one-shot-failure-unrecorded") {
            let follows_from_version =
                !matches!(reason, Reason::Expiring | Reason::EntryTaken | Reason::LogDivided(_));
            self.keys[place].roll_back(&mut self.result.batch, start_ts, follows_from_version);
        }
        self.result.read_ts = self.result.read_ts.max(start_ts);
        failed(step, reason)
    }

    /// The outcome of a transaction that has a rollback record. If the record names the version at which a step has
    /// failed, the step is evaluated on that version again.
    fn repeat_failure(&mut self, txn: &OneShot, at: &[usize]) -> Result<Outcome, MvccError> {
        let mut rolled_back = 0;
        for (index, (step, &place)) in txn.steps.iter().zip(at).enumerate() {
            let key = &self.keys[place];
            let Some(record) = key.rollback_of(txn.start_ts) else { continue };
            rolled_back = index;
            let Some(ts) = record.failed_on() else { continue };
            let version = version_at(&mut self.versions, &key.encoded, ts)?.seen_by(txn.start_ts);
            let unmet = step.check(self.view, &key.encoded, &version)?;
            let reason = unmet.or_else(|| step.change(&version).err());
            return Ok(failed(index, reason.unwrap_or(Reason::TooLarge)));
        }
        Ok(Outcome::RolledBack(rolled_back))
    }

    /// The states to return: those that are `known`, by step, and the others from the transaction's locks and records.
    /// New values get the version `commit_ts`. `None` if a state cannot be returned.
    fn states(
        &mut self,
        txn: &OneShot,
        at: &[usize],
        known: Vec<(usize, State)>,
        commit_ts: Timestamp,
    ) -> Result<Option<Vec<State>>, MvccError> {
        let mut known = known.into_iter().peekable();
        let mut states = Vec::new();
        let mut bytes = 0;
        for (index, step) in txn.steps.iter().enumerate().filter(|(_, step)| step.returns) {
            let state = match known.next_if(|(of, _)| *of == index) {
                Some((_, state)) => Some(state),
                None => self.earlier_state(at[index], txn.start_ts)?,
            };
            bytes += state.as_ref().map_or(0, value_bytes);
            let Some(mut state) = state.filter(|_| bytes <= REPEAT_RETURNED_BYTES_MAX) else {
                return Ok(None);
            };
            if state.value.is_some() && !step.changes.is_empty() {
                state.version = commit_ts;
                if commit_ts != Timestamp::ZERO {
                    let deadline = state.expiry.map(|it| it.deadline(commit_ts).physical_ms());
                    state.expiry = deadline.map(Expiry::At);
                }
            }
            states.push(state);
        }
        Ok(Some(states))
    }

    /// The state in which an earlier request of `start_ts` has left the key at `place`.
    fn earlier_state(
        &mut self,
        place: usize,
        start_ts: Timestamp,
    ) -> Result<Option<State>, MvccError> {
        let key = &self.keys[place];
        let version = match (key.prewritten_by(start_ts), key.commit_of(start_ts)) {
            (Some(lock), _) if lock.kind == LockKind::Put => {
                let value = lock.short_value.clone().map_or(Value::Stored(start_ts), Value::Known);
                Version { commit_ts: Timestamp::ZERO, value, expiry: lock.expiry() }
            }
            (Some(lock), _) if lock.kind == LockKind::Delete => Version::default(),
            (Some(_), _) => key.version.seen_by(start_ts),
            (None, Some(commit_ts)) => {
                version_at(&mut self.versions, &key.encoded, commit_ts)?.seen_by(start_ts)
            }
            (None, None) => return Ok(None),
        };
        version.state(self.view, &key.encoded).map(Some)
    }
}

const UNANSWERABLE: Outcome =
    Outcome::Unknown("the values of the repeated request are gone, or too large for one response");
