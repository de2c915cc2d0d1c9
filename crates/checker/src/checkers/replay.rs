//! Replays transactions against the versions that the cluster holds at the end.
//!
//! The idea comes from CockroachDB's kvnemesis: given every version of every key, each transaction has one known
//! position in time, so no search is needed. A transaction reads the newest versions at or below its start timestamp,
//! and its writes are exactly the versions that carry that timestamp.
//!
//! Data flow: [`versions`] checks the dump itself, [`writes`] compares each transaction's writes with the dump, and
//! [`reads`] compares its reads.

mod reads;
mod versions;
mod writes;

use std::collections::BTreeMap;

use crate::{Dump, History, Options, Verdict};

/// Checks all transactions of a history against the versions of all their keys. Items: transactions with a start
/// timestamp.
///
/// * No two versions of a key share a commit or a start timestamp, and each commits after its start. With
///   [`Options::first_committer_wins`], it also commits before the next version's start, unless that version comes from
///   a pessimistic transaction.
/// * All writes of an acknowledged transaction are present, at its commit timestamp. A transaction with an unknown
///   outcome has all its writes at one timestamp, or none. A failed one has none.
/// * An acknowledged transaction read the state at its start timestamp, overlaid with its own earlier writes. Reads of
///   keys that it also wrote or locked, and all reads of a serializable transaction, also match the state at its commit
///   timestamp. For a pessimistic transaction they need to match only there.
/// * A scan reads every register of its span, including absent ones, so phantoms are detected.
/// * After an append, a list is its previous version followed by the transaction's elements.
/// * Every version of a key in the history comes from one of its transactions, or is older than all of them.
///
/// Below [`Options::gc_safe_point`], old versions may be missing.
pub fn replay(history: &History, dump: &Dump, options: &Options) -> Verdict {
    let mut verdict = Verdict::new("replay");
    let mut by_start: BTreeMap<u64, usize> = BTreeMap::new();
    for (index, _, txn) in history.transactions().filter(|(_, _, txn)| txn.start_ts != 0) {
        verdict.checked += 1;
        if let Some(other) = by_start.insert(txn.start_ts, index) {
            let what = format!("two transactions start at {}", txn.start_ts);
            verdict.violation(what, [other, index]);
        }
    }
    versions::check(history, dump, &by_start, options, &mut verdict);
    writes::check(history, dump, options, &mut verdict);
    reads::check(history, dump, options, &mut verdict);
    verdict
}
