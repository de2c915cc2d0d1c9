//! The operations of one key as calls on a register.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Blob, History, Op, Operation, Outcome};

/// An interned register value; [`ABSENT`] if the key does not exist.
pub(super) type Value = u32;

/// The value of a key that does not exist.
pub(super) const ABSENT: Value = 0;

/// Any value that no call names.
pub(super) const OTHER: Value = Value::MAX;

/// The effect of a call, given its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Effect {
    /// Requires this value, and keeps it.
    Read(Value),
    /// Requires any other value, and keeps it: a failed compare-and-swap that does not report the value it found.
    ReadOther(Value),
    /// Requires nothing, and writes this value.
    Write(Value),
    /// Requires the first value, and writes the second.
    Swap(Value, Value),
    /// Writes the second value if it finds the first: a *silent* compare-and-swap, which does not report its result.
    Either(Value, Value),
}

impl Effect {
    /// The value after it, or `None` if it cannot happen at `state`.
    pub(super) fn apply(self, state: Value) -> Option<Value> {
        match self {
            Effect::Read(value) => (state == value).then_some(state),
            Effect::ReadOther(value) => (state != value).then_some(state),
            Effect::Write(value) => Some(value),
            Effect::Swap(expected, value) => (state == expected).then_some(value),
            Effect::Either(expected, value) => Some(if state == expected { value } else { state }),
        }
    }

    /// Whether it never changes the value.
    pub(super) fn only_reads(self) -> bool {
        matches!(self, Effect::Read(_) | Effect::ReadOther(_))
    }

    /// Whether it is a blind write, which does not depend on the value.
    pub(super) fn is_blind(self) -> bool {
        matches!(self, Effect::Write(_))
    }
}

/// One call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    /// Index in the history.
    pub(super) index: usize,
    pub(super) invoke: u64,
    /// `u64::MAX` if its outcome is unknown.
    pub(super) complete: u64,
    pub(super) effect: Effect,
}

/// The calls of one key.
#[derive(Debug, Default)]
pub(super) struct Calls<'a> {
    /// Calls that took effect, sorted by invocation.
    pub(super) required: Vec<Call>,
    /// Writes and swaps that may have taken effect, sorted by invocation.
    pub(super) optional: Vec<Call>,
    /// Responses that contradict themselves, whatever the order.
    pub(super) contradictory: Vec<(&'static str, usize)>,
    /// The number of operations checked.
    pub(super) checked: usize,
    values: Vec<&'a Blob>,
    numbers: BTreeMap<&'a Blob, Value>,
}

impl<'a> Calls<'a> {
    /// The calls of the operations at `indexes`, which all have the same key.
    pub(super) fn new(history: &'a History, indexes: &[usize]) -> Self {
        let mut calls = Self::default();
        for &index in indexes {
            if let Some(operation) = history.get(index) {
                calls.add(index, operation);
            }
        }
        calls.required.sort_by_key(|call| call.invoke);
        calls.optional.sort_by_key(|call| call.invoke);
        calls.drop_unseen();
        calls
    }

    /// The value that `number` stands for.
    pub(super) fn value(&self, number: Value) -> Option<&'a Blob> {
        let position = (number as usize).checked_sub(1)?;
        self.values.get(position).copied()
    }

    fn number(&mut self, value: Option<&'a Blob>) -> Value {
        let Some(value) = value else { return ABSENT };
        let next = self.values.len() as Value + 1;
        let number = *self.numbers.entry(value).or_insert(next);
        if number == next {
            self.values.push(value);
        }
        number
    }

    fn add(&mut self, index: usize, operation: &'a Operation) {
        let known = match operation.outcome {
            Outcome::Ok => true,
            Outcome::Unknown => false,
            Outcome::Failed => return,
        };
        let Some(effect) = self.effect(index, &operation.op, known) else { return };
        self.checked += 1;
        let complete = operation.complete.filter(|_| known).unwrap_or(u64::MAX);
        let call = Call { index, invoke: operation.invoke, complete, effect };
        if known {
            self.required.push(call);
        } else {
            self.optional.push(call);
        }
    }

    /// `None` if the operation neither observes nor changes the value.
    fn effect(&mut self, index: usize, op: &'a Op, known: bool) -> Option<Effect> {
        match op {
            Op::Get { value, .. } if known => Some(Effect::Read(self.number(value.as_ref()))),
            Op::Put { value, .. } => Some(Effect::Write(self.number(Some(value)))),
            Op::Delete { .. } => Some(Effect::Write(ABSENT)),
            Op::Cas { expected, value, swapped, previous, .. } => {
                let expected = self.number(expected.as_ref());
                let value = self.number(Some(value));
                let found = previous.as_ref().map(|found| self.number(found.as_ref()));
                if !known {
                    // Not swapping is equivalent to never taking effect.
                    return (expected != value).then_some(Effect::Swap(expected, value));
                }
                match (*swapped, found) {
                    (Some(true), Some(found)) if found != expected => {
                        self.contradictory.push(("swapped although it found another value", index));
                        None
                    }
                    (Some(false), Some(found)) if found == expected => {
                        self.contradictory
                            .push(("did not swap although it found the value", index));
                        None
                    }
                    (Some(true), _) => Some(Effect::Swap(expected, value)),
                    (None, Some(found)) if found == expected => Some(Effect::Swap(expected, value)),
                    (_, Some(found)) => Some(Effect::Read(found)),
                    (Some(false), None) => Some(Effect::ReadOther(expected)),
                    (None, None) => Some(Effect::Either(expected, value)),
                }
            }
            _ => None,
        }
    }

    /// Drops optional calls that write a value that no call can have observed.
    ///
    /// This is sound. Take a witness (a valid order) that contains such a call, writing `v`. No call between it and the
    /// next blind write depends on the value: a read or a swap would have to name `v`, and an [`Effect::ReadOther`]
    /// would have to name a different value, and in both cases `v` counts as observed. That leaves [`Effect::Either`],
    /// which fits any value. So the order is still a witness without the call. Deletions write [`ABSENT`]. Dropping an
    /// optional swap can leave the value that it expected unobserved, hence the loop.
    ///
    /// Values that only an [`Effect::ReadOther`] can observe are interchangeable, and become [`OTHER`].
    fn drop_unseen(&mut self) {
        loop {
            let mut named = BTreeSet::new();
            let mut others = BTreeSet::new();
            for call in self.required.iter().chain(&self.optional) {
                match call.effect {
                    Effect::Read(value) | Effect::Swap(value, _) | Effect::Either(value, _) => {
                        named.insert(value);
                    }
                    Effect::ReadOther(value) => {
                        others.insert(value);
                    }
                    Effect::Write(_) => {}
                }
            }
            let before = self.optional.len();
            self.optional.retain_mut(|call| {
                let (Effect::Write(value) | Effect::Swap(_, value)) = &mut call.effect else {
                    return true;
                };
                let is_other = others.len() > 1 || others.iter().any(|other| other != value);
                if !named.contains(value) && is_other {
                    // No call requires this value. It stays distinct only if a `ReadOther` excludes it.
                    *value = if others.contains(value) { *value } else { OTHER };
                }
                named.contains(value) || is_other
            });
            if self.optional.len() == before {
                return;
            }
        }
    }
}
