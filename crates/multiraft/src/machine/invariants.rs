//! The invariants that apply checks in every build. A replica that violates one stops before the entry has any effect.

use cribwork_types::{Mutation, RangeDescriptor, RangeId, WriteBatch, mutant};

use crate::format::log_id::LogId;

/// Checks that `entry` directly follows the last `applied` one. Entry 0 is a part of a replica's initial state.
pub(crate) fn check_order(applied: Option<LogId>, entry: LogId) -> Result<(), String> {
    let LogId { term, index } = applied.unwrap_or(LogId { term: 0, index: 0 });
    if (entry.index == index + 1 && entry.term >= term) || mutant!("apply-order-unchecked") {
        return Ok(());
    }
    Err(format!(
        "entry {} of term {} does not follow the applied entry {index} of term {term}",
        entry.index, entry.term
    ))
}

/// Checks that `write` touches only keys of `range`.
pub(crate) fn check_bounds(range: &RangeDescriptor, write: &WriteBatch) -> Result<(), String> {
    let inside = |mutation: &Mutation| match mutation {
        Mutation::Put { key, .. } | Mutation::Delete { key, .. } => range.span.contains(key),
        Mutation::DeleteRange { range: keys, .. } => range.span.covers(keys),
    };
    let holds = range.id == RangeId::PLACEMENT || write.mutations.iter().all(inside);
    match holds || mutant!("apply-bounds-unchecked") {
        true => Ok(()),
        false => Err("a write lies outside of the range's bounds".to_owned()),
    }
}
