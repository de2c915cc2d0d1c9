//! Slow and long links.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cribwork_engine::MemoryEngine;
use cribwork_multiraft::ReplicaChange;
use cribwork_testkit::wait_until_within;
use cribwork_types::{RangeId, ReplicaId, StoreId};

use crate::conf_change::change_range;
use crate::harness::{Cluster, RANGE, eventually, pass};
use crate::waking::ranges;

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

/// The round trip is not reported: on a busy node, Raft's messages wait in queues that the transport's acks bypass.
#[tokio::test(start_paused = true)]
async fn busy_stores_serve_reads_and_elect_a_leader_although_responses_are_late() {
    let mut cluster = Cluster::start().await;
    cluster.put(RANGE, "a", "1").await;
    let leader = cluster.leader(RANGE).await;
    cluster.wire.set_round_trip(ROUND_TRIP);
    pass(Duration::from_secs(1)).await;
    assert!(leader.read().await.is_ok(), "late responses confirmed no leader");
    drop(leader);
    cluster.kill(StoreId(1));
    let leads = |store| cluster.replica(StoreId(store), RANGE).unwrap().leads();
    assert!(eventually(|| leads(2) || leads(3)).await, "late responses elected no leader");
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
async fn the_ranges_of_a_returned_store_catch_up_in_turn() {
    const RANGES: u64 = 24;
    let mut cluster = Cluster::start_with(|_| {}, ranges(RANGES)).await;
    let names = Vec::from_iter((0..RANGES).map(|it| (RangeId(it + 1), format!("k{it:03}x"))));
    for (range, name) in &names {
        cluster.put(*range, name, "v").await;
        cluster.settle(*range).await;
    }
    let engine = cluster.kill(StoreId(3));
    let mut targets = Vec::new();
    for (range, name) in &names {
        for _ in 0..12 {
            cluster.put(*range, name, &"v".repeat(128 << 10)).await;
        }
        targets.push((*range, cluster.leader(*range).await.applied_index()));
    }
    // The pauses between the attempts reach their limit.
    pass(Duration::from_secs(30)).await;
    let sent = Arc::new(AtomicUsize::new(cluster.wire.delivered_bytes()));
    let counted = sent.clone();
    cluster.wire.drop_if(move |_, _, message| {
        counted.fetch_add(message.payload.len(), Ordering::Relaxed);
        false
    });
    cluster.wire.set_bandwidth(8 << 20);
    cluster.boot(StoreId(3), engine);
    wait_until_within(Duration::from_secs(10), "the store to catch up", || {
        let queued = sent.load(Ordering::Relaxed).saturating_sub(cluster.wire.delivered_bytes());
        assert!(queued < 8 << 20, "all ranges caught up at once: {queued} bytes");
        let applied = |range| cluster.replica(StoreId(3), range).unwrap().applied_index();
        targets.iter().all(|(range, target)| applied(*range) >= *target)
    })
    .await;
}

const FOURTH: StoreId = StoreId(4);
const LEARNER: ReplicaId = ReplicaId(300);
/// 10 Mbit/s.
const SLOW: u32 = 1_250_000;

/// Writes `bytes` under different keys, and waits until all members that are up have them.
async fn fill(cluster: &Cluster, bytes: usize) {
    for number in 0..bytes >> 17 {
        cluster.put(RANGE, &number.to_string(), &"v".repeat(1 << 17)).await;
    }
    cluster.settle(RANGE).await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_on_a_slow_link_is_sent_once_and_keeps_the_queue_short() {
    const BYTES: usize = 16 << 20;
    let mut cluster = Cluster::start().await;
    fill(&cluster, BYTES).await;
    cluster.boot(FOURTH, MemoryEngine::new());
    cluster.wire.set_bandwidth(SLOW);
    let before = cluster.wire.delivered_bytes();
    change_range(&cluster, RANGE, ReplicaChange::AddLearner { id: LEARNER, store: FOURTH }).await;
    let snapshots = |what: &str| cluster.counted(&format!("cribwork_raft_{what}_total"));
    for second in 0..25 {
        // The receiver's heartbeats, which are of kind 14, pause for a while.
        cluster.wire.drop_if(move |(from, _), _, message| {
            from == FOURTH && message.kind == 14 && (5..7).contains(&second)
        });
        pass(Duration::from_secs(1)).await;
        let arrived = snapshots("snapshot_bytes_received");
        let queued = snapshots("snapshot_bytes_sent").saturating_sub(arrived);
        assert!(queued < 1 << 20, "a snapshot filled the queue of a slow link: {queued} bytes");
    }
    assert_eq!(snapshots("snapshots_installed"), 1);
    let sent = cluster.wire.delivered_bytes() - before;
    assert!(sent < BYTES * 11 / 10, "{sent} bytes");
}

#[tokio::test(start_paused = true)]
async fn a_learner_that_catches_up_from_the_log_makes_progress() {
    let mut cluster = Cluster::start().await;
    cluster.put(RANGE, "a", "1").await;
    cluster.boot(FOURTH, MemoryEngine::new());
    change_range(&cluster, RANGE, ReplicaChange::AddLearner { id: LEARNER, store: FOURTH }).await;
    let has_data = || cluster.replica(FOURTH, RANGE).is_some_and(|it| it.applied_index() > 0);
    assert!(eventually(has_data).await);
    cluster.settle(RANGE).await;
    let engine = cluster.kill_keeping(FOURTH, usize::MAX);
    fill(&cluster, 12 << 20).await;
    let leader = cluster.leader(RANGE).await;
    let promote = || ReplicaChange::Members { promote: vec![LEARNER], remove: vec![] };
    assert!(!leader.change_replicas(promote()).await.unwrap_err().is_catching_up(), "it is down");
    cluster.wire.set_bandwidth(SLOW);
    cluster.boot(FOURTH, engine);
    assert!(leader.change_replicas(promote()).await.unwrap_err().is_catching_up());
    change_range(&cluster, RANGE, promote()).await;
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
