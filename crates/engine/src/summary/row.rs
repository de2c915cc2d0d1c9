//! The times in a stored row.
//!
//! The formats belong to `cribwork-mvcc`, which this crate cannot import. A test in `cribwork-feed` compares the two.
//! A row that does not parse counts as due at all times, so its reader finds it and reports the error.

use cribwork_types::{Cf, key};

/// The first two bytes of a `write` record: its version, and its kind.
const PUT_RECORD: &[u8] = b"\x01P";
const DELETE_RECORD: &[u8] = b"\x01D";
/// Flags in its third byte. Its last bytes are a deadline and then a receipt, each only if its flag is set.
const HAS_RECEIPT: u8 = 1 << 2;
const HAS_DEADLINE: u8 = 1 << 3;
const RECEIPT_BYTES: usize = 16;
/// The first byte of a raw value. The expiry follows the second.
const LASTING_VALUE: u8 = 0x10;
const EXPIRING_VALUE: u8 = 0x11;

/// Bounds on a set of times, both inclusive. No time is zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Times {
    pub(crate) first: u64,
    pub(crate) last: u64,
}

impl Times {
    pub(crate) const NONE: Self = Self { first: u64::MAX, last: 0 };
    pub(crate) const ALL: Self = Self { first: 1, last: u64::MAX };

    fn at(time: u64) -> Self {
        Self { first: time.max(1), last: time.max(1) }
    }

    /// The commit timestamp of a `write` record, or the expiry of a raw value.
    pub(crate) fn of_row(cf: Cf, key: &[u8], value: &[u8]) -> Self {
        match (cf, value) {
            (Cf::Write, _) => {
                key::split_versioned(key).map_or(Self::ALL, |it| Self::at(it.1.get()))
            }
            (Cf::Raw | Cf::RawLock | Cf::RawWrite, [LASTING_VALUE, ..]) => Self::NONE,
            (Cf::Raw | Cf::RawLock | Cf::RawWrite, [EXPIRING_VALUE, rest @ ..]) => {
                rest.first_chunk().map_or(Self::ALL, |end_ms| Self::at(u64::from_be_bytes(*end_ms)))
            }
            (Cf::Raw | Cf::RawLock | Cf::RawWrite, _) => Self::ALL,
            _ => Self::NONE,
        }
    }

    /// The deadline of a `write` record, in Unix milliseconds.
    pub(crate) fn of_deadline(record: &[u8]) -> Self {
        let Some(flags) = record.get(2).filter(|flags| *flags & HAS_DEADLINE != 0) else {
            return Self::NONE;
        };
        let receipt_bytes = if flags & HAS_RECEIPT != 0 { RECEIPT_BYTES } else { 0 };
        let deadline = record[..record.len().saturating_sub(receipt_bytes)].last_chunk();
        deadline.map_or(Self::ALL, |deadline_ms| Self::at(u64::from_be_bytes(*deadline_ms)))
    }

    pub(crate) fn is_none(self) -> bool {
        self.first > self.last
    }

    pub(crate) fn join(self, other: Self) -> Self {
        Self { first: self.first.min(other.first), last: self.last.max(other.last) }
    }

    /// True if a time may be above `after`, and at or below `up_to`.
    pub(crate) fn meets(self, after: u64, up_to: u64) -> bool {
        after < up_to && self.last > after && self.first <= up_to
    }

    /// A lower bound on the times above `time`, if there may be any.
    pub(crate) fn next_after(self, time: u64) -> Option<u64> {
        (self.last > time).then(|| self.first.max(time + 1))
    }
}

/// What all versions of a key share: the stored key without its timestamp, if `cf` has one.
pub(crate) fn unversioned(cf: Cf, stored: &[u8]) -> &[u8] {
    match (cf, key::split_versioned(stored)) {
        (Cf::Write | Cf::Default, Ok((encoded, _))) => encoded,
        _ => stored,
    }
}

/// Follows the `write` records of one key, newest first.
#[derive(Default)]
pub(crate) struct Versions {
    /// The commit timestamp of the last put or deletion.
    newer: Option<Times>,
}

impl Versions {
    /// The safe points at which the next record may become garbage, judged by the records before it.
    pub(crate) fn garbage(&mut self, committed: Times, record: &[u8]) -> Times {
        let is_put = record.starts_with(PUT_RECORD);
        let own = if is_put { Times::NONE } else { committed };
        if !is_put && !record.starts_with(DELETE_RECORD) {
            return own;
        }
        self.newer.replace(committed).map_or(own, |newer| newer.join(own))
    }
}
