//! A model of etcd's guarantees, with a history format of its own.
//!
//! The watchers of all keys supply the *log*: the events of every revision. A history must therefore compact only
//! revisions that such a watcher has delivered. Everything else is compared with the log, so there is no search.
//!
//! - `history`: the calls and watches that clients record.
//! - `model`: the sequential semantics of a request.
//! - `log`: the events, the state, and the time of the first observation of each revision.
//! - `watches`, `responses`, `order`, `compaction`, `leases`, `causes`: one checker each.

mod causes;
mod compaction;
mod history;
mod leases;
mod log;
mod model;
mod order;
mod responses;
#[cfg(test)]
mod tests;
mod watches;

pub use self::history::{
    Call, Compare, Detail, Event, Field, History, Keys, Notice, Op, Outcome, Pair, Reply, Request,
    Watch,
};
use self::leases::Leases;
use self::log::Log;
use crate::Verdict;

/// Runs all checkers. A node's clock may be fast by up to `drift_ppm` parts per million.
///
/// The indexes of a violation refer to [`History::watches`] for `etcd-watches`, and to [`History::calls`] otherwise.
pub fn check(history: &History, drift_ppm: u64) -> Vec<Verdict> {
    let log = Log::new(history);
    let leases = Leases::new(history, drift_ppm);
    vec![
        watches::check(history, &log),
        order::check(history, &log),
        responses::check(history, &log),
        compaction::check(history, &log),
        leases.check(history, &log),
        causes::check(history, &log, &leases),
    ]
}
