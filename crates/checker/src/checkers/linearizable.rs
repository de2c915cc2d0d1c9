//! Linearizability of raw operations, key by key.
//!
//! The algorithm is Wing and Gong's search (J. Parallel Distrib. Comput. 1993) for an order of the operations that
//! respects real time and register semantics. It uses Lowe's memoization (Testing for linearizability, 2016): a set of
//! placed operations with a given register state is searched only once. Linearizability is local (Herlihy and Wing,
//! TOPLAS 1990), so keys are independent.
//!
//! Data flow: [`calls`] turns the operations of a key into calls on a register, and [`search`] orders them.

mod calls;
mod search;

use std::collections::BTreeMap;

use crate::{Blob, History, Op, Options, Verdict};

use calls::{Calls, OTHER, Value};
use search::SearchResult;

/// Checks that get, put, delete and compare-and-swap on each key are linearizable. Keys are initially absent. Items:
/// all operations except failed ones and reads without a response. Gives up on a key after [`Options::steps_max`]
/// steps.
pub fn linearizable(history: &History, options: &Options) -> Verdict {
    let mut verdict = Verdict::new("linearizable");
    let mut keys: BTreeMap<&Blob, Vec<usize>> = BTreeMap::new();
    for (index, operation) in history.iter() {
        if let Op::Get { key, .. }
        | Op::Put { key, .. }
        | Op::Delete { key }
        | Op::Cas { key, .. } = &operation.op
        {
            keys.entry(key).or_default().push(index);
        }
    }
    for (key, indexes) in keys {
        let calls = Calls::new(history, &indexes);
        verdict.checked += calls.checked as u64;
        for (what, index) in &calls.contradictory {
            verdict.violation(format!("not linearizable: key {key}: {what}"), [*index]);
        }
        match search::search(&calls, options.steps_max) {
            SearchResult::Linearized => {}
            SearchResult::Exhausted => verdict.exhausted = true,
            SearchResult::Stuck { placed, state, waiting } => {
                let what = format!(
                    "not linearizable: key {key}: at most {placed} of {} acknowledged operations fit \
                     one order; then the key {} and none of these can be next",
                    calls.required.len(),
                    describe(&calls, state),
                );
                verdict.violation(what, waiting);
            }
        }
    }
    verdict
}

fn describe(calls: &Calls<'_>, state: Value) -> String {
    match calls.value(state) {
        None if state == OTHER => "holds a value that is never seen".to_owned(),
        None => "is absent".to_owned(),
        Some(value) => format!("holds {value}"),
    }
}
