//! The meaning of conditions and changes. It shares no code with the store.

use std::collections::BTreeSet;

use super::{Change, Request, State, Test};
use crate::Blob;

/// A longer value is not an integer, even if it begins with zeros.
const INTEGER_BYTES_MAX: usize = 20;

/// A value is not an integer, or a sum overflows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Inapplicable;

fn integer(value: Option<&Blob>) -> Result<Option<i64>, Inapplicable> {
    let parse = |value: &Blob| {
        std::str::from_utf8(value).ok().filter(|it| it.len() <= INTEGER_BYTES_MAX)?.parse().ok()
    };
    value.map(|value| parse(value).ok_or(Inapplicable)).transpose()
}

impl Test {
    pub(super) fn holds(&self, state: &State) -> Result<bool, Inapplicable> {
        let value = state.value.as_ref();
        Ok(match self {
            Test::Equals(expected) => value == Some(expected),
            Test::Absent => value.is_none(),
            Test::Version(version) => state.version == *version,
            Test::AtLeast(bound) => integer(value)?.unwrap_or(0) >= *bound,
            Test::AtMost(bound) => integer(value)?.unwrap_or(0) <= *bound,
        })
    }
}

impl Change {
    fn apply(&self, value: Option<&Blob>) -> Result<Option<Blob>, Inapplicable> {
        let number = match *self {
            Change::Put(ref value) => return Ok(Some(value.clone())),
            Change::Delete => return Ok(None),
            Change::Add(by) => integer(value)?.unwrap_or(0).checked_add(by).ok_or(Inapplicable)?,
            Change::Min(other) => integer(value)?.map_or(other, |it| it.min(other)),
            Change::Max(other) => integer(value)?.map_or(other, |it| it.max(other)),
        };
        Ok(Some(number.to_string().into()))
    }
}

impl Request {
    pub(super) fn changed_keys(&self) -> BTreeSet<&Blob> {
        self.changes.iter().map(|(key, _)| key).collect()
    }

    /// The keys whose state a successful reply has.
    pub(super) fn returned_keys(&self) -> BTreeSet<&Blob> {
        let computed =
            self.changes.iter().filter(|(_, it)| !matches!(it, Change::Put(_) | Change::Delete));
        computed.map(|(key, _)| key).chain(&self.gets).collect()
    }

    /// The value of `key` after all its changes.
    pub(super) fn after(&self, key: &Blob, before: &State) -> Result<Option<Blob>, Inapplicable> {
        let mut changes = self.changes.iter().filter(|(changed, _)| changed == key);
        changes.try_fold(before.value.clone(), |value, (_, change)| change.apply(value.as_ref()))
    }

    /// Whether a condition or a change of `key` cannot be evaluated in `state`.
    pub(super) fn is_inapplicable(&self, key: &Blob, state: &State) -> bool {
        let mut tests = self.conditions.iter().filter(|(tested, _)| tested == key);
        tests.any(|(_, test)| test.holds(state).is_err()) || self.after(key, state).is_err()
    }
}
