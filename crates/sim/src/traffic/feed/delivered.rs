//! What a feed has delivered. Its order is checked as it arrives, and its content against the history at the end.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use cribwork_checker::{Blob, History, Op, Outcome, Step, Txn, Version};
use cribwork_client::feed::{Change, FeedEvent, Position};
use cribwork_types::Timestamp;

use crate::report::Found;

/// The joined streams of one consumer, and the findings of all feed workers.
#[derive(Default)]
pub(crate) struct Delivered {
    /// The commit timestamps that checkpoints cover: one interval for each start from a snapshot.
    covered: Vec<RangeInclusive<u64>>,
    /// The changes of each transaction, by its start timestamp.
    transactions: BTreeMap<u64, Vec<Change>>,
    /// The deadlines of changes in milliseconds, by key and commit timestamp.
    deadlines: BTreeMap<(Bytes, Timestamp), u64>,
    position: Option<Position>,
    /// The transaction whose last change has not come yet.
    open: Option<Timestamp>,
    counts: BTreeMap<&'static str, u64>,
    violations: Vec<String>,
}

impl Delivered {
    pub(super) fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    pub(super) fn violation(&mut self, what: String) {
        self.violations.push(what);
    }

    /// Starts again from the snapshot at `ts`.
    pub(super) fn start(&mut self, ts: Timestamp) {
        self.covered.push(ts.next().get()..=ts.get());
        (self.position, self.open) = (Some(Position::at(ts)), None);
    }

    pub(super) fn add(&mut self, event: &FeedEvent) {
        let (position, transaction) = match event {
            FeedEvent::Change(change) => (change.position(), Some(change.start_ts)),
            FeedEvent::Checkpoint(ts) => (Position::at(*ts), None),
        };
        if let Some(before) = self.position.replace(position.clone()).filter(|it| *it >= position) {
            self.violation(format!("{event:?} came after position {before}"));
        }
        if let Some(open) = self.open.take().filter(|open| Some(*open) != transaction) {
            self.violation(format!("{event:?} came before the last change of transaction {open}"));
        }
        match event {
            FeedEvent::Change(change) => {
                self.count("feed-changes");
                self.open = transaction.filter(|_| !change.last);
                let changes = self.transactions.entry(change.start_ts.get()).or_default();
                let has_ended = changes.last().is_some_and(|before| before.last);
                changes.push(change.clone());
                if has_ended {
                    self.violation(format!("{change:?} came after the end of its transaction"));
                }
            }
            FeedEvent::Checkpoint(ts) => {
                self.count("feed-checkpoints");
                if let Some(covered) = self.covered.last_mut() {
                    *covered = *covered.start()..=ts.get();
                }
            }
        }
    }

    pub(super) fn add_deadline(&mut self, change: &Change, deadline_ms: u64) {
        self.deadlines.insert((change.key.clone(), change.commit_ts), deadline_ms);
    }

    /// Checks that the feed has exactly the versions of `key` that its checkpoints cover, each with its deadline.
    pub(in crate::traffic) fn compare_versions<'v>(
        &mut self,
        key: &Bytes,
        versions: impl Iterator<Item = (&'v Version, u64)>,
    ) {
        let is_covered = |ts: u64| self.covered.iter().any(|it| it.contains(&ts));
        let stored = versions.filter(|(it, _)| is_covered(it.commit_ts));
        let stored: Vec<_> = stored.map(|(it, ms)| (it.commit_ts, it.value.clone(), ms)).collect();
        let changes = self.transactions.values().flatten();
        let changes = changes.filter(|it| it.key == key && is_covered(it.commit_ts.get()));
        let version = |it: &Change| {
            let deadline_ms = self.deadlines.get(&(key.clone(), it.commit_ts)).copied();
            (it.commit_ts.get(), it.value.clone().map(Blob::from), deadline_ms.unwrap_or(0))
        };
        let mut fed: Vec<_> = changes.map(version).collect();
        fed.sort();
        *self.counts.entry("feed-versions").or_default() += stored.len() as u64;
        if fed != stored {
            let same = fed.iter().zip(&stored).take_while(|(one, other)| one == other).count();
            let (fed, stored) = (fed.get(same), stored.get(same));
            self.violation(format!("{key:?} has the version {stored:?}, and the feed has {fed:?}"));
        }
    }

    /// Describes how the feed differs from a transaction's acknowledged commit.
    fn mismatch(&self, txn: &Txn, commit_ts: u64) -> Option<String> {
        let mut written: BTreeMap<&Blob, Option<Option<&Blob>>> = BTreeMap::new();
        for step in &txn.steps {
            match step {
                Step::Put { key, value } => written.insert(key, Some(Some(value))),
                Step::Delete { key } => written.insert(key, Some(None)),
                // The history has only the appended element, not the value.
                Step::Append { key, .. } => written.insert(key, None),
                _ => None,
            };
        }
        let changes = self.transactions.get(&txn.start_ts).map_or(&[][..], Vec::as_slice);
        let blob = |bytes: &Bytes| Blob::from(bytes.clone());
        let matches = |change: &Change| {
            let value = change.value.as_ref().map(blob);
            change.commit_ts.get() == commit_ts
                && written
                    .get(&blob(&change.key))
                    .is_some_and(|it| it.is_none_or(|it| it == value.as_ref()))
        };
        (changes.len() != written.len() || !changes.iter().all(matches)).then(|| {
            format!(
                "transaction {} committed {written:?} at {commit_ts}, and the feed has {changes:?}",
                txn.start_ts
            )
        })
    }

    /// Checks that the feed has each acknowledged transaction once, and none that failed. Adds the counts to `checked`.
    pub(crate) fn report(
        &mut self,
        history: &History,
        checked: &mut BTreeMap<String, u64>,
    ) -> Vec<Found> {
        for operation in history.operations() {
            let Op::Txn(txn) = &operation.op else { continue };
            match (operation.outcome, txn.commit_ts) {
                (Outcome::Ok, Some(ts)) if self.covered.iter().any(|it| it.contains(&ts)) => {
                    self.count("feed-transactions");
                    let mismatch = self.mismatch(txn, ts);
                    self.violations.extend(mismatch);
                }
                (Outcome::Failed, _) if self.transactions.contains_key(&txn.start_ts) => {
                    self.violation(format!(
                        "transaction {} failed, but is in the feed",
                        txn.start_ts
                    ));
                }
                _ => {}
            }
        }
        checked.extend(self.counts.iter().map(|(event, count)| ((*event).to_owned(), *count)));
        self.violations()
    }

    /// The violations so far.
    pub(crate) fn violations(&self) -> Vec<Found> {
        self.violations
            .iter()
            .cloned()
            .map(|what| Found { checker: "feed".to_owned(), what })
            .collect()
    }
}
