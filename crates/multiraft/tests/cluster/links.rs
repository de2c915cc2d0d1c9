//! Slow and long links.

use std::time::Duration;

use cribwork_testkit::wait_until_within;
use cribwork_types::StoreId;

use crate::harness::{Cluster, RANGE, eventually, pass};

const ROUND_TRIP: Duration = Duration::from_millis(300);

/// A cluster whose stores are [`ROUND_TRIP`] apart, and keep measuring that.
async fn distant() -> Cluster {
    let cluster = Cluster::start().await;
    cluster.put(RANGE, "a", "1").await;
    cluster.wire.set_round_trip(ROUND_TRIP);
    let wire = cluster.wire.clone();
    tokio::spawn(async move {
        loop {
            wire.report_round_trip(ROUND_TRIP);
            pass(ROUND_TRIP).await;
        }
    });
    pass(Duration::from_secs(3)).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn distant_stores_elect_a_leader_that_keeps_its_lease() {
    let mut cluster = distant().await;
    cluster.kill(StoreId(1));
    let leads = |store| cluster.replica(StoreId(store), RANGE).unwrap().leads();
    assert!(eventually(|| leads(2) || leads(3)).await, "distant stores elected no leader");
    cluster.put(RANGE, "a", "2").await;
    let leader = cluster.leader(RANGE).await;
    for _ in 0..200 {
        pass(Duration::from_millis(10)).await;
        assert!(leader.lease_term().is_some(), "a read would need a round trip");
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_followers_outwait_an_extended_lease() {
    let mut cluster = distant().await;
    cluster.put(RANGE, "a", "2").await;
    let old = cluster.leader(RANGE).await;
    cluster.wire.isolate(StoreId(1));
    for store in [StoreId(2), StoreId(3)] {
        let engine = cluster.kill(store);
        cluster.boot(store, engine);
    }
    // At this distance, each had promised to support store 1 for 690 ms.
    let campaigns = || cluster.counted("cribwork_raft_campaigns_total");
    let before = campaigns();
    pass(Duration::from_millis(690)).await;
    assert_eq!(campaigns(), before, "a restarted store broke its promise");
    let leads = |store| cluster.replica(StoreId(store), RANGE).unwrap().leads();
    assert!(eventually(|| leads(2) || leads(3)).await && campaigns() > before);
    assert_eq!(old.lease_term(), None, "two leaders served at once");
}

#[tokio::test(start_paused = true)]
async fn a_follower_behind_a_slow_link_is_sent_each_entry_once() {
    const MISSED: usize = 12 << 20;
    for changes_leader in [false, true] {
        let mut cluster = Cluster::start().await;
        cluster.put(RANGE, "a", "1").await;
        cluster.settle(RANGE).await;
        let engine = cluster.kill(StoreId(3));
        for _ in 0..96 {
            cluster.put(RANGE, "a", &"v".repeat(MISSED / 96)).await;
        }
        if changes_leader {
            cluster.leader(RANGE).await.transfer_leader(StoreId(2)).await.unwrap();
        }
        let target = cluster.leader(RANGE).await.applied_index();
        cluster.wire.set_bandwidth(1 << 20);
        let before = cluster.wire.delivered_bytes();
        cluster.boot(StoreId(3), engine);
        let follower = cluster.replica(StoreId(3), RANGE).unwrap();
        wait_until_within(Duration::from_secs(60), "the follower to catch up", || {
            let sent = cluster.wire.delivered_bytes() - before;
            assert!(sent < MISSED * 11 / 10, "entries were sent twice: {sent} bytes");
            follower.applied_index() >= target
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn no_leadership_moves_to_a_stopping_store_until_it_has_restarted() {
    let mut cluster = Cluster::start().await;
    cluster.put(RANGE, "a", "1").await;
    let (leader, multi) = (cluster.leader(RANGE).await, cluster.nodes[&StoreId(1)].multi.clone());
    assert!(eventually(|| multi.store_is_live(StoreId(2))).await);
    multi.note_stopping(StoreId(2));
    let refusal = leader.transfer_leader(StoreId(2)).await.unwrap_err();
    assert!(refusal.to_string().contains("it is stopping"), "{refusal}");
    let (before, engine) = (multi.peers()[0], cluster.kill(StoreId(2)));
    cluster.boot(StoreId(2), engine);
    assert!(eventually(|| multi.peers()[0] != before).await);
    leader.transfer_leader(StoreId(2)).await.unwrap();
}
