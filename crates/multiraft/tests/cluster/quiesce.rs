//! Idle replicas quiesce without any visible effect.

use std::sync::Arc;
use std::time::Duration;

use cribwork_engine::MemoryEngine;
use cribwork_multiraft::{QUIESCE_AFTER, Replica, ReplicaChange, ReplicaState};
use cribwork_testkit::wait_until;
use cribwork_types::{ReplicaId, StoreId};

use crate::conf_change::change_range;
use crate::harness::{Cluster, RANGE, eventually, pass, put, stores};

pub fn replicas(cluster: &Cluster) -> Vec<Arc<Replica>> {
    cluster.nodes.keys().map(|store| cluster.replica(*store, RANGE).unwrap()).collect()
}

pub fn all_are(cluster: &Cluster, state: ReplicaState) -> bool {
    replicas(cluster).iter().all(|replica| replica.state() == state)
}

/// A range that was written to and then left idle until all its replicas quiesced.
pub async fn cold_range() -> Cluster {
    let cluster = Cluster::start().await;
    cluster.put(RANGE, "k", "v").await;
    for node in cluster.nodes.values() {
        node.multi.set_quiesce_after(Duration::from_millis(1));
    }
    // A replica reports being quiesced shortly before its applied state is synced.
    wait_until("all instances to close", || cluster.counted("cribwork_raft_live_replicas") == 0)
        .await;
    cluster
}

pub fn home(replica: &Replica) -> StoreId {
    replica.descriptor().replica(replica.replica_id()).unwrap().store
}

#[tokio::test(start_paused = true)]
async fn a_new_range_starts_quiesced_with_a_leader() {
    let cluster = Cluster::start().await;
    assert!(all_are(&cluster, ReplicaState::Cold));
    let first = cluster.leader(RANGE).await;
    assert_eq!((first.state(), first.leader().term), (ReplicaState::Cold, 1));
    cluster.put(RANGE, "k", "v").await;
    assert!(replicas(&cluster).iter().all(|replica| replica.leader().term == 1));
    assert_eq!(cluster.counted("cribwork_raft_campaigns_total"), 0);
}

#[tokio::test(start_paused = true)]
async fn an_idle_range_quiesces_and_resumes_its_term_on_demand() {
    let cluster = cold_range().await;
    let leader = cluster.leader(RANGE).await;
    let before = (leader.leader(), leader.applied_index());
    assert_eq!(leader.state(), ReplicaState::Cold, "asking for the leader wakes no replica");
    assert_eq!(cluster.get(RANGE, "k").await.unwrap(), "v");
    cluster.put(RANGE, "k", "w").await;
    assert_eq!(leader.state(), ReplicaState::Live);
    cluster.settle(RANGE).await;
    assert_eq!(leader.leader(), before.0, "the same leader in the same term");
    assert_eq!(leader.applied_index(), before.1 + 1, "and no entry but the write");
    assert_eq!(cluster.counted("cribwork_raft_campaigns_total"), 0);
    wait_until("all to quiesce again", || all_are(&cluster, ReplicaState::Cold)).await;
}

#[tokio::test(start_paused = true)]
async fn quiescing_frees_the_commit_times() {
    let cluster = cold_range().await;
    let leader = cluster.leader(RANGE).await;
    let index = put(&leader, "k", "w").await.unwrap().index;
    assert!(leader.committed_at(index).is_some());
    wait_until("the times to be freed", || leader.committed_at(index).is_none()).await;
    assert_eq!(leader.state(), ReplicaState::Cold);
}

#[tokio::test(start_paused = true)]
async fn a_replica_woken_by_a_read_quiesces_again_soon() {
    let cluster = Cluster::start().await;
    assert_eq!(cluster.get(RANGE, "k").await, None);
    assert_eq!(cluster.leader(RANGE).await.state(), ReplicaState::Live);
    // The instance closes long before `QUIESCE_AFTER`.
    wait_until("all replicas to quiesce", || all_are(&cluster, ReplicaState::Cold)).await;
}

#[tokio::test(start_paused = true)]
async fn reads_that_need_no_instance_keep_none() {
    let cluster = cold_range().await;
    cluster.put(RANGE, "k", "w").await;
    let leader = cluster.leader(RANGE).await;
    wait_until("a read at the quiesced leader", || {
        leader.try_read().is_some() && leader.state() == ReplicaState::Cold
    })
    .await;
}

/// Here every instance is one too many.
#[tokio::test(start_paused = true)]
async fn idle_instances_over_the_limit_close_regardless_of_settings() {
    let cluster = Cluster::start_tuned(|options| options.live_idle_max = 0).await;
    for (after, closed) in [(QUIESCE_AFTER, 3), (Duration::ZERO, 6)] {
        for node in cluster.nodes.values() {
            node.multi.set_quiesce_after(after);
        }
        cluster.put(RANGE, "k", "v").await;
        wait_until("all replicas to quiesce", || {
            cluster.counted("cribwork_raft_gone_cold_total") >= closed
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn quiesced_followers_notice_the_death_of_a_quiesced_leader() {
    let mut cluster = cold_range().await;
    let dead = home(cluster.leader(RANGE).await.as_ref());
    cluster.kill(dead);
    let is_led = || replicas(&cluster).iter().any(|it| it.leads());
    assert!(eventually(is_led).await, "quiesced followers did not replace their dead leader");
    cluster.put(RANGE, "k", "w").await;
    assert_eq!(cluster.get(RANGE, "k").await.unwrap(), "w");
}

#[tokio::test(start_paused = true)]
async fn a_learner_quiesces_follows_a_new_leader_and_can_be_promoted() {
    let (mut cluster, id, store) = (cold_range().await, ReplicaId(104), StoreId(4));
    cluster.boot(store, MemoryEngine::new());
    cluster.nodes[&store].multi.set_quiesce_after(Duration::from_millis(1));
    change_range(&cluster, RANGE, ReplicaChange::AddLearner { id, store }).await;
    let is_cold = |cluster: &Cluster| cluster.counted("cribwork_raft_live_replicas") == 0;
    assert!(eventually(|| is_cold(&cluster)).await, "a learner kept its range awake");

    let dead = home(cluster.leader(RANGE).await.as_ref());
    cluster.kill(dead);
    let learner = cluster.replica(store, RANGE).unwrap();
    let follows = || learner.leader().leader.is_some_and(|it| ![dead, store].contains(&it.store));
    wait_until("the learner to follow the new leader", follows).await;
    let remove = vec![learner.descriptor().replica_on(dead).unwrap().id];
    change_range(&cluster, RANGE, ReplicaChange::Members { promote: Vec::new(), remove }).await;
    wait_until("all to quiesce again", || is_cold(&cluster)).await;

    let promotion = ReplicaChange::Members { promote: vec![id], remove: Vec::new() };
    assert_eq!(change_range(&cluster, RANGE, promotion).await.voters().count(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_range_under_constant_writes_never_quiesces() {
    let cluster = cold_range().await;
    let leader = cluster.leader(RANGE).await;
    for number in 0..2_000 {
        put(&leader, &format!("k{number}"), "v").await.unwrap();
        assert_eq!(leader.state(), ReplicaState::Live);
    }
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_discovers_the_leaders() {
    let mut cluster = cold_range().await;
    let leader = home(cluster.leader(RANGE).await.as_ref());
    let other = stores().into_iter().find(|store| *store != leader).unwrap();
    let engine = cluster.kill(other);
    cluster.boot(other, engine);
    wait_until("the leader to be named", || {
        cluster.replica(other, RANGE).unwrap().has_live_leader()
    })
    .await;
    assert!(all_are(&cluster, ReplicaState::Cold), "that wakes no replica");
    cluster.put(RANGE, "k", "w").await;
    cluster.settle(RANGE).await;
    assert_eq!(cluster.counted("cribwork_raft_campaigns_total"), 0);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_leader_is_not_trusted_to_lead_on() {
    let mut cluster = cold_range().await;
    let leader = cluster.leader(RANGE).await;
    let (store, term) = (home(&leader), leader.leader().term);
    drop(leader);
    let engine = cluster.kill(store);
    cluster.boot(store, engine);
    wait_until("an election", || {
        replicas(&cluster).iter().any(|it| it.leader().is_self && it.leader().term > term)
    })
    .await;
    assert_eq!(cluster.get(RANGE, "k").await.unwrap(), "v");
}

#[tokio::test(start_paused = true)]
async fn candidates_that_lost_during_a_partition_campaign_again() {
    let mut cluster = cold_range().await;
    let [dead, away, _] = stores();
    cluster.kill(dead);
    cluster.wire.isolate(away);
    pass(Duration::from_secs(2)).await;
    assert!(cluster.counted("cribwork_raft_campaigns_total") >= 2);
    cluster.wire.heal(away);
    let is_led = || replicas(&cluster).iter().any(|it| it.leads());
    assert!(eventually(is_led).await, "no candidate tried again after a lost election");
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_write_in_flight_stays_active() {
    let cluster = cold_range().await;
    cluster.put(RANGE, "k", "w").await;
    let leader = cluster.leader(RANGE).await;
    cluster.wire.isolate(home(&leader));
    let write = tokio::time::timeout(Duration::from_secs(2), put(&leader, "k", "x")).await;
    assert_eq!(leader.state(), ReplicaState::Live, "a leader quiesced with a write in flight");
    assert!(write.is_err(), "{write:?}");
}
