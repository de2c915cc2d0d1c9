//! Compares the writes of each transaction with the dump.

use std::collections::BTreeMap;

use crate::blob::describe_value;
use crate::{Blob, Dump, History, Options, Outcome, Txn, Verdict, Version, decode_list};

/// What a transaction writes to a key.
enum Written<'a> {
    /// A register's value; `None` if deleted.
    Value(Option<&'a Blob>),
    /// The elements appended to a list.
    Elements(Vec<u64>),
}

pub(super) fn check(history: &History, dump: &Dump, options: &Options, verdict: &mut Verdict) {
    let mut by_start: BTreeMap<u64, Vec<(&Blob, &Version)>> = BTreeMap::new();
    for (key, versions) in dump.iter() {
        for version in versions {
            by_start.entry(version.start_ts).or_default().push((key, version));
        }
    }
    let deletions = deletions(history);
    for (index, operation, txn) in history.transactions().filter(|(_, _, txn)| txn.start_ts != 0) {
        let found = by_start.get(&txn.start_ts).map_or(&[][..], Vec::as_slice);
        let mut writer = Writer { dump, deletions: &deletions, options, txn, index, verdict };
        match operation.outcome {
            Outcome::Failed => writer.failed(found),
            Outcome::Unknown if found.is_empty() => {}
            Outcome::Ok | Outcome::Unknown => writer.committed(found),
        }
    }
}

/// The commit timestamps of each key's possible deletions; `u64::MAX` where one is unknown.
fn deletions(history: &History) -> BTreeMap<&Blob, Vec<u64>> {
    let mut deletions: BTreeMap<&Blob, Vec<u64>> = BTreeMap::new();
    for (_, operation, txn) in history.transactions() {
        if operation.outcome != Outcome::Failed {
            let gone = txn.final_writes().into_iter().filter(|(_, value)| value.is_none());
            let at = txn.commit_ts.unwrap_or(u64::MAX);
            gone.for_each(|(key, _)| deletions.entry(key).or_default().push(at));
        }
    }
    deletions
}

struct Writer<'a> {
    dump: &'a Dump,
    /// [`deletions`] of the history.
    deletions: &'a BTreeMap<&'a Blob, Vec<u64>>,
    options: &'a Options,
    txn: &'a Txn,
    index: usize,
    verdict: &'a mut Verdict,
}

impl Writer<'_> {
    fn report(&mut self, what: String) {
        let what = format!("transaction {}: {what}", self.txn.start_ts);
        self.verdict.violation(what, [self.index]);
    }

    fn failed(&mut self, found: &[(&Blob, &Version)]) {
        for (key, version) in found {
            self.report(format!("failed, but key {key} has its version at {}", version.commit_ts));
        }
    }

    /// Checks a transaction that has committed, according to its client or to one of its versions.
    fn committed(&mut self, found: &[(&Blob, &Version)]) {
        let commit_ts = self.txn.commit_ts.or(found.first().map(|(_, version)| version.commit_ts));
        let versions: BTreeMap<&Blob, &Version> = found.iter().copied().collect();
        let written = written(self.txn);
        for (&key, version) in &versions {
            let at = version.commit_ts;
            match written.get(key) {
                None => {
                    self.report(format!("did not write key {key}, which has its version at {at}"))
                }
                Some(written) => self.content(key, version, written),
            }
            if let Some(expected) = commit_ts.filter(|expected| *expected != at) {
                self.report(format!("key {key} is committed at {at}, not at {expected}"));
            }
        }
        for (&key, written) in written.iter().filter(|(key, _)| !versions.contains_key(*key)) {
            if !self.collected(key, commit_ts, written) {
                self.report(format!("committed, but its write of key {key} is missing"));
            }
        }
    }

    fn content(&mut self, key: &Blob, version: &Version, written: &Written<'_>) {
        match written {
            Written::Value(value) => {
                let found = version.value.as_ref();
                if *value != found {
                    self.report(format!(
                        "key {key} holds {}, not {}",
                        describe_value(found),
                        describe_value(*value)
                    ));
                }
            }
            Written::Elements(elements) => self.list(key, version, elements),
        }
    }

    fn list(&mut self, key: &Blob, version: &Version, elements: &[u64]) {
        let Some(list) = version.value.as_deref().and_then(decode_list) else {
            return self.report(format!("key {key} holds no list at {}", version.commit_ts));
        };
        let older = self.dump.version_at(key, version.commit_ts.saturating_sub(1));
        if older.is_none() && version.commit_ts <= self.options.gc_safe_point {
            return;
        }
        let older = older.and_then(|older| older.value.as_deref()).unwrap_or_default();
        let expected = decode_list(older).map(|mut expected| {
            expected.extend(elements);
            expected
        });
        if expected.as_ref() != Some(&list) {
            self.report(format!("key {key} is {list:?} after {elements:?} was appended"));
        }
    }

    /// Whether GC may have removed the version: it is at or below the safe point, and is a deletion or was overwritten.
    fn collected(&self, key: &Blob, commit_ts: Option<u64>, written: &Written<'_>) -> bool {
        let safe_point = self.options.gc_safe_point;
        commit_ts.is_some_and(|commit_ts| {
            let hidden = match self.dump.version_at(key, safe_point) {
                Some(newer) => newer.commit_ts > commit_ts,
                // A later deletion may have hidden it, and GC removes a deletion with all that it hides.
                None => {
                    self.deletions.get(key).is_some_and(|at| at.iter().any(|at| *at > commit_ts))
                }
            };
            commit_ts <= safe_point && (matches!(written, Written::Value(None)) || hidden)
        })
    }
}

fn written(txn: &Txn) -> BTreeMap<&Blob, Written<'_>> {
    let registers = txn.final_writes().into_iter();
    let registers = registers.map(|(key, value)| (key, Written::Value(value)));
    let lists = txn.appends().into_iter();
    registers.chain(lists.map(|(key, elements)| (key, Written::Elements(elements)))).collect()
}
