//! [`OneShot`]: the conditions and changes of a one-shot transaction, and their division into one step for each key.

use std::collections::BTreeMap;

use bytes::Bytes;
use cribwork_proto::cribwork::steps::{Change, Condition, Step, change, condition};
use cribwork_types::Timestamp;
use cribwork_types::limits::{ONE_SHOT_BYTES_MAX, ONE_SHOT_KEYS_MAX, ONE_SHOT_OPERATIONS_MAX};

use crate::ClientError;
use crate::validate::{check_at_most, checked_key, copied};

const WHAT: &str = "one-shot transaction";

/// Conditions and changes on transactional keys, which [`Client::apply`](crate::Client::apply) applies atomically.
///
/// All conditions test the state before the transaction. The changes of one key are made in the order of the calls.
/// Integers have 64 bits and a sign, and are stored as decimal text.
#[derive(Clone, Debug, Default)]
#[must_use = "pass it to `Client::apply`"]
pub struct OneShot {
    conditions: Vec<(Bytes, condition::Kind)>,
    changes: Vec<(Bytes, change::Kind)>,
    gets: Vec<Bytes>,
    receipt: Option<Bytes>,
}

impl OneShot {
    /// An empty transaction.
    pub fn new() -> Self {
        Self::default()
    }

    /// Requires `key` to have `value`.
    pub fn expect(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.condition(copied(key), condition::Kind::Equals(copied(value)))
    }

    /// Requires `key` to have no value.
    pub fn expect_absent(self, key: impl AsRef<[u8]>) -> Self {
        self.condition(copied(key), condition::Kind::Exists(false))
    }

    /// Requires `key` to have this [version](crate::KeyState::version).
    pub fn expect_version(self, key: impl AsRef<[u8]>, version: Timestamp) -> Self {
        self.condition(copied(key), condition::Kind::Version(version.get()))
    }

    /// Requires the integer in `key` to be `bound` or more. An absent key counts as 0.
    pub fn expect_at_least(self, key: impl AsRef<[u8]>, bound: i64) -> Self {
        self.condition(copied(key), condition::Kind::AtLeast(bound))
    }

    /// Requires the integer in `key` to be `bound` or less. An absent key counts as 0.
    pub fn expect_at_most(self, key: impl AsRef<[u8]>, bound: i64) -> Self {
        self.condition(copied(key), condition::Kind::AtMost(bound))
    }

    /// Writes `value`.
    pub fn put(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.change(copied(key), change::Kind::Put(copied(value)))
    }

    /// Deletes `key`.
    pub fn delete(self, key: impl AsRef<[u8]>) -> Self {
        self.change(copied(key), change::Kind::Delete(true))
    }

    /// Adds `amount` to the integer in `key`, and returns the new state. An absent key counts as 0.
    pub fn add(self, key: impl AsRef<[u8]>, amount: i64) -> Self {
        self.change(copied(key), change::Kind::Add(amount))
    }

    /// Lowers the integer in `key` to `number` if it is larger or absent, and returns the new state.
    pub fn min(self, key: impl AsRef<[u8]>, number: i64) -> Self {
        self.change(copied(key), change::Kind::Min(number))
    }

    /// Raises the integer in `key` to `number` if it is smaller or absent, and returns the new state.
    pub fn max(self, key: impl AsRef<[u8]>, number: i64) -> Self {
        self.change(copied(key), change::Kind::Max(number))
    }

    /// Returns the value and version that `key` has after the transaction.
    pub fn get(mut self, key: impl AsRef<[u8]>) -> Self {
        self.gets.push(copied(key));
        self
    }

    /// Records the outcome in `key`, which must be new and unique to this transaction. A later call with the same
    /// receipt, by any client, changes nothing and returns that outcome. So the call may be repeated after
    /// [`ClientError::Unknown`] or a crash. Keep the key until no such call can still be running.
    pub fn receipt(mut self, key: impl AsRef<[u8]>) -> Self {
        self.receipt = Some(copied(key));
        self
    }

    fn condition(mut self, key: Bytes, kind: condition::Kind) -> Self {
        self.conditions.push((key, kind));
        self
    }

    pub(crate) fn change(mut self, key: Bytes, kind: change::Kind) -> Self {
        self.changes.push((key, kind));
        self
    }

    pub(super) fn receipt_key(&self) -> Option<&Bytes> {
        self.receipt.as_ref()
    }

    /// The keys of the conditions, in the order of the calls.
    pub(super) fn condition_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.conditions.iter().map(|(key, _)| key)
    }

    /// True if a condition, a change or a `get` names `key`.
    pub(super) fn names(&self, key: &Bytes) -> bool {
        let changed = self.changes.iter().map(|(key, _)| key);
        self.condition_keys().chain(changed).chain(&self.gets).any(|named| named == key)
    }

    /// Checks the limits, and returns the steps in key order. The receipt is not among them.
    pub(super) fn steps(&self) -> Result<Vec<Step>, ClientError> {
        let operations = self.conditions.len() + self.changes.len();
        check_at_most(WHAT, operations, ONE_SHOT_OPERATIONS_MAX, "conditions and changes")?;
        let mut steps = BTreeMap::new();
        let mut bytes = 0;
        for (key, kind) in &self.conditions {
            if let condition::Kind::Equals(value) = kind {
                bytes += value.len();
            }
            step_of(&mut steps, key)?.conditions.push(Condition { kind: Some(kind.clone()) });
        }
        for (key, kind) in &self.changes {
            let step = step_of(&mut steps, key)?;
            match kind {
                change::Kind::Put(value) => bytes += value.len(),
                change::Kind::Delete(_) => {}
                change::Kind::Add(_) | change::Kind::Min(_) | change::Kind::Max(_) => {
                    step.returns = true;
                }
            }
            step.changes.push(Change { kind: Some(kind.clone()) });
        }
        for key in &self.gets {
            step_of(&mut steps, key)?.returns = true;
        }
        if steps.is_empty() {
            let why = "it has no condition, change or get".to_owned();
            return Err(ClientError::Invalid { what: WHAT, why });
        }
        check_at_most(WHAT, steps.len(), ONE_SHOT_KEYS_MAX, "keys")?;
        bytes += steps.keys().map(Bytes::len).sum::<usize>();
        check_at_most(WHAT, bytes, ONE_SHOT_BYTES_MAX, "bytes of keys and values")?;
        Ok(steps.into_values().collect())
    }
}

fn step_of<'a>(
    steps: &'a mut BTreeMap<Bytes, Step>,
    key: &Bytes,
) -> Result<&'a mut Step, ClientError> {
    let entry = steps.entry(checked_key(key.clone())?);
    Ok(entry.or_insert_with(|| Step { key: key.clone(), ..Default::default() }))
}
