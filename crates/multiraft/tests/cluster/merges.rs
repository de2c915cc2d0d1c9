//! Merges: both ranges prepare, the placement driver decides, nothing is lost, and late requests have no effect.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_engine::MemoryEngine;
use cribwork_multiraft::{MergePart, NewRange, RaftError, Replica, ReplicaChange};
use cribwork_testkit::wait_until;
use cribwork_types::{KeyRange, RangeDescriptor, RangeEpoch, RangeId, ReplicaId, StoreId};

use crate::conf_change::{change_range, is_forgotten};
use crate::harness::{Cluster, RANGE, bound, descriptor, one_put, put, stores};
use crate::safe_points;
use crate::splits::{RIGHT, new_range};

const MERGE: u64 = 77;

/// Two neighbours, of which the right one holds `z`.
async fn neighbours() -> Cluster {
    neighbours_tuned(|_| {}).await
}

async fn neighbours_tuned(tune: fn(&mut cribwork_multiraft::MultiRaftOptions)) -> Cluster {
    let mut left = descriptor();
    left.span.end = bound("m");
    let mut right = descriptor();
    right.id = RIGHT;
    right.span.start = bound("m");
    for (replica, (_, id)) in right.replicas.iter_mut().zip(new_range().replicas) {
        replica.id = id;
    }
    let cluster = Cluster::start_with(tune, vec![left, right]).await;
    cluster.put(RANGE, "a", "left").await;
    cluster.put(RIGHT, "z", "right").await;
    cluster
}

/// The parts of target and source, as of now.
async fn plan(cluster: &Cluster) -> (MergePart, MergePart) {
    let target = cluster.leader(RANGE).await.descriptor().epoch;
    let source = cluster.leader(RIGHT).await.descriptor().epoch;
    let part = |planned: RangeEpoch, with, other: RangeEpoch| MergePart {
        merge: MERGE,
        planned,
        with,
        with_version: other.version,
    };
    (part(target, RIGHT, source), part(source, RANGE, target))
}

/// Prepares both sides and waits until every store is ready. Returns the frozen source.
async fn promise(cluster: &Cluster) -> Arc<RangeDescriptor> {
    let (target, source) = plan(cluster).await;
    let frozen = cluster.leader(RIGHT).await.prepare_merge_source(source).await.unwrap();
    cluster.leader(RANGE).await.prepare_merge_target(target).await.unwrap();
    for store in stores() {
        ready(cluster, store, RANGE).await;
        ready(cluster, store, RIGHT).await;
    }
    frozen
}

async fn ready(cluster: &Cluster, store: StoreId, range: RangeId) {
    let replica = || cluster.replica(store, range);
    wait_until("the prepare", || replica().is_some_and(|it| it.is_merging())).await;
    replica().unwrap().check_merge_prepared(MERGE).await.unwrap();
}

async fn commit_merge(cluster: &Cluster, frozen: &RangeDescriptor) -> Arc<RangeDescriptor> {
    let planned = RangeEpoch::INITIAL;
    cluster.leader(RANGE).await.commit_merge(MERGE, planned, frozen.clone()).await.unwrap()
}

async fn merged() -> Cluster {
    let cluster = neighbours().await;
    let frozen = promise(&cluster).await;
    commit_merge(&cluster, &frozen).await;
    cluster
}

/// Every store that is up holds one range, with all keys, and nothing of the other.
async fn check_one_range(cluster: &Cluster) {
    cluster.settle(RANGE).await;
    wait_until("the source to be gone everywhere", || {
        stores().iter().all(|store| cluster.replica(*store, RIGHT).is_none())
    })
    .await;
    for store in stores() {
        let multi = &cluster.nodes[&store].multi;
        assert_eq!(multi.replica_for_key(&bound("zz")).unwrap().range_id(), RANGE, "{store}");
    }
    assert_eq!(cluster.get(RANGE, "a").await.as_deref(), Some(&b"left"[..]));
    assert_eq!(cluster.get(RANGE, "z").await.as_deref(), Some(&b"right"[..]));
    cluster.put(RANGE, "z", "right").await;
}

fn short_logs(options: &mut cribwork_multiraft::MultiRaftOptions) {
    options.log_entries_max = 8;
    options.log_entries_kept = 2;
}

/// The store of the target's leader.
async fn home_of_target(cluster: &Cluster) -> StoreId {
    home(&cluster.leader(RANGE).await)
}

fn home(replica: &Arc<Replica>) -> StoreId {
    replica.descriptor().replica(replica.replica_id()).unwrap().store
}

#[tokio::test(start_paused = true)]
async fn a_range_absorbs_its_neighbour() {
    let cluster = merged().await;
    let now = cluster.leader(RANGE).await.descriptor();
    assert_eq!((now.span.end.clone(), now.epoch.version), (Bytes::new(), 3), "above both");
    check_one_range(&cluster).await;
    let again =
        commit_merge(&cluster, &RangeDescriptor { span: now.span.clone(), ..descriptor() }).await;
    assert_eq!(again.epoch.version, 3, "asked again, it is done already");
    // Also if it has lost those keys since.
    let leader = cluster.leader(RANGE).await;
    let token = leader.token().await.unwrap();
    let mut right = new_range();
    right.id.0 = 9;
    for (_, id) in &mut right.replicas {
        id.0 += 1000;
    }
    leader.split(&token, bound("c"), right).await.unwrap();
    assert_eq!(commit_merge(&cluster, &now).await.epoch.version, 4);
}

#[tokio::test(start_paused = true)]
async fn a_merge_survives_a_power_cut_of_all() {
    let mut cluster = merged().await;
    for (store, engine) in stores().map(|store| (store, cluster.kill(store))) {
        cluster.boot(store, engine);
    }
    check_one_range(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_prepared_merge_survives_a_power_cut_of_all() {
    let mut cluster = neighbours().await;
    let frozen = promise(&cluster).await;
    for (store, engine) in stores().map(|store| (store, cluster.kill(store))) {
        cluster.boot(store, engine);
    }
    assert!(matches!(
        cluster.leader(RIGHT).await.token().await,
        Err(RaftError::Merging { .. } | RaftError::NotLeader { .. })
    ));
    commit_merge(&cluster, &frozen).await;
    check_one_range(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn nothing_is_read_or_written_behind_the_freeze() {
    let cluster = neighbours().await;
    let leader = cluster.leader(RIGHT).await;
    let token = leader.token().await.unwrap();
    let (_, source) = plan(&cluster).await;
    leader.prepare_merge_source(source).await.unwrap();
    let late = leader.propose(&token, one_put("z", "late")).await;
    assert!(matches!(late, Err(RaftError::EpochChanged { .. })), "{late:?}");
    assert!(leader.try_read().is_none(), "a frozen range served a read");
    assert!(leader.lease_term().is_none());
    assert!(matches!(leader.token().await, Err(RaftError::Merging { .. })));
    assert!(leader.read().await.is_err());
    for store in stores() {
        ready(&cluster, store, RIGHT).await;
        let replica = cluster.replica(store, RIGHT).unwrap();
        let behind = replica.follower_read(1, Duration::from_secs(1)).await;
        assert!(matches!(behind, Err(RaftError::Merging { .. })), "followers neither");
    }
}

/// A request that waits for a frozen range is redirected to the merge target.
#[tokio::test(start_paused = true)]
async fn a_waiting_request_is_redirected_to_the_merge_target() {
    let cluster = neighbours().await;
    let frozen = promise(&cluster).await;
    let leader = cluster.leader(RIGHT).await;
    let waits = tokio::spawn(async move { put(&leader, "z", "late").await });
    commit_merge(&cluster, &frozen).await;
    match waits.await.unwrap() {
        Err(RaftError::EpochChanged { current, .. }) => assert_eq!(current[0].id, RANGE),
        other => panic!("expected an epoch error, got {other:?}"),
    }
    check_one_range(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_rolled_back_merge_leaves_both_ranges_unchanged() {
    let cluster = neighbours().await;
    let (target, source) = plan(&cluster).await;
    promise(&cluster).await;
    let (left, right) = (cluster.leader(RANGE).await, cluster.leader(RIGHT).await);
    right.rollback_merge(MERGE, source.planned).await.unwrap();
    left.rollback_merge(MERGE, target.planned).await.unwrap();
    right.rollback_merge(MERGE, source.planned).await.unwrap();
    cluster.put(RIGHT, "z", "on").await;
    assert_eq!(cluster.get(RIGHT, "z").await.as_deref(), Some(&b"on"[..]));
    for (replica, part) in [(&right, source), (&left, target)] {
        let again = match part.with == RANGE {
            true => replica.prepare_merge_source(part).await,
            false => replica.prepare_merge_target(part).await,
        };
        assert!(matches!(again, Err(RaftError::EpochChanged { .. })), "what comes late: {again:?}");
    }
}

/// The prepare may still be in flight when the merge is rolled back.
#[tokio::test(start_paused = true)]
async fn a_merge_that_was_rolled_back_first_never_begins() {
    let cluster = neighbours().await;
    let (target, source) = plan(&cluster).await;
    let (left, right) = (cluster.leader(RANGE).await, cluster.leader(RIGHT).await);
    right.rollback_merge(MERGE, source.planned).await.unwrap();
    left.rollback_merge(MERGE, target.planned).await.unwrap();
    assert!(matches!(
        right.prepare_merge_source(source).await,
        Err(RaftError::EpochChanged { .. })
    ));
    assert!(matches!(left.prepare_merge_target(target).await, Err(RaftError::EpochChanged { .. })));
    let right_now = right.descriptor().as_ref().clone();
    let never = left.commit_merge(MERGE, left.descriptor().epoch, right_now).await;
    assert!(matches!(never, Err(RaftError::Refused { .. })), "{never:?}");
    cluster.put(RIGHT, "z", "on").await;
}

#[tokio::test(start_paused = true)]
async fn a_prepared_range_keeps_its_bounds_and_members() {
    let cluster = neighbours().await;
    promise(&cluster).await;
    let left = cluster.leader(RANGE).await;
    let token = left.token().await.unwrap();
    let mut right = new_range();
    right.id.0 = 9;
    for (_, id) in &mut right.replicas {
        id.0 += 1000;
    }
    let split = left.split(&token, bound("c"), right).await;
    assert!(matches!(split, Err(RaftError::ChangeFailed { .. })), "{split:?}");
    for range in [RANGE, RIGHT] {
        let leader = cluster.leader(range).await;
        let learner = ReplicaChange::AddLearner { id: ReplicaId(900), store: StoreId(4) };
        let changed = leader.change_replicas(learner).await;
        let refused =
            matches!(changed, Err(RaftError::ChangeFailed { .. } | RaftError::Merging { .. }));
        assert!(refused, "{changed:?}");
    }
}

/// Both leaders change during the merge, and their successors know of it.
#[tokio::test(start_paused = true)]
async fn a_prepared_merge_survives_leader_changes() {
    let cluster = neighbours().await;
    let frozen = promise(&cluster).await;
    for range in [RIGHT, RANGE] {
        cluster.settle(range).await;
        let leader = cluster.leader(range).await;
        let home = home(&leader);
        let other = stores().into_iter().find(|store| *store != home).unwrap();
        let multi = &cluster.nodes[&home].multi;
        wait_until("the other store to be live", || multi.store_is_live(other)).await;
        leader.transfer_leader(other).await.unwrap();
    }
    let right = cluster.leader(RIGHT).await;
    assert!(right.try_read().is_none());
    commit_merge(&cluster, &frozen).await;
    check_one_range(&cluster).await;
}

/// A store that prepared, and was down at the decision, applies the merge when it returns.
#[tokio::test(start_paused = true)]
async fn a_member_that_slept_through_a_merge_catches_up() {
    let mut cluster = neighbours().await;
    let frozen = promise(&cluster).await;
    let leader = cluster.leader(RANGE).await;
    let behind = stores().into_iter().find(|store| *store != home(&leader)).unwrap();
    let engine = cluster.kill(behind);
    commit_merge(&cluster, &frozen).await;
    cluster.put(RANGE, "a", "left").await;
    cluster.boot(behind, engine);
    check_one_range(&cluster).await;
}

/// The same with a compacted log: the target's snapshot replaces both ranges.
#[tokio::test(start_paused = true)]
async fn a_snapshot_past_a_merge_destroys_the_source() {
    let mut cluster = neighbours_tuned(short_logs).await;
    let frozen = promise(&cluster).await;
    let leader = cluster.leader(RANGE).await;
    let behind = stores().into_iter().find(|store| *store != home(&leader)).unwrap();
    let engine = cluster.kill(behind);
    commit_merge(&cluster, &frozen).await;
    for number in 0..40 {
        cluster.put(RANGE, "b", &number.to_string()).await;
    }
    let home = home(&cluster.leader(RANGE).await);
    cluster.wait_for_cut_log(home, RANGE).await;
    cluster.boot(behind, engine);
    check_one_range(&cluster).await;
    assert!(cluster.nodes[&behind].multi.snapshots_installed() > 0);
}

/// A store that gets the prepare through a snapshot must know of the merge, or it diverges at the rollback.
#[tokio::test(start_paused = true)]
async fn snapshots_carry_a_prepared_merge() {
    let mut cluster = neighbours_tuned(short_logs).await;
    let leads = [home(&cluster.leader(RANGE).await), home(&cluster.leader(RIGHT).await)];
    let behind = stores().into_iter().find(|store| !leads.contains(store)).unwrap();
    let engine = cluster.kill(behind);
    for number in 0..40 {
        cluster.put(RANGE, "b", &number.to_string()).await;
        cluster.put(RIGHT, "y", &number.to_string()).await;
    }
    for (store, range) in leads.into_iter().zip([RANGE, RIGHT]) {
        cluster.wait_for_cut_log(store, range).await;
    }
    let (target, source) = plan(&cluster).await;
    cluster.leader(RIGHT).await.prepare_merge_source(source).await.unwrap();
    cluster.leader(RANGE).await.prepare_merge_target(target).await.unwrap();
    cluster.boot(behind, engine);
    ready(&cluster, behind, RANGE).await;
    ready(&cluster, behind, RIGHT).await;
    assert!(cluster.nodes[&behind].multi.snapshots_installed() > 1);
}

/// The target splits inside the merged keys before the lagging store applies the merge.
#[tokio::test(start_paused = true)]
async fn a_merged_range_may_split_before_all_stores_apply_the_merge() {
    let mut cluster = neighbours_tuned(short_logs).await;
    let frozen = promise(&cluster).await;
    let leader = home_of_target(&cluster).await;
    let behind = stores().into_iter().find(|store| *store != leader).unwrap();
    let engine = cluster.kill(behind);
    commit_merge(&cluster, &frozen).await;
    let leader = cluster.leader(RANGE).await;
    let token = leader.token().await.unwrap();
    let third = RangeId(9);
    let replicas = stores().map(|store| (store, ReplicaId(store.get() + 900))).to_vec();
    leader.split(&token, bound("t"), NewRange { id: third, replicas }).await.unwrap();
    for number in 0..40 {
        cluster.put(RANGE, "b", &number.to_string()).await;
    }
    cluster.wait_for_cut_log(home_of_target(&cluster).await, RANGE).await;
    cluster.boot(behind, engine);
    wait_until("the late store to hold all of it", || {
        let multi = &cluster.nodes[&behind].multi;
        [("n", RANGE), ("z", third)].iter().all(|(key, range)| {
            multi.replica_for_key(&bound(key)).is_some_and(|it| it.range_id() == *range)
        })
    })
    .await;
    cluster.settle(RANGE).await;
    cluster.settle(third).await;
    assert_eq!(cluster.get(third, "z").await.as_deref(), Some(&b"right"[..]));
}

/// A partitioned store misses that its range is split, that both parts move away, and that they merge again. The range
/// has its old id and bounds, but no replica on that store.
#[tokio::test(start_paused = true)]
async fn a_store_that_missed_a_split_moves_and_a_merge_forgets_what_it_held() {
    let (mut cluster, fourth) = (Cluster::start().await, StoreId(4));
    cluster.boot(fourth, MemoryEngine::new());
    cluster.put(RANGE, "a", "left").await;
    cluster.put(RANGE, "z", "right").await;
    cluster.settle(RANGE).await;
    let leader = cluster.leader(RANGE).await;
    let away = stores().into_iter().find(|store| *store != home(&leader)).unwrap();
    cluster.wire.isolate(away);

    let token = leader.token().await.unwrap();
    leader.split(&token, bound("m"), new_range()).await.unwrap();
    for (range, id) in [(RANGE, ReplicaId(300)), (RIGHT, ReplicaId(301))] {
        let old = cluster.leader(range).await.descriptor().replica_on(away).unwrap().id;
        change_range(&cluster, range, ReplicaChange::AddLearner { id, store: fourth }).await;
        let members = ReplicaChange::Members { promote: vec![id], remove: vec![old] };
        change_range(&cluster, range, members).await;
    }
    let (target, source) = plan(&cluster).await;
    let frozen = cluster.leader(RIGHT).await.prepare_merge_source(source).await.unwrap();
    let leader = cluster.leader(RANGE).await;
    leader.prepare_merge_target(target).await.unwrap();
    for member in &frozen.replicas {
        ready(&cluster, member.store, RANGE).await;
        ready(&cluster, member.store, RIGHT).await;
    }
    let merged = leader.commit_merge(MERGE, target.planned, frozen.as_ref().clone()).await.unwrap();
    assert_eq!((merged.span.clone(), merged.replica_on(away)), (KeyRange::all(), None));

    cluster.wire.heal(away);
    wait_until("the late replica to go", || {
        // The placement driver reports the descriptor if no peer does.
        cluster.nodes[&away].multi.remove_if_stale(&merged);
        cluster.replica(away, RANGE).is_none()
    })
    .await;
    assert!(is_forgotten(cluster.nodes[&away].engine.as_ref()));
    assert!(cluster.replica(away, RIGHT).is_none());
    cluster.settle(RANGE).await;
    assert_eq!(cluster.get(RANGE, "a").await.as_deref(), Some(&b"left"[..]));
    assert_eq!(cluster.get(RANGE, "z").await.as_deref(), Some(&b"right"[..]));
}

#[tokio::test(start_paused = true)]
async fn the_higher_safe_point_holds_for_both() {
    for points in [(30, 60), (60, 30)] {
        let cluster = neighbours().await;
        safe_points::raise(&cluster, RANGE, points.0).await;
        safe_points::raise(&cluster, RIGHT, points.1).await;
        let frozen = promise(&cluster).await;
        commit_merge(&cluster, &frozen).await;
        safe_points::check(&cluster, RANGE, 60).await;
    }
}
