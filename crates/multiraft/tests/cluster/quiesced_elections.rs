//! Idle ranges elect a leader without a Raft instance.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cribwork_engine::Engine;
use cribwork_multiraft::{Replica, ReplicaState};
use cribwork_testkit::wait_until;
use cribwork_types::{Cf, Mutation, StoreId};

use crate::dying::dying_disk;
use crate::harness::{Cluster, RANGE, descriptor_on, stores};
use crate::quiesce::{all_are, cold_range, home, replicas};

/// The leader of a term after `term`, once there is one.
async fn successor(cluster: &Cluster, term: u64) -> Arc<Replica> {
    let found = || replicas(cluster).into_iter().find(|it| it.leads() && it.leader().term > term);
    wait_until("an election", || found().is_some()).await;
    found().unwrap()
}

async fn all_follow(cluster: &Cluster, leader: &Replica) {
    let follows =
        |it: &Arc<Replica>| it.has_live_leader() && it.leader().leader == leader.leader().leader;
    wait_until("all to know the leader", || replicas(cluster).iter().all(follows)).await;
}

#[tokio::test(start_paused = true)]
async fn a_dead_leader_is_replaced_without_waking_replicas() {
    let mut cluster = cold_range().await;
    cluster.kill(StoreId(1));
    let leader = successor(&cluster, 1).await;
    all_follow(&cluster, &leader).await;
    assert!(all_are(&cluster, ReplicaState::Cold));
    assert_eq!(cluster.counted("cribwork_raft_elected_cold_total"), 1);
    let elected = leader.leader();
    assert_eq!(cluster.get(RANGE, "k").await.unwrap(), "v");
    cluster.put(RANGE, "k", "w").await;
    assert_eq!(leader.leader(), elected, "its instance leads on in the term");
}

#[tokio::test(start_paused = true)]
async fn quiesced_votes_survive_a_power_cut_of_all() {
    let mut cluster = cold_range().await;
    cluster.kill(StoreId(1));
    let term = successor(&cluster, 1).await.leader().term;
    for (store, engine) in [StoreId(2), StoreId(3)].map(|store| (store, cluster.kill(store))) {
        cluster.boot(store, engine);
    }
    assert!(replicas(&cluster).iter().all(|it| it.leader().term == term && !it.leads()));
    successor(&cluster, term).await;
    assert_eq!(cluster.get(RANGE, "k").await.unwrap(), "v");
}

/// The unsynced vote is in the engine, where a new instance would find and repeat it.
#[tokio::test(start_paused = true)]
async fn a_vote_whose_sync_has_failed_elects_no_leader() {
    let mut cluster = cold_range().await;
    let [_, voter, candidate] = stores().map(|store| cluster.kill(store));
    let is_vote = |it: &Mutation| matches!(it, Mutation::Put { cf: Cf::Raft, .. });
    let (disk, is_dead) = dying_disk(&voter, is_vote);
    cluster.boot_behind(StoreId(2), voter, disk.clone());
    // It campaigns first.
    cluster.boot(StoreId(3), candidate);
    wait_until("the vote to be written", || is_dead.load(Ordering::SeqCst)).await;
    let is_led = || replicas(&cluster).iter().any(|it| it.leads());
    let campaigns = || cluster.counted("cribwork_raft_campaigns_total");
    let before = campaigns();
    wait_until("more attempts", || is_led() || campaigns() > before + 3).await;
    assert!(!is_led());
}

/// Either of the two may campaign first.
#[tokio::test(start_paused = true)]
async fn a_replica_that_missed_a_write_is_not_elected_and_catches_up() {
    for (behind, ahead) in [(StoreId(2), StoreId(3)), (StoreId(3), StoreId(2))] {
        let mut cluster = cold_range().await;
        let old = cluster.kill(behind);
        cluster.put(RANGE, "k", "w").await;
        cluster.settle(RANGE).await;
        cluster.nodes[&ahead].engine.sync().unwrap();
        cluster.kill(StoreId(1));
        let new = cluster.kill(ahead);
        cluster.boot(behind, old);
        cluster.boot(ahead, new);
        assert_eq!(home(&*successor(&cluster, 1).await), ahead);
        cluster.settle(RANGE).await;
        assert_eq!(cluster.get(RANGE, "k").await.unwrap(), "w");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deposed_quiesced_leader_finds_out_when_it_returns() {
    let cluster = cold_range().await;
    cluster.wire.isolate(StoreId(1));
    let leader = successor(&cluster, 1).await;
    let deposed = cluster.replica(StoreId(1), RANGE).unwrap();
    assert!(deposed.leads() && deposed.try_read().is_none());
    cluster.wire.heal(StoreId(1));
    all_follow(&cluster, &leader).await;
}

/// A sole voter holds its lease at all times, so nothing else keeps it from reading.
#[tokio::test(start_paused = true)]
async fn a_quiesced_election_winner_reads_only_after_an_entry_of_its_term() {
    let store = StoreId(1);
    let mut cluster = Cluster::start_on(store, descriptor_on(&[store])).await;
    let engine = cluster.kill(store);
    cluster.boot(store, engine);
    let leader = successor(&cluster, 1).await;
    assert_eq!((leader.state(), leader.applied_index()), (ReplicaState::Cold, 0));
    assert!(leader.try_read().is_none(), "a new leader read before applying an entry of its term");
    leader.read().await.unwrap();
    assert_eq!(leader.applied_index(), 1);
    assert!(leader.try_read().is_some());
}
