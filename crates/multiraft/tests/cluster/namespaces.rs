//! Rows of etcd namespaces, which share the `meta` column family with the placement group's tables.

use std::time::Duration;

use bytes::Bytes;
use cribwork_engine::Engine;
use cribwork_multiraft::{MultiRaftOptions, checksums};
use cribwork_types::namespace::Name;
use cribwork_types::{Cf, KeyRange, RangeId, StoreId, WriteBatch};

use crate::harness::{Cluster, RANGE, bound, descriptor, stores};

/// A key of the placement group.
const TABLE_KEY: &[u8] = b"window";

/// A key in the default namespace.
fn row(suffix: &str) -> Bytes {
    let name: Name = Name::DEFAULT.parse().unwrap();
    [name.prefix(), &bound(suffix)].concat().into()
}

fn short_logs(options: &mut MultiRaftOptions) {
    options.log_entries_max = 40;
    options.log_entries_kept = 5;
}

fn staged(options: &mut MultiRaftOptions) {
    short_logs(options);
    options.snapshot_memory_bytes_max = 0;
    options.snapshot_unasked_bytes = 0;
}

/// Sets a row of `meta` through `range`, or deletes it.
async fn write(cluster: &Cluster, range: RangeId, key: &[u8], value: Option<&'static str>) {
    let (mut batch, key) = (WriteBatch::new(), Bytes::copy_from_slice(key));
    match value {
        Some(value) => batch.put(Cf::Meta, key, value),
        None => batch.delete(Cf::Meta, key),
    }
    let leader = cluster.leader(range).await;
    leader.propose(&leader.token().await.unwrap(), batch).await.unwrap();
}

fn holds(cluster: &Cluster, store: StoreId, key: &[u8]) -> bool {
    cluster.nodes[&store].engine.get(Cf::Meta, key).unwrap().is_some()
}

/// A range over all keys with the row `old`, and a placement group with one row.
async fn start(tune: fn(&mut MultiRaftOptions)) -> Cluster {
    let cluster = Cluster::start_tuned(tune).await;
    let mut group = descriptor();
    (group.id, group.span) = (RangeId::PLACEMENT, KeyRange::new(bound(""), bound("")));
    group.replicas.iter_mut().for_each(|replica| replica.id.0 += 100);
    for node in cluster.nodes.values() {
        node.multi.create_range(group.clone(), group.replicas[0]).await.unwrap();
    }
    write(&cluster, RangeId::PLACEMENT, TABLE_KEY, Some("v")).await;
    write(&cluster, RANGE, &row("old"), Some("v")).await;
    cluster.settle(RangeId::PLACEMENT).await;
    cluster.settle(RANGE).await;
    cluster
}

/// Has a follower of `range` get a snapshot in which `new` has replaced `old`. Returns its store.
async fn replace(cluster: &mut Cluster, range: RangeId, old: &[u8], new: &[u8]) -> StoreId {
    let leader = cluster.leader(range).await;
    let home = leader.descriptor().replica(leader.replica_id()).unwrap().store;
    let behind = stores().into_iter().find(|store| *store != home).unwrap();
    let engine = cluster.kill_keeping(behind, usize::MAX);
    write(cluster, range, old, None).await;
    write(cluster, range, new, Some("v")).await;
    for _ in 0..120 {
        write(cluster, range, old, None).await;
    }
    cluster.wait_for_cut_log(home, range).await;
    cluster.boot(behind, engine);
    cluster.settle(range).await;
    assert!(!holds(cluster, behind, old) && holds(cluster, behind, new));
    behind
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_of_a_range_replaces_its_namespace_rows_and_keeps_the_tables() {
    for tune in [short_logs, staged] {
        let mut cluster = start(tune).await;
        let store = replace(&mut cluster, RANGE, &row("old"), &row("new")).await;
        assert!(holds(&cluster, store, TABLE_KEY));
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_of_the_placement_group_keeps_namespace_rows() {
    let mut cluster = start(short_logs).await;
    // No range has written this row, so no other store has it.
    let leader = cluster.leader(RangeId::PLACEMENT).await;
    let home = leader.descriptor().replica(leader.replica_id()).unwrap().store;
    let mut local = WriteBatch::new();
    local.put(Cf::Meta, row("local"), "v");
    cluster.nodes[&home].engine.write(&local).unwrap();
    let store = replace(&mut cluster, RangeId::PLACEMENT, TABLE_KEY, b"ids").await;
    assert!(holds(&cluster, store, &row("old")) && !holds(&cluster, store, &row("local")));
}

#[tokio::test(start_paused = true)]
async fn checksums_cover_namespace_rows_and_list_no_empty_meta_family() {
    let cluster = start(|_| {}).await;
    let node = &cluster.nodes[&stores()[0]];
    let stored = checksums(&*node.engine.snapshot()).unwrap();
    let rows: Vec<_> = stored.iter().map(|sum| (sum.range(), sum.rows())).collect();
    assert_eq!(rows, [(RangeId::PLACEMENT, 1), (RANGE, 1)]);
    let families = async || {
        let index = cluster.leader(RANGE).await.start_consistency_check().await.unwrap();
        let found = node.multi.checksum_at(RANGE, index, Duration::from_secs(10)).await.unwrap();
        found.sums.into_iter().map(|(cf, _)| cf).collect::<Vec<_>>()
    };
    assert_eq!(families().await.last(), Some(&Cf::Meta));
    write(&cluster, RANGE, &row("old"), None).await;
    assert_eq!(families().await, Cf::DATA, "as builds without namespaces list them");
}
