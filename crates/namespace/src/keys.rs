//! The keys of a namespace's rows: its prefix, one byte for the kind, and the rest. Integers are big-endian.
//!
//! | kind | rest | value (`proto/etcd/rows.proto`) |
//! | --- | --- | --- |
//! | 1, state | | `State` |
//! | 1, state | `accounts` | `Accounts` of `proto/cribwork/namespaces.proto` |
//! | 2, hold | name | `Hold` |
//! | 3, mark | time | `Mark` |
//! | 4, lease | id | `Lease` |
//! | 5, attached | lease id, key | empty |
//! | 6, superseded | `enc(key)`, inverted revision, inverted sequence | `Version` |
//! | 7, current | key | `Version` |
//! | 8, log | inverted revision and sequence, 7 bytes each; encoded together with the kind | `Change` |
//!
//! The log comes last and newest first, and each of its keys is a valid range bound. A split at the newest row
//! therefore moves the old rows to a new range, and the head keeps its id and term.

use bytes::Bytes;
use cribwork_proto::etcd::cribwork::rows::{Position, Version};
use cribwork_types::namespace::Name;
use cribwork_types::{KeyRange, key};

use crate::{Failure, FailureKind};

/// A kind of row.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    State = 1,
    Hold,
    Mark,
    Lease,
    Attached,
    Superseded,
    Current,
    Log,
}

/// The bits of each number in a log key.
const LOG_MASK: u64 = (1 << 56) - 1;

pub(crate) fn row(name: &Name, kind: Kind, rest: &[u8]) -> Bytes {
    [name.prefix(), &[kind as u8], rest].concat().into()
}

/// What follows the kind in `row`.
pub(crate) fn rest<'r>(name: &Name, row: &'r [u8]) -> &'r [u8] {
    &row[name.prefix().len() + 1..]
}

/// The number that follows the kind in `row`.
pub(crate) fn number(name: &Name, row: &[u8]) -> Result<u64, Failure> {
    rest(name, row).first_chunk().map(|bytes| u64::from_be_bytes(*bytes)).ok_or_else(damaged)
}

fn damaged() -> Failure {
    Failure::new(FailureKind::Storage, "the key of a row is damaged")
}

/// All rows of one kind.
pub(crate) fn table(name: &Name, kind: Kind) -> KeyRange {
    KeyRange::new(row(name, kind, b""), [name.prefix(), &[kind as u8 + 1]].concat())
}

pub(crate) fn lease(name: &Name, id: i64) -> Bytes {
    row(name, Kind::Lease, &id.to_be_bytes())
}

pub(crate) fn attached(name: &Name, lease: i64, key: &[u8]) -> Bytes {
    [name.prefix(), &[Kind::Attached as u8], &lease.to_be_bytes(), key].concat().into()
}

/// The rows of the keys that are attached to `lease`.
pub(crate) fn attached_span(name: &Name, lease: i64) -> KeyRange {
    let next = (lease as u64).checked_add(1).map(|next| attached(name, next as i64, b""));
    KeyRange::new(attached(name, lease, b""), next.unwrap_or(table(name, Kind::Attached).end))
}

pub(crate) fn current(name: &Name, key: &[u8]) -> Bytes {
    row(name, Kind::Current, key)
}

/// The rows of the current versions of `keys`.
pub(crate) fn current_span(name: &Name, keys: &KeyRange) -> KeyRange {
    let end = (!keys.end.is_empty()).then(|| current(name, &keys.end));
    KeyRange::new(current(name, &keys.start), end.unwrap_or_else(|| table(name, Kind::Current).end))
}

/// A row key at or before those of the versions of `key` at or below `revision`.
pub(crate) fn superseded_from(name: &Name, key: &[u8], revision: i64) -> Vec<u8> {
    let mut row = Vec::with_capacity(name.prefix().len() + 1 + key::encoded_len(key.len()) + 8);
    write_superseded_from(name, key, revision, &mut row);
    row
}

fn write_superseded_from(name: &Name, key: &[u8], revision: i64, row: &mut Vec<u8>) {
    row.extend_from_slice(name.prefix());
    row.push(Kind::Superseded as u8);
    key::encode_into(key, row);
    row.extend((!(revision as u64)).to_be_bytes());
}

pub(crate) fn superseded(name: &Name, key: &[u8], version: &Version) -> Bytes {
    let mut row = Vec::with_capacity(name.prefix().len() + 1 + key::encoded_len(key.len()) + 16);
    write_superseded(name, key, version, &mut row);
    row.into()
}

/// Appends the result of [`superseded`] to `row`.
pub(crate) fn write_superseded(name: &Name, key: &[u8], version: &Version, row: &mut Vec<u8>) {
    write_superseded_from(name, key, version.mod_revision, row);
    row.extend((!version.position.unwrap_or_default().sequence).to_be_bytes());
}

/// The rows of the superseded versions of `keys`.
pub(crate) fn superseded_span(name: &Name, keys: &KeyRange) -> KeyRange {
    let bound = |key| row(name, Kind::Superseded, &key::encode(key));
    let end =
        if keys.end.is_empty() { table(name, Kind::Superseded).end } else { bound(&keys.end) };
    KeyRange::new(bound(&keys.start), end)
}

/// The user key of a superseded version's row.
pub(crate) fn superseded_key(name: &Name, row: &[u8]) -> Result<Vec<u8>, Failure> {
    key::decode_prefix(rest(name, row)).map(|(key, _)| key).map_err(|_| damaged())
}

/// The key of the log row at `position`.
pub fn log(name: &Name, position: Position) -> Bytes {
    let mut plain = [Kind::Log as u8; 15];
    plain[1..8].copy_from_slice(&(!(position.revision as u64)).to_be_bytes()[1..]);
    plain[8..].copy_from_slice(&(!position.sequence).to_be_bytes()[1..]);
    let mut row = Vec::with_capacity(name.prefix().len() + key::encoded_len(plain.len()));
    row.extend_from_slice(name.prefix());
    key::encode_into(&plain, &mut row);
    row.into()
}

/// All rows of the log.
pub fn log_span(name: &Name) -> KeyRange {
    table(name, Kind::Log)
}

/// The position whose key is `row`; `None` if that is no key of this log.
pub(crate) fn position(name: &Name, row: &[u8]) -> Option<Position> {
    let plain = key::decode(row.strip_prefix(name.prefix())?).ok()?;
    let number = |at: usize| Some(!u64::from_be_bytes(*plain.get(at..)?.first_chunk()?) & LOG_MASK);
    let is_log = plain.len() == 15 && plain[0] == Kind::Log as u8;
    is_log.then_some(Position { revision: number(0)? as i64, sequence: number(7)? })
}
