//! Full disks.

use std::collections::BTreeSet;

use cribwork_engine::{Engine, MemoryEngine};
use cribwork_multiraft::{DiskUsage, RaftError, ReplicaChange};
use cribwork_testkit::wait_until;
use cribwork_types::{Cf, ReplicaId, StoreId};

use crate::conf_change::change_range;
use crate::harness::{Cluster, RANGE, eventually, stores};

/// Marks the disks of `full` as full on all nodes, once all nodes see each other as live.
async fn fill(cluster: &Cluster, full: &[StoreId], room: DiskUsage) {
    for (store, node) in &cluster.nodes {
        node.multi.set_full_stores(full.iter().copied().collect());
        let own = if full.contains(store) { room } else { DiskUsage::Enough };
        node.multi.set_disk_usage(own);
        wait_until("the others", || stores().iter().all(|it| node.multi.store_is_live(*it))).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_with_a_full_disk_is_left_out_until_it_has_space() {
    let mut cluster = Cluster::start().await;
    cluster.put(RANGE, "k", "v").await;
    cluster.settle(RANGE).await;
    let leader = cluster.leader(RANGE).await;
    let home = leader.descriptor().replica(leader.replica_id()).unwrap().store;
    let [full, other] = stores().into_iter().filter(|it| *it != home).collect::<Vec<_>>()[..]
    else {
        panic!("three stores")
    };
    fill(&cluster, &[full], DiskUsage::Spent).await;
    let before = cluster.replica(full, RANGE).unwrap().applied_index();
    cluster.nodes[&home].multi.check_disk_space(RANGE, false).unwrap();
    for number in 0..20 {
        cluster.put(RANGE, &format!("k{number}"), "v").await;
    }
    let next = [&RANGE.get().to_be_bytes()[..], &[1], &(before + 1).to_be_bytes()].concat();
    assert_eq!(cluster.nodes[&full].engine.get(Cf::Raft, &next).unwrap(), None, "an entry");

    // With another node dead, the full store is needed and accepts entries, but new data is refused.
    let engine = cluster.kill(other);
    wait_until("the death", || !cluster.nodes[&full].multi.store_is_live(other)).await;
    cluster.put(RANGE, "k", "w").await;
    let refused = cluster.nodes[&home].multi.check_disk_space(RANGE, false).unwrap_err();
    assert!(
        matches!(&refused, RaftError::DiskFull { stores, .. } if *stores == [full]),
        "{refused}"
    );
    cluster.boot(other, engine);
    fill(&cluster, &[], DiskUsage::Enough).await;
    cluster.settle(RANGE).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_store_that_missed_a_conf_change_joins_the_quorum_that_needs_it() {
    let mut cluster = Cluster::start().await;
    let (fourth, id) = (StoreId(4), ReplicaId(300));
    cluster.boot(fourth, MemoryEngine::new());
    cluster.put(RANGE, "k", "v").await;
    cluster.settle(RANGE).await;
    let leader = cluster.leader(RANGE).await;
    let home = leader.descriptor().replica(leader.replica_id()).unwrap().store;
    let full = stores().into_iter().find(|it| *it != home).unwrap();
    change_range(&cluster, RANGE, ReplicaChange::AddLearner { id, store: fourth }).await;
    wait_until("the learner", || cluster.replica(fourth, RANGE).is_some()).await;
    fill(&cluster, &[full], DiskUsage::Spent).await;
    let promote = ReplicaChange::Members { promote: vec![id], remove: vec![] };
    change_range(&cluster, RANGE, promote).await;
    let replica = cluster.replica(full, RANGE).unwrap();
    assert_eq!(replica.descriptor().voters().count(), 3);

    // Two of the three voters that the full store knows have space, but only two of the four that there are.
    cluster.kill(fourth);
    let caught_up = eventually(|| replica.descriptor().voters().count() == 4).await;
    assert!(caught_up, "a full store left its range without a quorum");
    cluster.put(RANGE, "k", "w").await;
}

#[tokio::test(start_paused = true)]
async fn with_most_disks_full_there_is_the_reserve() {
    let cluster = Cluster::start().await;
    cluster.put(RANGE, "k", "v").await;
    let leader = cluster.leader(RANGE).await;
    let home = leader.descriptor().replica(leader.replica_id()).unwrap().store;
    let multi = &cluster.nodes[&home].multi;
    for full in [&stores()[..2], &stores()[1..], &stores()[..]] {
        fill(&cluster, full, DiskUsage::Reserve).await;
        match multi.check_disk_space(RANGE, false).unwrap_err() {
            RaftError::DiskFull { stores, .. } => {
                assert_eq!(BTreeSet::from_iter(&stores), BTreeSet::from_iter(full));
            }
            error => panic!("{error}"),
        }
        multi.check_disk_space(RANGE, true).unwrap();
        // A proposal that skips the disk check is replicated everywhere.
        cluster.put(RANGE, "k", "w").await;
        cluster.settle(RANGE).await;
    }
    fill(&cluster, &stores(), DiskUsage::Spent).await;
    assert!(multi.check_disk_space(RANGE, true).is_err(), "the reserve is gone");
    cluster.put(RANGE, "k", "x").await;
    cluster.settle(RANGE).await;
    assert_eq!(cluster.get(RANGE, "k").await.as_deref(), Some(&b"x"[..]));
    fill(&cluster, &[], DiskUsage::Enough).await;
    multi.check_disk_space(RANGE, false).unwrap();
}
