//! `txns` and `txns/TS`: the open transactions, who blocks whom, and the status of one transaction.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cribwork_auth::Space;
use cribwork_client::ClientError;
use cribwork_proto::cribwork::inspect::{GcHold, GcStatus, LockWait, TransactionsResponse};
use cribwork_types::{KeyRange, RangeId, Timestamp};
use serde::Deserialize;
use serde_json::{Value, json};

use super::answer::{Answer, Extended, Meta, shown};
use super::params::Key;
use crate::api::sources::{Cluster, DataReader, granted, read_failure};
use crate::extract::{Path, Query};
use crate::shapes::{Id, OpenTxn, TxnReport, TxnScan, only_key};
use crate::viewer::Viewer;

const WAITS_MAX: usize = 256;
const CONTENDED_MAX: usize = 32;
/// Locks, and records, that are listed of one transaction.
const LISTED_MAX: usize = 100;
/// No index leads from a transaction to its keys, so a search without a key scans. It stops after this time.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(3);
/// A search also stops beyond this many ranges, because it wakes those that are quiesced.
const SEARCH_RANGES_MAX: usize = 256;

pub(crate) async fn overview(cluster: Cluster) -> Answer {
    let readings = cluster.each(cluster.targets(), |it, at| it.transactions(at, true)).await;
    let readings: Vec<_> = readings.into_iter().map(|(at, it)| (at, it.only_current())).collect();
    let mut meta = Meta::new(&cluster);
    let nodes: Vec<_> = readings.iter().filter_map(|(at, it)| meta.of_node(at, it)).collect();
    // A deposed leader may still report, but not a later target.
    let status = nodes.iter().filter_map(|it| it.gc.as_ref()).max_by_key(|it| it.target_ts);
    let (waits, contended) = (waits(&nodes), contended(&nodes));
    let (open, is_complete) = OpenTxn::<Id>::list(&nodes, cluster.wall_ms());
    meta.with(json!({
        "open": open,
        "open_complete": is_complete && nodes.len() == readings.len(),
        "waits": waits,
        "contended": contended,
        "gc": status.map(gc),
    }))
}

fn waits(nodes: &[&TransactionsResponse]) -> Value {
    let all = nodes.iter().flat_map(|node| node.waits.iter().map(move |it| (node.store, it)));
    let mut all: Vec<_> = all.collect();
    all.sort_by_key(|(_, it)| Reverse(it.waited_ms));
    let row = |(store, it): (u64, &LockWait)| {
        json!({
            "store": Id(store),
            "waiter_ts": Id(it.waiter_ts),
            "holder_ts": Id(it.holder_ts),
            "range": Id(it.range),
            "waited_ms": it.waited_ms,
        })
    };
    all.into_iter().take(WAITS_MAX).map(row).collect()
}

/// Adds up the counts of the nodes that have led each range.
fn contended(nodes: &[&TransactionsResponse]) -> Value {
    let mut sums = BTreeMap::<u64, [u64; 4]>::new();
    for it in nodes.iter().flat_map(|node| &node.contended) {
        let counts = [it.write_conflicts, it.lock_waits, it.deadlocks, it.refresh_conflicts];
        for (sum, count) in sums.entry(it.range).or_default().iter_mut().zip(counts) {
            *sum += count;
        }
    }
    let mut sums: Vec<_> = sums.into_iter().collect();
    sums.sort_by_key(|(_, counts)| Reverse(counts.iter().sum::<u64>()));
    let row = |(range, [writes, waits, deadlocks, refreshes]): (u64, [u64; 4])| {
        json!({
            "range": Id(range),
            "write_conflicts": writes,
            "lock_waits": waits,
            "deadlocks": deadlocks,
            "refresh_conflicts": refreshes,
        })
    };
    sums.into_iter().take(CONTENDED_MAX).map(row).collect()
}

pub(super) fn gc(it: &GcStatus) -> Value {
    let hold = |it: &GcHold| {
        json!({
            "kind": it.kind,
            "name": shown(it.name.as_bytes()),
            "ts": Id(it.ts),
            "time_ms": Timestamp(it.ts).physical_ms(),
            "expires_in_ms": it.expires_in_ms,
            "blocking": it.blocking,
        })
    };
    json!({
        "target_ts": Id(it.target_ts),
        "safe_point": Id(it.safe_point),
        "safe_point_ms": Timestamp(it.safe_point).physical_ms(),
        "life_time_ms": it.life_time_ms,
        "holds": it.holds.iter().map(hold).collect::<Value>(),
        "unresolved_ranges": it.unresolved_ranges.iter().copied().map(Id).collect::<Vec<_>>(),
    })
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct TxnQuery {
    key: Key,
}

pub(crate) async fn one(
    cluster: Cluster,
    viewer: Viewer,
    Path(ts): Path<u64>,
    Query(query): Query<TxnQuery>,
) -> Answer {
    let (call, keys_hidden) = ("/api/v1/txns/{ts}", !viewer.may_browse_keys());
    // A search from a key would confirm that the key exists.
    let (ts, Key(key)) = (Timestamp(ts), if keys_hidden { Key::default() } else { query.key });
    let wanted = if key.is_empty() { KeyRange::all() } else { only_key(&key) };
    let spans = granted(&viewer, call, Space::Txn, wanted)?;
    let reader = DataReader::open(&cluster, &viewer).await?;
    let mut found = TxnScan::new(if keys_hidden { 0 } else { LISTED_MAX });
    let searched = if key.is_empty() {
        scan(&reader, ts, spans, &mut found).await
    } else {
        let readable = granted(&viewer, call, Space::Txn, KeyRange::all())?;
        reader.charge(0);
        found.search_from(&reader.client, ts, key, &readable).await.map(|()| true)
    };
    let complete = searched.map_err(read_failure)?;
    let now = reader.client.timestamp().await.map_err(read_failure)?;
    let safe_point = reader.client.gc_safe_point().await.map_err(read_failure)?;
    let mut shared = found.report(ts, now, safe_point);
    if !complete {
        shared.mark_incomplete();
    }
    present(&mut shared, |key| viewer.may_read(Space::Txn, key));
    let more = json!({ "complete": complete, "keys_hidden": keys_hidden });
    Meta::new(&cluster).with(Extended { shared, more })
}

/// The limits of one search.
struct Budget {
    deadline: Duration,
    visited: BTreeSet<RangeId>,
}

impl Budget {
    fn new(now: Duration) -> Self {
        Self { deadline: now + SEARCH_TIME_MAX, visited: BTreeSet::new() }
    }

    /// Records a read of `range`. Returns false if the search must stop.
    fn spend(&mut self, range: RangeId, now: Duration) -> bool {
        self.visited.insert(range);
        now <= self.deadline && self.visited.len() <= SEARCH_RANGES_MAX
    }
}

/// Returns false if it stopped at a limit.
async fn scan(
    reader: &DataReader,
    ts: Timestamp,
    spans: Vec<KeyRange>,
    found: &mut TxnScan,
) -> Result<bool, ClientError> {
    let mut budget = Budget::new(reader.client.now());
    for span in spans {
        let mut walk = reader.client.txn_records(ts, &span);
        while let Some(part) = walk.next().await? {
            reader.charge(0);
            let may_continue = budget.spend(part.range, reader.client.now());
            found.add(part);
            if !may_continue {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Escapes the keys. A lock also names other keys of its transaction: those that the viewer may not read are removed.
fn present(report: &mut TxnReport<Id>, may_read: impl Fn(&[u8]) -> bool) {
    let bytes = |digits: &str| hex::decode(digits).unwrap_or_default();
    for lock in &mut report.locks {
        lock.key = Some(shown(&bytes(&lock.key_hex)));
        lock.secondaries_hex.retain(|key| may_read(&bytes(key)));
        if !may_read(&bytes(&lock.primary_hex)) {
            lock.primary_hex.clear();
        }
    }
    for record in &mut report.records {
        record.key = Some(shown(&bytes(&record.key_hex)));
    }
}

#[cfg(test)]
mod tests {
    use cribwork_client::TxnRecords;
    use cribwork_proto::cribwork::inspect::ContendedRange;
    use cribwork_proto::kvrpcpb::LockInfo;

    use super::*;

    #[test]
    fn a_lock_names_only_readable_keys() {
        let lock = LockInfo {
            key: "a\n".into(),
            primary_lock: "x".into(),
            secondaries: vec!["a".into(), "y".into()],
            ..LockInfo::default()
        };
        let mut found = TxnScan::new(1);
        found.add(TxnRecords { range: RangeId(1), locks: vec![lock], records: Vec::new() });
        let mut report = found.report(Timestamp(1), Timestamp(2), Timestamp::ZERO);
        present(&mut report, |key| key.starts_with(b"a"));
        let lock = &report.locks[0];
        assert_eq!((lock.key.as_deref(), lock.primary_hex.as_str()), (Some(r"a\n"), ""));
        assert_eq!(lock.secondaries_hex, ["61"]);
    }

    #[test]
    fn a_search_is_limited_in_ranges_and_in_time() {
        let (now, max) = (Duration::ZERO, SEARCH_RANGES_MAX as u64);
        let mut budget = Budget::new(now);
        assert!((1..=max).chain([max]).all(|id| budget.spend(RangeId(id), now)));
        assert!(!budget.spend(RangeId(max + 1), now));
        assert!(!Budget::new(now).spend(RangeId(1), 2 * SEARCH_TIME_MAX));
    }

    #[test]
    fn an_incomplete_search_does_not_call_a_transaction_expired() {
        let state = |lock_ttl| {
            let lock = LockInfo { key: "b".into(), lock_ttl, ..LockInfo::default() };
            let mut found = TxnScan::new(1);
            found.add(TxnRecords { range: RangeId(1), locks: vec![lock], records: Vec::new() });
            let mut report =
                found.report::<Id>(Timestamp(1), Timestamp::new(10, 0), Timestamp::ZERO);
            report.mark_incomplete();
            json!(report)["state"].clone()
        };
        assert_eq!(state(5), "unknown");
        assert_eq!(state(50), "running");
    }

    #[test]
    fn contention_is_summed_over_the_nodes() {
        let node = |range, lock_waits| TransactionsResponse {
            contended: vec![ContendedRange { range, lock_waits, ..Default::default() }],
            ..Default::default()
        };
        let rows = contended(&[&node(1, 4), &node(2, 3), &node(2, 2)]);
        assert_eq!(rows[0]["range"], "2");
        assert_eq!(rows[0]["lock_waits"], 5);
        assert_eq!(rows[1]["lock_waits"], 4);
    }
}
