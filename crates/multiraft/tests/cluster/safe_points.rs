//! Replicated GC safe points, and conditional deletes.

use cribwork_multiraft::ConditionalDelete;
use cribwork_testkit::wait_until;
use cribwork_types::{Cf, RangeId, Timestamp};

use crate::harness::{Cluster, RANGE, bound, put, stores};
use crate::splits::{RIGHT, new_range};

/// Raises the safe point of a range.
pub async fn raise(cluster: &Cluster, range: RangeId, to: u64) {
    let leader = cluster.leader(range).await;
    let token = leader.token().await.unwrap();
    leader.raise_safe_point(&token, Timestamp(to)).await.unwrap();
}

/// Waits until every store has this safe point of the range.
pub async fn check(cluster: &Cluster, range: RangeId, expected: u64) {
    cluster.settle(range).await;
    for store in stores() {
        let replica = cluster.replica(store, range).unwrap();
        assert_eq!(replica.safe_point(), Timestamp(expected), "{range} on {store}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_safe_point_rises_splits_and_survives_a_power_cut() {
    let mut cluster = Cluster::start().await;
    raise(&cluster, RANGE, 50).await;
    raise(&cluster, RANGE, 40).await;
    check(&cluster, RANGE, 50).await;
    let leader = cluster.leader(RANGE).await;
    let token = leader.token().await.unwrap();
    leader.split(&token, bound("m"), new_range()).await.unwrap();
    raise(&cluster, RANGE, 60).await;
    check(&cluster, RIGHT, 50).await;
    let engines = stores().map(|store| (store, cluster.kill(store)));
    for (store, engine) in engines {
        cluster.boot(store, engine);
    }
    check(&cluster, RANGE, 60).await;
    check(&cluster, RIGHT, 50).await;
    assert_eq!(cluster.leader(RIGHT).await.read().await.unwrap().safe_point, Timestamp(50));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_brings_the_safe_point() {
    let mut cluster = Cluster::start_tuned(|options| {
        options.log_entries_max = 40;
        options.log_entries_kept = 5;
    })
    .await;
    cluster.put(RANGE, "k", "v").await;
    let leader = cluster.leader(RANGE).await;
    let home = leader.descriptor().replica(leader.replica_id()).unwrap().store;
    let behind = stores().into_iter().find(|store| *store != home).unwrap();
    let engine = cluster.kill(behind);
    raise(&cluster, RANGE, 70).await;
    for number in 0..120 {
        cluster.put(RANGE, &format!("k{number}"), "v").await;
    }
    cluster.wait_for_cut_log(home, RANGE).await;
    cluster.boot(behind, engine);
    check(&cluster, RANGE, 70).await;
}

#[tokio::test(start_paused = true)]
async fn a_value_written_later_is_not_deleted() {
    let cluster = Cluster::start().await;
    for name in ["a", "b"] {
        cluster.put(RANGE, name, "old").await;
    }
    let leader = cluster.leader(RANGE).await;
    let token = leader.token().await.unwrap();
    let row = |key: &str| ConditionalDelete {
        cf: Cf::Raw,
        key: key.to_owned().into(),
        head: "ol".into(),
    };
    let rows = ["a", "b", "c"].map(row).to_vec();
    // This is proposed first, and often applied in the same batch.
    let (written, deleted) =
        tokio::join!(put(&leader, "b", "new"), leader.delete_if_unchanged(&token, rows));
    written.unwrap();
    deleted.unwrap();
    assert_eq!(cluster.get(RANGE, "a").await, None);
    assert_eq!(cluster.get(RANGE, "b").await.unwrap(), "new");
    cluster.settle(RANGE).await;
    wait_until("all stores to hold the same", || {
        let held = |store| {
            let engine = &cluster.nodes[&store].engine;
            ["a", "b"].map(|key| {
                cribwork_engine::Engine::get(engine.as_ref(), Cf::Raw, key.as_bytes()).unwrap()
            })
        };
        stores().into_iter().all(|store| held(store) == [None, Some("new".into())])
    })
    .await;
}
