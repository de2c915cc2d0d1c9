//! Every version that was committed, with its deadline. An expiry is a deletion that commits at the deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use cribwork_checker::{Blob, Dump, Version};
use cribwork_proto::cribwork::coordinator as pb;
use cribwork_types::{KeyRange, Timestamp, log_key};

/// The deadline of each version that has one, by its key and commit timestamp.
pub(crate) type Deadlines = BTreeMap<(Blob, u64), u64>;

/// A key and its value, as a reader was told them.
#[derive(Clone, Debug)]
pub(in crate::traffic) struct Row {
    pub(super) key: Bytes,
    value: Bytes,
    /// `None` if the call does not tell deadlines, and 0 if the value has none.
    pub(super) deadline_ms: Option<u64>,
}

impl Row {
    pub(in crate::traffic) fn dated(key: Bytes, value: Bytes, deadline_ms: u64) -> Self {
        Self { key, value, deadline_ms: Some(deadline_ms) }
    }

    pub(in crate::traffic) fn undated(key: Bytes, value: Bytes) -> Self {
        Self { key, value, deadline_ms: None }
    }
}

/// All rows of a span, as one reader has seen them.
#[derive(Clone, Debug)]
pub(in crate::traffic) struct Seen {
    pub(in crate::traffic) by: &'static str,
    pub(in crate::traffic) span: KeyRange,
    pub(in crate::traffic) rows: Vec<Row>,
}

impl Seen {
    pub(super) fn of_state(by: &'static str, state: pb::KeyState) -> Self {
        let pb::KeyState { key, value, deadline_ms, .. } = state;
        let rows = Vec::from_iter(value.map(|value| Row::dated(key.clone(), value, deadline_ms)));
        Self { by, span: KeyRange::single(key), rows }
    }

    pub(super) fn pairs(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.rows.iter().map(|row| (&row.key, &row.value))
    }
}

/// A version, and the lowest timestamp that no longer sees its value.
#[derive(Clone, Debug)]
pub(super) struct Dated {
    pub(super) version: Version,
    pub(super) deadline: Option<u64>,
}

impl Dated {
    fn has_expired(&self, ts: u64) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= ts)
    }

    fn value_at(&self, ts: u64) -> Option<&Blob> {
        self.version.value.as_ref().filter(|_| !self.has_expired(ts))
    }

    /// 0 if it has none.
    pub(super) fn deadline_ms(&self) -> u64 {
        self.deadline.map_or(0, |it| Timestamp(it).physical_ms())
    }
}

/// The versions of each key, oldest first.
pub(super) struct Stored(BTreeMap<Bytes, Vec<Dated>>);

impl Stored {
    /// The versions of the keys in `span`.
    pub(super) fn new(span: &KeyRange, dump: &Dump, deadlines: &Deadlines) -> Self {
        let own = dump.iter().filter(|(key, _)| span.contains(key)).map(|(key, versions)| {
            let dated = versions.iter().map(|version| Dated {
                version: version.clone(),
                deadline: deadlines.get(&(key.clone(), version.commit_ts)).copied(),
            });
            (Bytes::copy_from_slice(key), dated.collect())
        });
        Self(own.collect())
    }

    /// Removes the commits that only delete values that have expired: leaders make those. Returns how many keys they
    /// have deleted. Any other deletion needs a client's call to explain it.
    pub(super) fn remove_sweeps(&mut self) -> usize {
        let mut others = BTreeSet::new();
        for versions in self.0.values() {
            for (at, Dated { version, .. }) in versions.iter().enumerate() {
                let follows_expiry = at > 0 && versions[at - 1].has_expired(version.commit_ts);
                if version.value.is_some() || !follows_expiry {
                    others.insert(version.start_ts);
                }
            }
        }
        let remove = |versions: &mut Vec<Dated>| {
            versions.extract_if(.., |it| !others.contains(&it.version.start_ts)).count()
        };
        self.0.values_mut().map(remove).sum()
    }

    pub(super) fn within(&self, span: &KeyRange) -> impl Iterator<Item = (&Bytes, &Vec<Dated>)> {
        self.0.range(span.start.clone()..span.end.clone())
    }

    pub(super) fn versions(&self, key: &[u8]) -> &[Dated] {
        self.0.get(key).map_or(&[], Vec::as_slice)
    }

    /// The value of `key` at `ts`, without the version of the transaction that started at `own`.
    pub(super) fn visible(&self, key: &[u8], ts: u64, own: Option<u64>) -> Option<&Dated> {
        let versions = self.versions(key);
        let older = &versions[..versions.partition_point(|it| it.version.commit_ts <= ts)];
        let newest = older.iter().rfind(|it| Some(it.version.start_ts) != own);
        newest.filter(|it| it.value_at(ts).is_some())
    }

    /// Describes how `seen` differs from the state at `ts`, without the versions of `own`.
    pub(super) fn difference(&self, seen: &Seen, ts: u64, own: Option<u64>) -> Option<String> {
        let stored = self.within(&seen.span).map(|(key, _)| key);
        let keys: BTreeSet<&Bytes> = stored.chain(seen.rows.iter().map(|row| &row.key)).collect();
        let told: BTreeMap<&Bytes, &Row> = seen.rows.iter().map(|row| (&row.key, row)).collect();
        if !seen.rows.is_sorted_by(|one, other| one.key < other.key) {
            return Some(format!("{} returned rows out of order: {:?}", seen.by, seen.rows));
        }
        keys.into_iter().find_map(|key| {
            let row = told.get(key);
            let is_right = match (row, self.visible(key, ts, own)) {
                (Some(row), Some(it)) => {
                    it.version.value.as_deref() == Some(&row.value[..])
                        && row.deadline_ms.is_none_or(|told| told == it.deadline_ms())
                }
                (row, it) => row.is_none() && it.is_none(),
            };
            let describe = || format!("{} saw {row:?}; {}", seen.by, self.around(key, ts));
            (!is_right).then(describe)
        })
    }

    /// Describes the versions of `key` next to `ts`.
    pub(super) fn around(&self, key: &[u8], ts: u64) -> String {
        let versions = self.versions(key);
        let next = versions.partition_point(|it| it.version.commit_ts <= ts);
        let near = &versions[next.saturating_sub(2)..versions.len().min(next + 1)];
        format!("around {ts}, {} has {near:?}", key.escape_ascii())
    }

    /// The timestamps in `during` at which a key of `span` was written, deleted, or expired.
    pub(super) fn changes(
        &self,
        span: &KeyRange,
        during: &RangeInclusive<u64>,
    ) -> Vec<(&Bytes, u64)> {
        let mut changes = Vec::new();
        for (key, versions) in self.within(span) {
            let candidates =
                versions.iter().flat_map(|it| [Some(it.version.commit_ts), it.deadline]);
            let version = |ts| self.visible(key, ts, None).map(|it| it.version.commit_ts);
            let real = candidates.flatten().filter(|ts| during.contains(ts));
            changes.extend(real.filter(|ts| version(*ts) != version(ts - 1)).map(|ts| (key, ts)));
        }
        changes
    }

    /// The versions with a deletion for each expiry. Those have the start timestamps from 1 to the returned number.
    pub(super) fn with_expiries(&self) -> (Dump, u64) {
        let mut dump = Dump::default();
        let mut expiries = 0;
        for (key, dated) in &self.0 {
            let mut versions: Vec<Version> = dated.iter().map(|it| it.version.clone()).collect();
            for (at, it) in dated.iter().enumerate() {
                let next = dated.get(at + 1).map_or(u64::MAX, |next| next.version.commit_ts);
                if let Some(deadline) = it.deadline.filter(|deadline| *deadline <= next) {
                    expiries += 1;
                    // An expiry precedes a commit with the same timestamp.
                    let commit_ts = deadline.min(next - 1);
                    versions.push(Version { commit_ts, start_ts: expiries, value: None });
                }
            }
            dump.insert(key.clone().into(), versions);
        }
        (dump, expiries)
    }

    /// The values of the entries of `log`, from the first. Fails unless each was written once, in commit order and
    /// without a gap, and the counter has always had their number.
    pub(super) fn entries(&self, log: &[u8]) -> Result<Vec<&Blob>, String> {
        let counter = log_key::counter(log);
        let mut entries: Vec<&Version> = Vec::new();
        for (key, versions) in self.within(&log_key::span(log)).filter(|it| *it.0 != counter) {
            let number = entries.len() as u64 + 1;
            if *key != log_key::entry(log, number) {
                return Err(format!(
                    "gap: entry {number} is missing, and {key:?} has {versions:?}"
                ));
            }
            let [Dated { version, .. }] = &versions[..] else {
                return Err(format!("entry {number} was written again: {versions:?}"));
            };
            let is_later = |it: &&&Version| {
                it.start_ts != version.start_ts && it.commit_ts >= version.commit_ts
            };
            if let Some(before) = entries.last().filter(is_later) {
                return Err(format!(
                    "out of order: entry {number} is {version:?} after {before:?}"
                ));
            }
            entries.push(version);
        }
        let counted = self.versions(&counter).iter().map(|it| &it.version);
        for ts in counted.chain(entries.iter().copied()).map(|it| it.commit_ts) {
            let count = entries.partition_point(|it| it.commit_ts <= ts).to_string();
            let found = self.visible(&counter, ts, None).and_then(|it| it.value_at(u64::MAX));
            if found != Some(&count.as_str().into()) {
                return Err(format!(
                    "gap: there are {count} entries; {}",
                    self.around(&counter, ts)
                ));
            }
        }
        Ok(entries.into_iter().filter_map(|it| it.value.as_ref()).collect())
    }
}
