//! Checks at the end of a run: replicas are equal, no lock is left, ranges cover the keyspace, and the history passes
//! the checkers.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use bytes::Bytes;
use cribwork_checker::{Blob, Dump, History, Op, Options, Version, check_all};
use cribwork_engine::EngineSnapshot;
use cribwork_multiraft::{checksums, stored_logs};
use cribwork_mvcc::{Lock, WriteKind, WriteRef, deadline_of};
use cribwork_types::{Cf, KeyRange, RangeDescriptor, RangeEpoch, RangeId, key, namespace};

use crate::cluster::Cluster;
use crate::recorder::Recorder;
use crate::report::Found;
use crate::traffic::BANK_TOTAL;
use crate::traffic::applications::Deadlines;

/// First process number under which the simulator records its final observations.
const PROCESS: u64 = 2_000_000;
/// What a checker reports if it gives up without a verdict.
pub(crate) const EXHAUSTED: &str = "the search budget is exhausted";

/// Why the cluster has not settled. `None` if the replicas of each range are at the same applied index and no lock is
/// left.
pub(crate) fn unsettled(cluster: &Cluster<'_>) -> anyhow::Result<Option<String>> {
    let mut applied: BTreeMap<RangeId, Vec<u64>> = BTreeMap::new();
    let mut members: BTreeMap<RangeId, usize> = BTreeMap::new();
    for host in cluster.members() {
        let Some(multi) = host.multi() else {
            return Ok(Some(format!("{} has not joined the cluster", host.name)));
        };
        for replica in multi.replicas().iter() {
            if replica.descriptor().is_joint() {
                let (range, name) = (replica.range_id(), &host.name);
                return Ok(Some(format!("range {range} is in a joint configuration on {name}")));
            }
            if replica.is_merging() {
                let (range, name) = (replica.range_id(), &host.name);
                return Ok(Some(format!("range {range} is merging on {name}")));
            }
            applied.entry(replica.range_id()).or_default().push(replica.applied_index());
            members.insert(replica.range_id(), replica.descriptor().replicas.len());
        }
        // The final checks read the disk, which lacks what is still in the node's write buffer.
        let snapshot = host.disk.engine().snapshot();
        for log in stored_logs(&*snapshot)?.iter().filter(|log| log.range != RangeId::PLACEMENT) {
            let stored = log.applied.map_or(0, |(_, index)| index);
            if multi.replica(log.range).is_some_and(|replica| replica.applied_index() > stored) {
                return Ok(Some(format!(
                    "range {} has buffered writes on {}",
                    log.range, host.name
                )));
            }
        }
        let locks = entries(&*snapshot, Cf::Lock)?;
        if let Some((key, lock)) = locks.first() {
            let (count, name, lock) = (locks.len(), &host.name, Lock::decode(lock.clone())?);
            let range = ranges_with(cluster, key);
            let (key, kind, start_ts) = (key.escape_ascii(), lock.kind, lock.start_ts);
            let owner = format!("{kind:?} of {start_ts}");
            return Ok(Some(format!("{count} locks on {name}, the first {key}: {owner}; {range}")));
        }
    }
    // The placement group keeps writing its timestamp window.
    applied.remove(&RangeId::PLACEMENT);
    for (range, indexes) in applied {
        if indexes.len() != members[&range] {
            return Ok(Some(format!("range {range} has {} replicas", indexes.len())));
        }
        if indexes.iter().any(|index| *index != indexes[0]) {
            return Ok(Some(format!("range {range}: {}", describe_replicas(cluster, range))));
        }
    }
    Ok(None)
}

/// The newest epoch of each range on any node.
pub(crate) fn shape(cluster: &Cluster<'_>) -> BTreeMap<RangeId, RangeEpoch> {
    let mut shape: BTreeMap<RangeId, RangeEpoch> = BTreeMap::new();
    for multi in cluster.hosts.iter().filter_map(|host| host.multi()) {
        for replica in multi.replicas().iter() {
            let (epoch, known) =
                (replica.descriptor().epoch, shape.entry(replica.range_id()).or_default());
            known.conf_ver = known.conf_ver.max(epoch.conf_ver);
            known.version = known.version.max(epoch.version);
        }
    }
    shape
}

/// Describes the replicas of the range that holds `key`.
fn ranges_with(cluster: &Cluster<'_>, key: &[u8]) -> String {
    let replicas =
        cluster.hosts.iter().filter_map(|host| host.multi()).flat_map(|it| it.replicas().to_vec());
    let ranges: BTreeSet<RangeId> = replicas
        .filter(|replica| {
            replica.range_id() != RangeId::PLACEMENT && replica.descriptor().span.contains(key)
        })
        .map(|replica| replica.range_id())
        .collect();
    let descriptions = ranges
        .into_iter()
        .map(|range| format!("range {range}: {}", describe_replicas(cluster, range)));
    descriptions.collect::<Vec<_>>().join("; ")
}

/// Describes each replica of a range: its applied index, state and leader.
pub(crate) fn describe_replicas(cluster: &Cluster<'_>, range: RangeId) -> String {
    let hosts = cluster.hosts.iter();
    let replicas = hosts.filter_map(|host| Some((host, host.multi()?.replica(range)?)));
    let descriptions = replicas.map(|(host, replica)| {
        let (view, applied) = (replica.leader(), replica.applied_index());
        let (state, leader) = (replica.state().name(), view.leader.map(|it| it.store.get()));
        format!("{} applied {applied}, {state}, leader {leader:?} of term {}", host.name, view.term)
    });
    descriptions.collect::<Vec<_>>().join("; ")
}

/// Records the checksum of every replica, and checks that the ranges cover the keyspace. Returns the number of ranges
/// and the violations.
pub(crate) fn inspect(
    cluster: &Cluster<'_>,
    recorder: &Recorder,
) -> anyhow::Result<(u64, Vec<Found>)> {
    let mut ranges: BTreeMap<RangeId, RangeDescriptor> = BTreeMap::new();
    let mut found = Vec::new();
    for host in cluster.members() {
        let snapshot = host.disk.engine().snapshot();
        let prints = checksums(&*snapshot)?;
        let held = prints.iter().filter(|print| print.range() != RangeId::PLACEMENT);
        let held: Vec<&KeyRange> = held.map(|print| &print.descriptor.span).collect();
        if let Some(what) = orphan(&*snapshot, &held)? {
            found.push(Found {
                checker: "orphans".to_owned(),
                what: format!("{}: {what}", host.name),
            });
        }
        for print in prints {
            let (range, index) = (print.range(), print.applied_index);
            let (store, hash) = (host.number as u64, print.hash);
            let op = Op::Fingerprint { range: range.get(), index, store, hash };
            recorder.observed(cluster.now(), PROCESS + store, op);
            if range == RangeId::PLACEMENT {
                continue;
            }
            let known = ranges.entry(range).or_insert_with(|| print.descriptor.clone());
            if *known != print.descriptor {
                let what = format!("{known:?}, and on {} {:?}", host.name, print.descriptor);
                found.push(Found { checker: "descriptors".to_owned(), what });
            }
        }
    }
    if let Some(what) = gap(ranges.values().map(|range| &range.span).collect()) {
        found.push(Found { checker: "ranges-tile".to_owned(), what });
    }
    Ok((ranges.len() as u64, found))
}

/// Describes a key on a store that belongs to none of its replicas, if there is one.
fn orphan(snapshot: &dyn EngineSnapshot, held: &[&KeyRange]) -> anyhow::Result<Option<String>> {
    for (cf, of_ranges) in namespace::data_spans(&KeyRange::all()) {
        for (key, _) in entries(snapshot, cf)? {
            if of_ranges.contains(&key) && !held.iter().any(|span| span.contains(&key)) {
                return Ok(Some(format!("{cf:?} holds {}", key.escape_ascii())));
            }
        }
    }
    Ok(None)
}

/// Describes the first gap or overlap in spans that should cover every key once.
fn gap(mut spans: Vec<&KeyRange>) -> Option<String> {
    spans.sort_by(|a, b| a.start.cmp(&b.start));
    let mut at = Bytes::new();
    for (number, span) in spans.iter().enumerate() {
        if span.start != at {
            return Some(format!("{} is followed by {span:?}", at.escape_ascii()));
        }
        if span.end.is_empty() {
            let left = spans.len() - number - 1;
            return (left > 0)
                .then(|| format!("{left} ranges start after the end of the keyspace"));
        }
        at = span.end.clone();
    }
    Some(format!("no range covers the keys from {}", at.escape_ascii()))
}

/// The highest GC safe point of any replica.
pub(crate) fn safe_point(cluster: &Cluster<'_>) -> u64 {
    let replicas = cluster.hosts.iter().filter_map(|host| host.multi());
    let points = replicas.flat_map(|multi| {
        multi.replicas().iter().map(|replica| replica.safe_point().get()).collect::<Vec<_>>()
    });
    points.max().unwrap_or_default()
}

/// Runs all checkers on the history. Returns how much each one checked, and the violations.
pub(crate) fn check_history(
    history: &History,
    dump: Option<&Dump>,
    gc_safe_point: u64,
) -> (BTreeMap<String, u64>, Vec<Found>) {
    let options = Options { bank_total: Some(BANK_TOTAL), gc_safe_point, ..Options::default() };
    let report = check_all(history, dump, &options);
    let mut found = Vec::new();
    for verdict in &report.verdicts {
        let checker = verdict.checker.to_owned();
        let violations = verdict.violations.iter().take(3).map(|violation| violation.what.clone());
        let gave_up = verdict.exhausted.then(|| EXHAUSTED.to_owned());
        let whats = violations.chain(gave_up);
        found.extend(whats.map(|what| Found { checker: checker.clone(), what }));
    }
    let checked = report.verdicts.iter();
    (checked.map(|verdict| (verdict.checker.to_owned(), verdict.checked)).collect(), found)
}

/// All committed versions of all transactional keys on all nodes. If replicas differ, this is their union.
pub(crate) fn dump(cluster: &Cluster<'_>) -> anyhow::Result<Dump> {
    let mut keys = Versions::new();
    for host in cluster.members() {
        let snapshot = host.disk.engine().snapshot();
        let value_at = |at: Bytes| Ok(snapshot.get(Cf::Default, &at)?);
        add_versions(entries(&*snapshot, Cf::Write)?, value_at, &mut keys)?;
    }
    Ok(into_dump(keys))
}

/// All versions that were ever committed, including those that garbage collection has removed.
pub(crate) fn archive(cluster: &Cluster<'_>) -> anyhow::Result<Dump> {
    // A replica that began with a snapshot may have applied a commit record, but not the write of its value.
    let rows: BTreeMap<_, _> =
        cluster.hosts.iter().flat_map(|host| host.disk.archive.lock().clone()).collect();
    let records = rows.iter().filter(|((cf, _), _)| *cf == Cf::Write);
    let records = records.map(|((_, key), record)| (key.clone(), record.clone())).collect();
    let mut keys = Versions::new();
    add_versions(records, |at| Ok(rows.get(&(Cf::Default, at)).cloned()), &mut keys)?;
    Ok(into_dump(keys))
}

/// The deadlines of the versions in the [`archive`].
pub(crate) fn deadlines(cluster: &Cluster<'_>) -> anyhow::Result<Deadlines> {
    let mut deadlines = Deadlines::new();
    for host in &cluster.hosts {
        for ((cf, stored), record) in host.disk.archive.lock().iter() {
            if let Some(deadline) = (*cf == Cf::Write).then(|| deadline_of(record)).flatten() {
                let (encoded, commit_ts) = key::split_versioned(stored)?;
                deadlines.insert((key::decode(encoded)?.into(), commit_ts.get()), deadline.get());
            }
        }
    }
    Ok(deadlines)
}

type Versions = BTreeMap<Blob, BTreeSet<Version>>;

fn into_dump(keys: Versions) -> Dump {
    let mut dump = Dump::default();
    for (key, versions) in keys {
        dump.insert(key, versions.into_iter().collect());
    }
    dump
}

/// Adds the versions among the commit `records`. `value_at` reads the values that are stored apart.
fn add_versions(
    records: Vec<(Bytes, Bytes)>,
    value_at: impl Fn(Bytes) -> anyhow::Result<Option<Bytes>>,
    keys: &mut Versions,
) -> anyhow::Result<()> {
    for (stored, record) in records {
        let (encoded, commit_ts) = key::split_versioned(&stored)?;
        let plain = key::decode(encoded)?;
        let record = WriteRef::decode(&record)?;
        let value = match record.kind {
            WriteKind::Lock | WriteKind::Rollback => continue,
            WriteKind::Delete => None,
            WriteKind::Put => match record.short_value {
                Some(value) => Some(Blob::from(value)),
                None => {
                    let value = value_at(key::encode_versioned(&plain, record.start_ts).into())?;
                    Some(Blob::from(value.context("a commit record has no value")?))
                }
            },
        };
        let (commit_ts, start_ts) = (commit_ts.get(), record.start_ts.get());
        keys.entry(plain.into()).or_default().insert(Version { commit_ts, start_ts, value });
    }
    Ok(())
}

pub(super) fn entries(
    snapshot: &dyn EngineSnapshot,
    cf: Cf,
) -> anyhow::Result<Vec<(Bytes, Bytes)>> {
    let mut cursor = snapshot.cursor(cf, &KeyRange::all());
    let mut entries = Vec::new();
    let mut found = cursor.seek_to_first()?;
    while found {
        let copy = |bytes: &[u8]| Bytes::copy_from_slice(bytes);
        entries.push((copy(cursor.key()), copy(cursor.value())));
        found = cursor.next()?;
    }
    Ok(entries)
}
