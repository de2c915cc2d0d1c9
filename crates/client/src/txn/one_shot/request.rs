//! [`OneShot`]: the conditions and changes of a one-shot transaction, and their division into one step for each key.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::cribwork::steps::{Change, Condition, Step, change, condition};
use cribwork_types::limits::{ONE_SHOT_BYTES_MAX, ONE_SHOT_KEYS_MAX, ONE_SHOT_OPERATIONS_MAX};
use cribwork_types::{Timestamp, log_key};

use super::logs::{Appended, check_unmixed, checked_counter};
use crate::ClientError;
use crate::validate::{check_at_most, checked_key, checked_ttl_ms, copied, ttl_millis};

const WHAT: &str = "one-shot transaction";

/// Conditions and changes on transactional keys, which [`Client::apply`](crate::Client::apply) applies atomically.
///
/// All conditions test the state before the transaction. The changes of one key are made in the order of the calls.
/// Integers have 64 bits and a sign, and are stored as decimal text.
#[derive(Clone, Debug, Default)]
#[must_use = "pass it to `Client::apply`"]
pub struct OneShot {
    conditions: Vec<(Bytes, condition::Kind)>,
    /// An append has the prefix of its log.
    changes: Vec<(Bytes, Change)>,
    gets: Vec<Bytes>,
    receipt: Option<Bytes>,
    receipt_ttl_ms: Option<u64>,
    /// `expires_in` has followed something that cannot expire.
    has_stray_ttl: bool,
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

    /// Appends `value` to the log whose keys start with `log`, such as a packed tuple. The entry's key is `log` followed
    /// by its number as a tuple's integer. [`Applied::numbers`](crate::Applied::numbers) has that number.
    pub fn append(self, log: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.change(copied(log), change::Kind::Append(copied(value)))
    }

    /// Makes the value of the last `put`, `append`, `add`, `min` or `max` expire, `ttl` after the commit. The last three
    /// keep the deadline of a key that exists. `ttl` may be from a millisecond to ten years.
    pub fn expires_in(mut self, ttl: Duration) -> Self {
        let last = self.changes.last_mut().map(|(_, change)| change);
        match last.and_then(|change| Some((change.action()?.clone(), change))) {
            Some((change::Kind::Delete(_), _)) | None => self.has_stray_ttl = true,
            Some((kind, change)) => *change = Change::of(kind, Some(ttl_millis(ttl))),
        }
        self
    }

    /// Makes the [receipt](Self::receipt) expire, `ttl` after the commit.
    pub fn receipt_expires_in(mut self, ttl: Duration) -> Self {
        self.receipt_ttl_ms = Some(ttl_millis(ttl));
        self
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

    pub(crate) fn condition(mut self, key: Bytes, kind: condition::Kind) -> Self {
        self.conditions.push((key, kind));
        self
    }

    fn change(self, key: Bytes, kind: change::Kind) -> Self {
        self.with_change(key, Change::of(kind, None))
    }

    pub(crate) fn with_change(mut self, key: Bytes, change: Change) -> Self {
        self.changes.push((key, change));
        self
    }

    pub(super) fn receipt_ttl_ms(&self) -> Option<u64> {
        self.receipt_ttl_ms
    }

    pub(super) fn appended(&self) -> Appended {
        let appends = self.changes.iter().filter(|(_, change)| change.entry().is_some());
        Appended(appends.map(|(log, _)| log_key::counter(log)).collect())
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
        if self.has_stray_ttl {
            let why = "`expires_in` must follow a put, append, add, min or max".to_owned();
            return Err(ClientError::Invalid { what: WHAT, why });
        }
        for (key, change) in &self.changes {
            change.ttl_ms().map(checked_ttl_ms).transpose()?;
            let key = if change.entry().is_some() { &checked_counter(key)? } else { key };
            let step = step_of(&mut steps, key)?;
            bytes += change.written_bytes(key);
            step.returns |=
                !matches!(change.action(), Some(change::Kind::Put(_) | change::Kind::Delete(_)));
            step.changes.push(change.clone());
        }
        steps.values().try_for_each(check_unmixed)?;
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
