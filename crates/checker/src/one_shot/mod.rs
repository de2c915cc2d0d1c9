//! One-shot transactions: a record of their calls, and its checker.
//!
//! The checker needs every version that was ever committed, also those that garbage collection has removed. Each
//! transaction then has one position in time, at which it is evaluated again. A caller need not know the start
//! timestamp of its transaction: the checker assigns to the calls all versions that no ordinary transaction wrote.
//!
//! - `calls`: what clients record.
//! - `model`: the meaning of conditions and changes.
//! - `commits`: assigns versions to calls, and compares them with the model.
//! - `failures`: finds the version that each reported failure rests on.
//! - `order`: compares timestamps with real time.

mod calls;
mod commits;
mod failures;
mod model;
mod order;
#[cfg(test)]
mod tests;

pub use self::calls::{Call, Change, Reply, Request, State, Test};
use crate::{Dump, History, Operation, Verdict};

/// Checks `calls`, which ran beside the ordinary transactions of `history`. Items: calls.
///
/// * An applied call met its conditions just below its commit timestamp, wrote exactly its changes there, and returned
///   the state that they left.
/// * A call with an unknown outcome did so once, or wrote nothing. Any other call wrote nothing.
/// * A reported failure rests on a committed version that was the newest at some time during the call.
/// * Nothing that begins after an acknowledgement has a timestamp below the acknowledged commit. This also holds between
///   two ordinary transactions.
///
/// Also returns the committed calls as ordinary transactions. The other checkers need those in their history. The
/// indexes of a violation refer to `calls`.
pub fn check(calls: &[Call], history: &History, dump: &Dump) -> (Verdict, Vec<Operation>) {
    let mut verdict = Verdict::new("one-shot");
    verdict.checked = calls.len() as u64;
    let mut timeline = order::Timeline::new(calls, history);
    let committed = commits::check(calls, history, dump, &timeline, &mut verdict);
    for (index, commit_ts) in failures::check(calls, history, dump, &mut verdict) {
        timeline.add_failure(index, commit_ts);
    }
    timeline.check(&mut verdict);
    (verdict, committed)
}
