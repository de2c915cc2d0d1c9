//! Durability: acknowledged writes are in the final state, and failed writes are not.
//!
//! The dependency-cycle and linearizability checkers find a lost write only if a client reads the key during the run.
//! This checker uses the final reads, which happen after all faults are healed.

mod lists;
mod registers;

use std::collections::BTreeMap;

use crate::{Blob, History, Op, Operation, Options, Outcome, Step, Verdict};

/// Checks the final reads. Items: acknowledged final reads of single keys.
///
/// Applies to histories with an acknowledged final operation. There are three kinds of keys: raw registers,
/// transactional registers and lists. If any key of a kind has a final read, every key of that kind with an
/// acknowledged write must have one.
///
/// * Lists: every acknowledged element is present, and no element is failed, duplicated or never appended.
/// * Registers: the value comes from a write that may have been the last. A write is ruled out if it failed, or if an
///   acknowledged write certainly followed it: by commit timestamp if both have one, otherwise because it began after
///   the first was acknowledged. An absent key needs a deletion that may have been last, or no acknowledged write.
pub fn acknowledged(history: &History, _options: &Options) -> Verdict {
    let mut verdict = Verdict::new("acknowledged");
    lists::check(history, &mut verdict);
    registers::check(history, raw_event, &mut verdict);
    registers::check(history, txn_events, &mut verdict);
    verdict
}

/// One operation's write to one register.
#[derive(Clone, Copy, Debug)]
struct Write<'a> {
    index: usize,
    /// `None` for a deletion.
    value: Option<&'a Blob>,
    commit_ts: Option<u64>,
}

/// One operation's writes and final reads.
#[derive(Debug, Default)]
struct Events<'a> {
    writes: BTreeMap<&'a Blob, Write<'a>>,
    final_reads: BTreeMap<&'a Blob, Option<&'a Blob>>,
}

fn raw_event(index: usize, operation: &Operation) -> Events<'_> {
    let mut events = Events::default();
    let write = |value| Write { index, value, commit_ts: None };
    match &operation.op {
        Op::Get { key, value } if operation.is_final && operation.is_ok() => {
            events.final_reads.insert(key, value.as_ref());
        }
        Op::Put { key, value } => {
            events.writes.insert(key, write(Some(value)));
        }
        Op::Delete { key } => {
            events.writes.insert(key, write(None));
        }
        // Only a response can say that it did not swap. Without one, `swapped` is whatever the recorder defaults to.
        Op::Cas { key, value, swapped, .. } if *swapped != Some(false) || !operation.is_ok() => {
            events.writes.insert(key, write(Some(value)));
        }
        _ => {}
    }
    events
}

fn txn_events(index: usize, operation: &Operation) -> Events<'_> {
    let mut events = Events::default();
    let Op::Txn(txn) = &operation.op else { return events };
    let commit_ts = txn.commit_ts;
    for (key, value) in txn.final_writes() {
        events.writes.insert(key, Write { index, value, commit_ts });
    }
    for step in &txn.steps {
        if let Step::Get { key, value } = step
            && operation.is_final
            && operation.is_ok()
        {
            events.final_reads.entry(key).or_insert(value.as_ref());
        }
    }
    events
}

/// Whether the operation's write certainly took effect.
fn is_certain(operation: &Operation) -> bool {
    // A compare-and-swap that does not report whether it swapped is acknowledged, but its write is not.
    let silent = matches!(&operation.op, Op::Cas { swapped: None, .. });
    operation.outcome == Outcome::Ok && !silent
}
