//! Follower reads.

use std::sync::Arc;
use std::time::Duration;

use cribwork_multiraft::{RaftError, Replica, ReplicaState};
use cribwork_testkit::wait_until;
use cribwork_types::{Cf, StoreId};

use crate::harness::{Cluster, RANGE, bound, stores};
use crate::splits::new_range;

const LIMIT: Duration = Duration::from_secs(5);

/// A replica that follows, and its store.
async fn follower(cluster: &Cluster) -> (StoreId, Arc<Replica>) {
    let leader = cluster.leader(RANGE).await.replica_id();
    let found = stores().into_iter().find_map(|store| {
        let replica = cluster.replica(store, RANGE)?;
        (replica.replica_id() != leader).then_some((store, replica))
    });
    found.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_follower_waits_for_the_read_index_of_its_leader() {
    let cluster = Cluster::start().await;
    let (_, follower) = follower(&cluster).await;
    for round in 0..100 {
        let value = round.to_string();
        cluster.put(RANGE, "k", &value).await;
        let index = cluster.leader(RANGE).await.applied_index();
        let handle = follower.follower_read(index, LIMIT).await.unwrap();
        assert_eq!(handle.snapshot.get(Cf::Raw, b"k").unwrap().unwrap(), value);
    }
}

#[tokio::test(start_paused = true)]
async fn an_isolated_follower_reports_that_it_is_behind() {
    let cluster = Cluster::start().await;
    cluster.put(RANGE, "k", "old").await;
    cluster.settle(RANGE).await;
    let (store, follower) = follower(&cluster).await;
    cluster.wire.isolate(store);
    cluster.put(RANGE, "k", "new").await;
    let index = cluster.leader(RANGE).await.applied_index();
    let error = follower.follower_read(index, Duration::from_millis(200)).await.err();
    let is_refused = matches!(error, Some(RaftError::Behind { .. }));
    assert!(is_refused, "a follower served a read before it applied the read index: {error:?}");
    cluster.wire.heal(store);
    let handle = follower.follower_read(index, LIMIT).await.unwrap();
    assert_eq!(handle.snapshot.get(Cf::Raw, b"k").unwrap().unwrap(), "new");
}

#[tokio::test(start_paused = true)]
async fn a_quiesced_follower_that_has_applied_enough_stays_quiesced() {
    let cluster = Cluster::start().await;
    cluster.put(RANGE, "k", "v").await;
    cluster.settle(RANGE).await;
    let (store, follower) = follower(&cluster).await;
    cluster.nodes[&store].multi.set_quiesce_after(Duration::from_millis(1));
    wait_until("it to quiesce", || follower.state() == ReplicaState::Cold).await;
    let handle = follower.follower_read(follower.applied_index(), LIMIT).await.unwrap();
    assert_eq!(handle.snapshot.get(Cf::Raw, b"k").unwrap().unwrap(), "v");
    assert_eq!(follower.state(), ReplicaState::Cold);
    cluster.put(RANGE, "k", "w").await;
    let index = cluster.leader(RANGE).await.applied_index();
    let handle = follower.follower_read(index, LIMIT).await.unwrap();
    assert_eq!(handle.snapshot.get(Cf::Raw, b"k").unwrap().unwrap(), "w");
}

#[tokio::test(start_paused = true)]
async fn a_view_has_the_bounds_that_its_data_has() {
    let cluster = Cluster::start().await;
    cluster.put(RANGE, "k", "v").await;
    let (_, follower) = follower(&cluster).await;
    let before = follower.follower_read(1, LIMIT).await.unwrap();
    let leader = cluster.leader(RANGE).await;
    leader.split(&leader.token().await.unwrap(), bound("m"), new_range()).await.unwrap();
    let after = follower.follower_read(leader.applied_index(), LIMIT).await.unwrap();
    assert_eq!(before.descriptor.span.end, "");
    assert_eq!(after.descriptor.span.end, bound("m"));
    assert_eq!(after.token.epoch(), leader.descriptor().epoch);
}
