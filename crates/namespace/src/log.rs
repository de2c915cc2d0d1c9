//! Reading the log, in the head or in a segment. Its rows never change.

use bytes::Bytes;
use cribwork_engine::EngineSnapshot;
use cribwork_proto::etcd::cribwork::relay::{LogPage, ReadLog};
use cribwork_types::namespace::Name;
use cribwork_types::{Cf, KeyRange};
use prost::Message;

use crate::deletion::unpack;
use crate::interval::{from_wire, successor};
use crate::limits::{PAIR_OVERHEAD_BYTES, page_bytes};
use crate::{Change, Failure, Position, keys};

/// A page ends after reading this many times its size, however few of the changes are wanted.
const READ_FACTOR: usize = 8;
/// A cursor takes this many steps in the time of one lookup.
const STEPS_PER_LOOKUP: u64 = 6;
/// It is worth opening for this many rows.
const CURSOR_ROWS_MIN: usize = 8;

/// Where a change is in the log.
pub fn position_of(change: &Change) -> Position {
    change.version.and_then(|it| it.position).unwrap_or_default()
}

/// The revision of a change.
pub fn revision_of(change: &Change) -> i64 {
    position_of(change).revision
}

/// The memory that a change takes.
pub fn change_bytes(change: &Change) -> usize {
    PAIR_OVERHEAD_BYTES + change.key.len() + change.value.len()
}

/// The value at `position`, if the snapshot has that row.
///
/// # Errors
/// If it cannot be read.
pub fn read_value(
    name: &Name,
    snapshot: &dyn EngineSnapshot,
    position: Position,
) -> Result<Option<Bytes>, Failure> {
    let row = snapshot.get(Cf::Meta, &keys::log(name, position))?;
    Ok(row.map(ValueOnly::decode).transpose()?.map(|row| row.value))
}

/// A [`Change`] whose other fields are skipped.
#[derive(Message)]
struct ValueOnly {
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// Passes the result of [`read_value`] for each position to `visit`, until it returns false. The positions must be
/// distinct and newest first. Rows that are close together are read by a scan.
///
/// # Errors
/// If the rows cannot be read.
pub fn read_values(
    name: &Name,
    snapshot: &dyn EngineSnapshot,
    positions: &[Position],
    mut visit: impl FnMut(Position, Option<Bytes>) -> bool,
) -> Result<(), Failure> {
    for run in positions.chunk_by(|a, b| a.sequence.abs_diff(b.sequence) <= STEPS_PER_LOOKUP) {
        if run.len() < CURSOR_ROWS_MIN {
            for &position in run {
                if !visit(position, read_value(name, snapshot, position)?) {
                    return Ok(());
                }
            }
            continue;
        }
        let end = successor(&keys::log(name, run[run.len() - 1]));
        let mut cursor = snapshot.cursor(Cf::Meta, &KeyRange::new(keys::log(name, run[0]), end));
        let mut has_row = cursor.seek_to_first()?;
        for &position in run {
            let row = keys::log(name, position);
            while has_row && cursor.key() < &row[..] {
                has_row = cursor.next()?;
            }
            let found = (has_row && cursor.key() == row).then(|| ValueOnly::decode(cursor.value()));
            if !visit(position, found.transpose()?.map(|row| row.value)) {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Reads a page from the range with the bounds `span`, which must contain the request's first position. The caller
/// checks afterwards that no purge has reached that position.
///
/// # Errors
/// If the rows cannot be read.
pub fn read_log(
    name: &Name,
    snapshot: &dyn EngineSnapshot,
    span: &KeyRange,
    request: &ReadLog,
) -> Result<LogPage, Failure> {
    let wanted: Vec<KeyRange> = request.intervals.iter().map(from_wire).collect();
    let after_last = Position { revision: request.until + 1, sequence: 0 };
    let following = |position: Position| Position { sequence: position.sequence + 1, ..position };
    // A segment starts with its newest position.
    let end = match keys::position(name, &span.start) {
        Some(newest) if newest.revision <= request.until => following(newest),
        _ => after_last,
    };
    let first = keys::log(name, request.from.unwrap_or_default());
    let rows = KeyRange::new(keys::log(name, after_last), [&first[..], &[0]].concat());
    let mut page = LogPage { changes: Vec::new(), next: Some(end) };
    let rows = rows.intersection(span);
    if rows.is_empty() {
        return Ok(page);
    }
    let mut cursor = snapshot.cursor(Cf::Meta, &rows);
    let (mut found, mut kept, mut read) = (cursor.seek_to_last()?, 0, 0);
    while found {
        let change = Change::decode(cursor.value())?;
        if kept >= page_bytes() || read >= READ_FACTOR * page_bytes() {
            page.next = Some(position_of(&change));
            break;
        }
        let mut add = |change: Change| {
            read += change_bytes(&change);
            if wanted.iter().any(|keys| keys.contains(&change.key)) {
                kept += change_bytes(&change);
                page.changes.push(change);
            }
        };
        match unpack(&change)? {
            Some(deletions) => deletions.into_iter().for_each(add),
            None => add(change),
        }
        found = cursor.prev()?;
    }
    Ok(page)
}
