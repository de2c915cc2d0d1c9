//! What a write costs in messages and round trips. The clock is paused, so the times are exact.

use std::time::Duration;

use cribwork_multiraft::RaftError;
use cribwork_testkit::wait_until;
use cribwork_types::{Cf, StoreId, WriteBatch};
use futures::future::join_all;
use tokio::time::Instant;

use crate::harness::{Cluster, RANGE, pass, put, stores};

const ROUND_TRIP: Duration = Duration::from_millis(30);

/// A cluster whose leader, on the first store, holds a fortified lease and has been idle for three seconds.
async fn idle_cluster(round_trip: Duration) -> Cluster {
    let cluster = Cluster::start().await;
    cluster.wire.set_round_trip(round_trip);
    for _ in 0..2 {
        cluster.put(RANGE, "first", "1").await;
        pass(Duration::from_secs(3)).await;
    }
    cluster
}

fn last_acknowledged(cluster: &Cluster, store: StoreId) -> u64 {
    cluster.replica(store, RANGE).unwrap().acknowledged_log().unwrap().1
}

#[tokio::test(start_paused = true)]
async fn a_write_after_an_idle_period_takes_one_round_trip() {
    let cluster = idle_cluster(ROUND_TRIP).await;
    let begun = Instant::now();
    cluster.put(RANGE, "k", "1").await;
    assert_eq!(begun.elapsed(), ROUND_TRIP);
}

#[tokio::test(start_paused = true)]
async fn writes_to_one_range_do_not_wait_for_each_other() {
    let cluster = idle_cluster(ROUND_TRIP).await;
    let leader = cluster.leader(RANGE).await;
    let write = async |due_ms| {
        pass(Duration::from_millis(due_ms)).await;
        let begun = Instant::now();
        let index = put(&leader, "k", "1").await.unwrap().index;
        (index, begun.elapsed())
    };
    let first = leader.applied_index() + 1;
    let expected: Vec<_> = (first..first + 10).map(|index| (index, ROUND_TRIP)).collect();
    assert_eq!(join_all((0..10).map(|number| write(2 * number))).await, expected);
}

/// A cluster whose followers are near, but take [`ROUND_TRIP`] to respond.
async fn busy_cluster() -> Cluster {
    let cluster = idle_cluster(ROUND_TRIP).await;
    cluster.wire.report_round_trip(Duration::ZERO);
    cluster.put(RANGE, "first", "1").await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn on_busy_machines_small_writes_wait_to_share_an_entry() {
    let cluster = busy_cluster().await;
    let leader = cluster.leader(RANGE).await;
    let token = leader.token().await.unwrap();
    for (value_bytes, entries) in [(1, 2), (300 << 10, 4)] {
        let write = async |due_ms| {
            pass(Duration::from_millis(due_ms)).await;
            let mut batch = WriteBatch::new();
            batch.put(Cf::Raw, "k", vec![7; value_bytes]);
            leader.propose(&token, batch).await.unwrap()
        };
        let before = leader.applied_index();
        join_all([1, 4, 7, 10].map(write)).await;
        assert_eq!(leader.applied_index() - before, entries, "values of {value_bytes} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_lease_has_expired_appends_nothing() {
    let cluster = idle_cluster(Duration::ZERO).await;
    let (leader, home) = (cluster.leader(RANGE).await, stores()[0]);
    cluster.wire.isolate(home);
    wait_until("the lease to expire", || leader.lease_term().is_none()).await;
    let before = last_acknowledged(&cluster, home);
    let refusal = put(&leader, "k", "1").await.unwrap_err();
    assert!(matches!(refusal, RaftError::NotLeader { .. }), "{refusal}");
    assert_eq!(last_acknowledged(&cluster, home), before);
}

#[tokio::test(start_paused = true)]
async fn the_deferred_follower_gets_sparse_writes_in_batches_and_in_time() {
    let cluster = idle_cluster(Duration::ZERO).await;
    let (leader, [_, needed, deferred]) = (cluster.leader(RANGE).await, stores());
    let before = leader.applied_index();
    for _ in 0..4 {
        put(&leader, "k", "1").await.unwrap();
        pass(Duration::from_millis(100)).await;
    }
    let held = || [needed, deferred].map(|store| last_acknowledged(&cluster, store) - before);
    assert_eq!(held(), [4, 0]);
    pass(Duration::from_millis(121)).await;
    assert_eq!(held(), [4, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_waits_for_followers_gets_the_backlog_applied_at_once() {
    let cluster = idle_cluster(Duration::ZERO).await;
    let leader = cluster.leader(RANGE).await;
    let index = put(&leader, "k", "1").await.unwrap().index;
    let applied = || stores().map(|store| cluster.replica(store, RANGE).unwrap().applied_index());
    pass(Duration::from_millis(10)).await;
    assert_eq!(applied(), [index, index - 1, index - 1]);
    leader.flush_followers();
    pass(Duration::from_millis(1)).await;
    assert_eq!(applied(), [index; 3]);
}
