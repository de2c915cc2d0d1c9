//! The logs that are kept for a member that is down.

use std::sync::Arc;
use std::time::Duration;

use cribwork_engine::MemoryEngine;
use cribwork_multiraft::MultiRaft;
use cribwork_types::StoreId;

use crate::harness::{Cluster, RANGE, eventually, pass, stores};
use crate::splits::{RIGHT, split};

const MIB: u64 = 1 << 20;
const SNAPSHOTS: &str = "cribwork_raft_snapshots_installed_total";

/// A cluster whose range has this much data by its estimate, with the store and the disk of a member that is down.
async fn one_down(data_bytes: u64) -> (Cluster, StoreId, Arc<MemoryEngine>) {
    let mut cluster = Cluster::start().await;
    cluster.put(RANGE, "key", "value").await;
    cluster.settle(RANGE).await;
    for store in stores() {
        cluster.replica(store, RANGE).unwrap().set_data_bytes(data_bytes);
    }
    let leader = cluster.leader(RANGE).await;
    let home = leader.descriptor().replica(leader.replica_id()).unwrap().store;
    let down = stores().into_iter().find(|store| *store != home).unwrap();
    let engine = cluster.kill_keeping(down, usize::MAX);
    (cluster, down, engine)
}

async fn write(cluster: &Cluster, mib: u64) {
    let value = "v".repeat(MIB as usize / 4);
    for _ in 0..4 * mib {
        cluster.put(RANGE, "key", &value).await;
    }
    // The ticker looks at a log at least this often.
    pass(Duration::from_secs(6)).await;
}

fn survivors(cluster: &Cluster) -> impl Iterator<Item = &MultiRaft> {
    cluster.nodes.values().map(|node| &node.multi)
}

#[tokio::test(start_paused = true)]
async fn a_log_exceeds_its_limits_while_it_is_smaller_than_its_range() {
    for (data_mib, snapshots) in [(100, 0), (66, 1)] {
        let (mut cluster, down, engine) = one_down(data_mib * MIB).await;
        write(&cluster, 70).await;
        cluster.boot(down, engine);
        cluster.put(RANGE, "key", "value").await;
        cluster.settle(RANGE).await;
        assert_eq!(cluster.counted(SNAPSHOTS), snapshots, "a range of {data_mib} MiB");
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_cuts_logs_over_its_budget_and_then_keeps_nothing_for_that_member() {
    let (mut cluster, down, engine) = one_down(100 * MIB).await;
    survivors(&cluster).for_each(|multi| multi.set_log_budget(8 * MIB));
    write(&cluster, 6).await;
    assert!(survivors(&cluster).all(|multi| multi.log_bytes() / MIB == 6));
    for _ in 0..2 {
        write(&cluster, 3).await;
        let is_cut = eventually(|| survivors(&cluster).all(|multi| multi.log_bytes() < MIB)).await;
        assert!(is_cut, "logs exceed the budget of their store");
    }
    cluster.boot(down, engine);
    cluster.put(RANGE, "key", "value").await;
    cluster.settle(RANGE).await;
    assert_eq!(cluster.counted(SNAPSHOTS), 1);
}

#[tokio::test(start_paused = true)]
async fn the_logs_of_an_earlier_process_count() {
    let (mut cluster, _, _) = one_down(100 * MIB).await;
    write(&cluster, 6).await;
    let store = *cluster.nodes.keys().next().unwrap();
    let engine = cluster.kill_keeping(store, usize::MAX);
    cluster.boot(store, engine);
    let multi = &cluster.nodes[&store].multi;
    multi.measure_logs();
    assert_eq!(multi.log_bytes() / MIB, 6);
}

/// A cluster to which a member has just returned after 36 s, and the store of the other follower.
async fn one_returned() -> (Cluster, StoreId) {
    let (mut cluster, down, engine) = one_down(100 * MIB).await;
    for _ in 0..6 {
        write(&cluster, 1).await;
    }
    let leader = cluster.leader(RANGE).await;
    let home = leader.descriptor().replica(leader.replica_id()).unwrap().store;
    let follower = stores().into_iter().find(|store| ![home, down].contains(store)).unwrap();
    drop(leader);
    cluster.boot(down, engine);
    cluster.put(RANGE, "key", "value").await;
    (cluster, follower)
}

#[tokio::test(start_paused = true)]
async fn a_follower_keeps_its_log_while_a_returned_member_may_be_catching_up() {
    let (cluster, follower) = one_returned().await;
    pass(Duration::from_secs(20)).await;
    let kept = || cluster.nodes[&follower].multi.log_bytes() / MIB;
    assert_eq!(kept(), 6, "as the next leader, the follower would have to send a snapshot");
    pass(Duration::from_secs(90)).await;
    assert!(eventually(|| kept() == 0).await, "the follower keeps its log for ever");
}

#[tokio::test(start_paused = true)]
async fn a_follower_also_keeps_the_log_of_a_range_that_is_split_off_meanwhile() {
    let (cluster, follower) = one_returned().await;
    split(&cluster, "m").await;
    for _ in 0..8 {
        cluster.put(RIGHT, "z", &"v".repeat(MIB as usize / 4)).await;
    }
    pass(Duration::from_secs(20)).await;
    let kept = || cluster.nodes[&follower].multi.log_bytes() / MIB;
    assert_eq!(kept(), 8, "the new range has forgotten the returned member");
    pass(Duration::from_secs(90)).await;
    assert!(eventually(|| kept() == 0).await, "the follower keeps its log for ever");
}
