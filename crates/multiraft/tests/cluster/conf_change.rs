//! Conf changes: learners, promotion, removal, and replicas that return after their removal.

use std::sync::Arc;
use std::time::Duration;

use cribwork_engine::{Engine, MemoryEngine};
use cribwork_multiraft::{RaftError, Replica, ReplicaChange};
use cribwork_testkit::wait_until;
use cribwork_types::{Cf, KeyRange, RangeDescriptor, RangeId, ReplicaId, ReplicaRole, StoreId};

use crate::harness::{
    Cluster, RANGE, bound, descriptor, descriptor_on, eventually, pass, put, stores,
};
use crate::splits::{RIGHT, new_range};

const FOURTH: StoreId = StoreId(4);
const NEWCOMER: ReplicaId = ReplicaId(300);

async fn four_nodes() -> Cluster {
    let mut cluster = Cluster::start().await;
    cluster.boot(FOURTH, MemoryEngine::new());
    cluster
}

async fn change(cluster: &Cluster, change: ReplicaChange) -> Arc<RangeDescriptor> {
    change_range(cluster, RANGE, change).await
}

/// Retries a conf change while the error is retryable, as the placement driver does.
pub async fn change_range(
    cluster: &Cluster,
    range: RangeId,
    change: ReplicaChange,
) -> Arc<RangeDescriptor> {
    for _ in 0..50 {
        match cluster.leader(range).await.change_replicas(change.clone()).await {
            Ok(descriptor) => return descriptor,
            Err(RaftError::NotLeader { .. } | RaftError::ChangeFailed { .. }) => {}
            Err(error) => panic!("{change:?}: {error}"),
        }
    }
    panic!("{change:?} never went through");
}

async fn add_learner(cluster: &Cluster, store: StoreId, id: ReplicaId) -> Arc<RangeDescriptor> {
    change(cluster, ReplicaChange::AddLearner { id, store }).await
}

fn home(leader: &Replica) -> StoreId {
    leader.descriptor().replica(leader.replica_id()).unwrap().store
}

/// A store that holds a replica which does not lead.
async fn follower(cluster: &Cluster) -> (StoreId, ReplicaId) {
    let leader = cluster.leader(RANGE).await;
    let other = |store: &StoreId| *store != home(&leader);
    let store = stores().into_iter().find(other).unwrap();
    (store, leader.descriptor().replica_on(store).unwrap().id)
}

fn holds(cluster: &Cluster, store: StoreId, name: &str) -> bool {
    cluster.nodes[&store].engine.get(Cf::Raw, name.as_bytes()).unwrap().is_some()
}

/// Nothing of the range is on the store, but its tombstone.
pub fn is_forgotten(engine: &dyn Engine) -> bool {
    let empty = |cf| {
        let snapshot = engine.snapshot();
        let mut cursor = snapshot.cursor(cf, &KeyRange::all());
        !cursor.seek_to_first().unwrap()
    };
    empty(Cf::Raw) && empty(Cf::Raft)
}

#[tokio::test(start_paused = true)]
async fn a_replica_moves_to_another_store() {
    let cluster = four_nodes().await;
    cluster.put(RANGE, "a", "1").await;
    let with_learner = add_learner(&cluster, FOURTH, NEWCOMER).await;
    assert_eq!(with_learner.replica_on(FOURTH).unwrap().role, ReplicaRole::Learner);
    assert_eq!(with_learner.epoch.conf_ver, 2);
    let (leaving, old) = follower(&cluster).await;
    let moved =
        change(&cluster, ReplicaChange::Members { promote: vec![NEWCOMER], remove: vec![old] })
            .await;
    assert!(!moved.is_joint());
    assert_eq!(moved.epoch.conf_ver, 4, "a joint membership and the one behind it");
    assert_eq!(moved.replica_on(FOURTH).unwrap().role, ReplicaRole::Voter);
    assert!(moved.replica_on(leaving).is_none());
    wait_until("the removed replica to go", || {
        cluster.replica(leaving, RANGE).is_none()
            && is_forgotten(cluster.nodes[&leaving].engine.as_ref())
    })
    .await;
    cluster.put(RANGE, "b", "2").await;
    cluster.leader(RANGE).await.transfer_leader(FOURTH).await.unwrap();
    assert_eq!(home(cluster.leader(RANGE).await.as_ref()), FOURTH);
    assert_eq!(cluster.get(RANGE, "a").await.as_deref(), Some(&b"1"[..]));
    assert_eq!(cluster.get(RANGE, "b").await.as_deref(), Some(&b"2"[..]));
}

#[tokio::test(start_paused = true)]
async fn a_member_that_was_removed_while_it_was_away_forgets_the_range_when_it_returns() {
    let mut cluster = four_nodes().await;
    cluster.put(RANGE, "a", "1").await;
    cluster.settle(RANGE).await;
    let (away, old) = follower(&cluster).await;
    let engine = cluster.kill(away);
    add_learner(&cluster, FOURTH, NEWCOMER).await;
    change(&cluster, ReplicaChange::Members { promote: vec![NEWCOMER], remove: vec![old] }).await;
    cluster.put(RANGE, "b", "2").await;
    cluster.boot(away, engine);
    wait_until("the stale replica to go", || cluster.replica(away, RANGE).is_none()).await;
    assert!(is_forgotten(cluster.nodes[&away].engine.as_ref()));
    // Removal is not synced: a crash may bring the replica back, but never for long.
    let engine = cluster.kill(away);
    cluster.boot(away, engine);
    wait_until("the replica to go again", || cluster.replica(away, RANGE).is_none()).await;
    cluster.put(RANGE, "c", "3").await;
}

#[tokio::test(start_paused = true)]
async fn a_store_with_a_tombstone_accepts_only_a_new_replica_id() {
    let cluster = four_nodes().await;
    cluster.put(RANGE, "a", "1").await;
    add_learner(&cluster, FOURTH, NEWCOMER).await;
    wait_until("the learner's data", || holds(&cluster, FOURTH, "a")).await;
    change(&cluster, ReplicaChange::Members { promote: vec![], remove: vec![NEWCOMER] }).await;
    wait_until("the learner to go", || cluster.replica(FOURTH, RANGE).is_none()).await;
    // The leader does not know of the tombstone until the store reports it.
    add_learner(&cluster, FOURTH, NEWCOMER).await;
    cluster.put(RANGE, "b", "2").await;
    let leader = cluster.leader(RANGE).await;
    wait_until("the learner to be let go", || leader.descriptor().replica(NEWCOMER).is_none())
        .await;
    assert!(cluster.replica(FOURTH, RANGE).is_none(), "an id that is gone never comes back");
    let next = ReplicaId(NEWCOMER.get() + 1);
    add_learner(&cluster, FOURTH, next).await;
    wait_until("the new learner's data", || holds(&cluster, FOURTH, "b")).await;
    assert_eq!(cluster.replica(FOURTH, RANGE).unwrap().replica_id(), next);
}

#[tokio::test(start_paused = true)]
async fn a_range_grows_from_one_replica_to_three() {
    let mut alone = descriptor();
    alone.replicas.truncate(1);
    let mut cluster = Cluster::start_on(stores()[0], alone).await;
    cluster.put(RANGE, "a", "1").await;
    for store in &stores()[1..] {
        cluster.boot(*store, MemoryEngine::new());
        let id = ReplicaId(store.get() + 300);
        add_learner(&cluster, *store, id).await;
        change(&cluster, ReplicaChange::Members { promote: vec![id], remove: vec![] }).await;
    }
    cluster.settle(RANGE).await;
    cluster.kill(stores()[0]);
    assert_eq!(cluster.get(RANGE, "a").await.as_deref(), Some(&b"1"[..]));
    cluster.put(RANGE, "b", "2").await;
}

#[tokio::test(start_paused = true)]
async fn invalid_conf_changes_are_refused() {
    let cluster = four_nodes().await;
    let leader = cluster.leader(RANGE).await;
    let taken = leader.descriptor().replicas[0].id;
    let changes = [
        ReplicaChange::AddLearner { id: NEWCOMER, store: home(&leader) },
        ReplicaChange::AddLearner { id: ReplicaId(1), store: FOURTH },
        ReplicaChange::AddLearner { id: taken, store: FOURTH },
        ReplicaChange::Members { promote: vec![NEWCOMER], remove: vec![] },
        ReplicaChange::Members { promote: vec![], remove: vec![leader.replica_id()] },
    ];
    for change in changes {
        let refused = leader.change_replicas(change.clone()).await;
        assert!(matches!(refused, Err(RaftError::Refused { .. })), "{change:?}: {refused:?}");
    }
    assert_eq!(leader.descriptor().epoch.conf_ver, 1);
    put(&leader, "k", "v").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_learner_takes_part_in_a_split() {
    let cluster = four_nodes().await;
    cluster.put(RANGE, "a", "1").await;
    cluster.put(RANGE, "z", "2").await;
    add_learner(&cluster, FOURTH, NEWCOMER).await;
    let leader = cluster.leader(RANGE).await;
    let token = leader.token().await.unwrap();
    let mut new = new_range();
    new.replicas.push((FOURTH, ReplicaId(400)));
    leader.split(&token, bound("m"), new).await.unwrap();
    cluster.put(RIGHT, "y", "3").await;
    wait_until("the right side at the learner", || holds(&cluster, FOURTH, "y")).await;
    wait_until("the left side at the learner", || holds(&cluster, FOURTH, "a")).await;
    let roles = cluster.replica(FOURTH, RIGHT).unwrap().descriptor();
    assert_eq!(roles.replica_on(FOURTH).unwrap().role, ReplicaRole::Learner);
}

#[tokio::test(start_paused = true)]
async fn a_change_survives_a_power_cut_of_all() {
    let mut cluster = four_nodes().await;
    cluster.put(RANGE, "a", "1").await;
    let (leaving, old) = follower(&cluster).await;
    add_learner(&cluster, FOURTH, NEWCOMER).await;
    change(&cluster, ReplicaChange::Members { promote: vec![NEWCOMER], remove: vec![old] }).await;
    let all: Vec<StoreId> = cluster.nodes.keys().copied().collect();
    let engines: Vec<_> = all.into_iter().map(|store| (store, cluster.kill(store))).collect();
    for (store, engine) in engines {
        cluster.boot(store, engine);
    }
    assert_eq!(cluster.get(RANGE, "a").await.as_deref(), Some(&b"1"[..]));
    cluster.put(RANGE, "b", "2").await;
    let descriptor = cluster.leader(RANGE).await.descriptor();
    assert!(descriptor.replica_on(leaving).is_none() && !descriptor.is_joint());
    wait_until("the removed replica to go", || cluster.replica(leaving, RANGE).is_none()).await;
}

#[tokio::test(start_paused = true)]
async fn no_voter_is_removed_until_the_remaining_ones_have_caught_up() {
    let mut cluster = Cluster::start().await;
    let (away, _) = follower(&cluster).await;
    let engine = cluster.kill(away);
    // The right side's replica on the store that is down does not exist yet.
    let leader = cluster.leader(RANGE).await;
    let token = leader.token().await.unwrap();
    leader.split(&token, bound("m"), new_range()).await.unwrap();
    let right = cluster.leader(RIGHT).await;
    let others = right.descriptor();
    let here = |store: StoreId| store == away || store == home(&right);
    let alive = others.replicas.iter().find(|member| !here(member.store)).unwrap().id;
    let remove = ReplicaChange::Members { promote: vec![], remove: vec![alive] };
    let refused = right.change_replicas(remove.clone()).await;
    assert!(matches!(refused, Err(RaftError::ChangeFailed { .. })), "{refused:?}");
    cluster.boot(away, engine);
    wait_until("the late member", || {
        cluster.replica(away, RIGHT).is_some_and(|replica| replica.applied_index() > 0)
    })
    .await;
    let mut removed = right.change_replicas(remove.clone()).await;
    while let Err(RaftError::ChangeFailed { .. }) = removed {
        removed = right.change_replicas(remove.clone()).await;
    }
    assert_eq!(removed.unwrap().replicas.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_new_learner_gets_a_snapshot() {
    let cluster = four_nodes().await;
    cluster.put(RANGE, "a", "1").await;
    add_learner(&cluster, FOURTH, NEWCOMER).await;
    let has_data = eventually(|| holds(&cluster, FOURTH, "a")).await;
    assert!(has_data, "a member that needs compacted entries got no snapshot");
}

#[tokio::test(start_paused = true)]
async fn a_split_that_a_conf_change_has_overtaken_is_an_old_route() {
    let cluster = four_nodes().await;
    let leader = cluster.leader(RANGE).await;
    let token = leader.token().await.unwrap();
    add_learner(&cluster, FOURTH, NEWCOMER).await;
    let late = leader.split(&token, bound("m"), new_range()).await;
    assert!(matches!(late, Err(RaftError::EpochChanged { .. })), "{late:?}");
}

#[tokio::test(start_paused = true)]
async fn the_next_leader_leaves_a_joint_membership() {
    let mut cluster = four_nodes().await;
    cluster.put(RANGE, "a", "1").await;
    add_learner(&cluster, FOURTH, NEWCOMER).await;
    cluster.settle(RANGE).await;
    cluster.put(RANGE, "a", "2").await;
    cluster.settle(RANGE).await;
    let (leader, round_trip) = (cluster.leader(RANGE).await, Duration::from_millis(40));
    cluster.wire.set_round_trip(round_trip);
    // The leader dies after it has sent the first step, and before that is acknowledged.
    let promote = ReplicaChange::Members { promote: vec![NEWCOMER], remove: vec![] };
    // That step follows an empty entry.
    let index = leader.applied_index() + 2;
    let key = [RANGE.get().to_be_bytes().as_slice(), &[1], &index.to_be_bytes()].concat();
    let has_arrived = || cluster.nodes[&FOURTH].engine.get(Cf::Raft, &key).unwrap().is_some();
    tokio::select! {
        result = leader.change_replicas(promote) => panic!("it ended early: {result:?}"),
        () = wait_until("the first step", has_arrived) => {}
    }
    cluster.kill(home(&leader));
    let next = cluster.leader(RANGE).await;
    let role = || next.descriptor().replica(NEWCOMER).unwrap().role;
    assert_ne!(role(), ReplicaRole::Learner);
    let has_left = eventually(|| role() == ReplicaRole::Voter).await;
    assert!(has_left, "the range stayed joint after its leader died");
}

/// An idle range with five voters, whose leader is on store 1. Every member has the whole log.
async fn five_voters() -> (Cluster, Arc<Replica>) {
    let stores = [1, 2, 3, 4, 5].map(StoreId);
    let cluster = Cluster::start_with(|_| {}, vec![descriptor_on(&stores)]).await;
    cluster.put(RANGE, "a", "1").await;
    cluster.settle(RANGE).await;
    let multi = &cluster.nodes[&stores[0]].multi;
    wait_until("liveness", || stores.iter().all(|store| multi.store_is_live(*store))).await;
    let leader = cluster.leader(RANGE).await;
    assert_eq!(home(&leader), stores[0]);
    (cluster, leader)
}

async fn remove(leader: &Arc<Replica>, store: u64) -> Result<Arc<RangeDescriptor>, RaftError> {
    let remove = vec![leader.descriptor().replica_on(StoreId(store)).unwrap().id];
    leader.change_replicas(ReplicaChange::Members { promote: vec![], remove }).await
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_has_just_died_does_not_count_towards_the_new_quorum() {
    let (mut cluster, leader) = five_voters().await;
    cluster.kill(StoreId(2));
    cluster.kill(StoreId(3));
    let refused = remove(&leader, 5).await;
    assert!(matches!(refused, Err(RaftError::ChangeFailed { .. })), "{refused:?}");
    assert!(put(&leader, "b", "2").await.is_ok(), "a conf change cost the range its quorum");
    remove(&leader, 2).await.unwrap();
    assert_eq!(remove(&leader, 3).await.unwrap().replicas.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_quiesced_range_removes_its_dead_voters_and_no_others() {
    let (mut cluster, leader) = five_voters().await;
    cluster.nodes.values().for_each(|node| node.multi.set_quiesce_after(Duration::from_secs(1)));
    cluster.kill(StoreId(2));
    cluster.kill(StoreId(3));
    pass(Duration::from_secs(30)).await;
    assert!(cluster.counted("cribwork_raft_gone_cold_total") >= 3, "the range has not quiesced");
    remove(&leader, 2).await.unwrap();
    cluster.kill(StoreId(4));
    assert!(remove(&leader, 5).await.is_err());
    assert_eq!(leader.descriptor().replicas.len(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_is_about_to_stop_does_not_count_towards_the_new_quorum() {
    let (cluster, leader) = five_voters().await;
    for store in [2, 3] {
        cluster.nodes[&StoreId(1)].multi.note_stopping(StoreId(store));
    }
    assert!(remove(&leader, 5).await.is_err(), "the new quorum needs a store that is stopping");
    remove(&leader, 2).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_learner_that_has_died_since_it_caught_up_is_not_promoted() {
    let mut cluster = four_nodes().await;
    cluster.put(RANGE, "a", "1").await;
    add_learner(&cluster, FOURTH, NEWCOMER).await;
    change(&cluster, ReplicaChange::Members { promote: vec![], remove: vec![] }).await;
    cluster.put(RANGE, "b", "2").await;
    cluster.settle(RANGE).await;
    let (_, old) = follower(&cluster).await;
    cluster.kill(FOURTH);
    let leader = cluster.leader(RANGE).await;
    let replace = ReplicaChange::Members { promote: vec![NEWCOMER], remove: vec![old] };
    assert!(leader.change_replicas(replace).await.is_err(), "a dead learner replaced a live voter");
}

#[tokio::test(start_paused = true)]
async fn a_decommissioned_store_is_no_peer_although_it_still_sends_heartbeats() {
    let (cluster, leader) = five_voters().await;
    let gone = StoreId(5);
    let multi = &cluster.nodes[&StoreId(1)].multi;
    remove(&leader, gone.get()).await.unwrap();
    cluster.wire.decommission(gone);
    let is_forgotten = eventually(|| multi.peers().len() == 3).await;
    assert!(is_forgotten && !multi.store_is_live(gone), "a removed store stayed a peer");
    pass(Duration::from_secs(1)).await;
    let sent = cluster.wire.delivered(StoreId(1), gone);
    let received = cluster.wire.delivered(gone, StoreId(1));
    pass(Duration::from_secs(5)).await;
    assert!(cluster.wire.delivered(gone, StoreId(1)) > received);
    assert_eq!(cluster.wire.delivered(StoreId(1), gone), sent);
}
