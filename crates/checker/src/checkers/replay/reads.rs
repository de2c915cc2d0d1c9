//! Compares the reads of each transaction with the dump.

use std::collections::{BTreeMap, BTreeSet};

use crate::blob::describe_value;
use crate::{Blob, Dump, History, Isolation, Options, Outcome, Step, Txn, Verdict, decode_list};

pub(super) fn check(history: &History, dump: &Dump, options: &Options, verdict: &mut Verdict) {
    for (index, operation, txn) in history.transactions() {
        let applies = operation.outcome == Outcome::Ok && txn.start_ts >= options.gc_safe_point;
        if !applies || txn.start_ts == 0 {
            continue;
        }
        if let Some(what) = at_start(txn, dump).or_else(|| at_commit(txn, dump)) {
            let what = format!("transaction {}: {what}", txn.start_ts);
            verdict.violation(what, [index]);
        }
    }
}

/// Reads must match the state at the start timestamp. A pessimistic transaction may have read the keys that it locked
/// later. Keys that it only scanned are not locked.
fn at_start(txn: &Txn, dump: &Dump) -> Option<String> {
    let named: BTreeSet<&Blob> = match txn.pessimistic && txn.commit_ts.is_some() {
        true => txn.steps.iter().filter_map(Step::key).collect(),
        false => BTreeSet::new(),
    };
    let stored = |key: &Blob| dump.version_at(key, txn.start_ts)?.value.as_ref();
    wrong_read(txn, dump, stored, |_, key| !named.contains(key))
}

/// Reads must still hold at the commit timestamp: all reads of a serializable transaction, otherwise those of keys that
/// it also writes or locks. Scans under snapshot isolation are exempt, because they may show a locked key's earlier
/// value.
fn at_commit(txn: &Txn, dump: &Dump) -> Option<String> {
    let commit_ts = txn.commit_ts?;
    let keeps = |step: &&Step| !matches!(step, Step::Get { .. } | Step::List { .. });
    let own: BTreeSet<&Blob> = txn.steps.iter().filter(keeps).filter_map(Step::key).collect();
    let kept = |step: &Step, key: &Blob| {
        let is_scan = matches!(step, Step::Scan { .. });
        txn.isolation == Isolation::Serializable || !is_scan && own.contains(key)
    };
    let stored = |key: &Blob| {
        let others = dump.versions(key).iter().filter(|version| version.start_ts != txn.start_ts);
        let newest = others.rev().find(|version| version.commit_ts <= commit_ts)?;
        newest.value.as_ref()
    };
    let what = wrong_read(txn, dump, stored, kept)?;
    Some(format!("{what}, when it commits at {commit_ts}"))
}

/// The first read selected by `applies` that differs from `stored`, overlaid with the transaction's own writes.
fn wrong_read<'a>(
    txn: &'a Txn,
    dump: &'a Dump,
    stored: impl Fn(&Blob) -> Option<&'a Blob>,
    applies: impl Fn(&Step, &Blob) -> bool,
) -> Option<String> {
    let mut own: BTreeMap<&Blob, Option<&Blob>> = BTreeMap::new();
    let mut appended: BTreeMap<&Blob, Vec<u64>> = BTreeMap::new();
    for step in &txn.steps {
        match step {
            Step::Put { key, value } => {
                own.insert(key, Some(value));
            }
            Step::Delete { key } => {
                own.insert(key, None);
            }
            Step::Append { key, element } => appended.entry(key).or_default().push(*element),
            Step::Get { key, value } if applies(step, key) => {
                let expected = own.get(key).copied().unwrap_or_else(|| stored(key));
                if value.as_ref() != expected {
                    return Some(differs(key, value.as_ref(), expected));
                }
            }
            Step::List { key, elements } if applies(step, key) => {
                let value = stored(key).map(|value| &value[..]).unwrap_or_default();
                let mut expected = decode_list(value).unwrap_or_default();
                expected.extend(appended.get(key).into_iter().flatten());
                if *elements != expected {
                    return Some(format!("read {elements:?} of key {key}, not {expected:?}"));
                }
            }
            Step::Scan { start, end, rows } => {
                let inside = |key: &Blob| start <= key && key < end;
                let known = dump.iter().map(|(key, _)| key).chain(own.keys().copied());
                let known = known.filter(|key| inside(key)).chain(rows.keys());
                let keys: BTreeSet<&Blob> = known.collect();
                for key in keys.into_iter().filter(|key| applies(step, key)) {
                    let value = || own.get(key).copied().unwrap_or_else(|| stored(key));
                    let expected = if inside(key) { value() } else { None };
                    if rows.get(key) != expected {
                        return Some(differs(key, rows.get(key), expected));
                    }
                }
            }
            Step::Get { .. } | Step::List { .. } | Step::Lock { .. } => {}
        }
    }
    None
}

fn differs(key: &Blob, found: Option<&Blob>, expected: Option<&Blob>) -> String {
    format!("read {} of key {key}, not {}", describe_value(found), describe_value(expected))
}
