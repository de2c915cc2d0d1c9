//! What inspections and events show of a range.

use std::time::Duration;

use cribwork_engine::MemoryEngine;
use cribwork_multiraft::{Inspection, RangeChange, ReplicaChange, ReplicaState};
use cribwork_testkit::wait_until;
use cribwork_types::{ReplicaId, ReplicaRole, StoreId};

use crate::conf_change::change_range;
use crate::harness::{Cluster, RANGE, bound, pass, put, stores};
use crate::quiesce::{all_are, cold_range, home};
use crate::splits::{RIGHT, new_range};

fn inspect(cluster: &Cluster, store: StoreId) -> Inspection {
    let node = &cluster.nodes[&store];
    node.multi.inspect(&cluster.replica(store, RANGE).unwrap(), &*node.engine).unwrap()
}

fn changes(cluster: &Cluster, store: StoreId) -> Vec<RangeChange> {
    cluster.nodes[&store].multi.events().iter().map(|event| event.change).collect()
}

#[tokio::test(start_paused = true)]
async fn a_quiesced_replica_shows_its_log_and_stays_quiesced() {
    let cluster = cold_range().await;
    let leader = cluster.leader(RANGE).await;
    let used_ms = leader.last_use_ms();
    for store in stores() {
        let seen = inspect(&cluster, store);
        assert!(seen.is_quiesced);
        assert_eq!(seen.role, if store == home(&leader) { "leader" } else { "follower" });
        let indexes = [seen.applied_index, seen.committed_index, seen.log.last_index];
        assert_eq!(indexes, [leader.applied_index(); 3]);
        let entries = seen.log.entries;
        assert_eq!((entries[0].kind, entries.back().unwrap().kind), ("membership", "write"));
    }
    assert_eq!(leader.last_use_ms(), used_ms, "an inspection counted as activity");
    pass(Duration::from_millis(1)).await;
    assert!(all_are(&cluster, ReplicaState::Cold), "an inspection woke a quiesced replica");
}

#[tokio::test(start_paused = true)]
async fn an_isolated_leader_shows_its_uncommitted_entry_until_it_is_replaced() {
    let cluster = Cluster::start().await;
    cluster.put(RANGE, "k", "v").await;
    cluster.settle(RANGE).await;
    let leader = cluster.leader(RANGE).await;
    let (old, committed) = (home(&leader), leader.applied_index());
    cluster.wire.isolate(old);
    tokio::spawn(async move { put(&leader, "k", "lost").await.is_ok() });
    wait_until("the append", || inspect(&cluster, old).log.last_index > committed).await;
    let seen = inspect(&cluster, old);
    assert_eq!((seen.committed_index, seen.followers.len()), (committed, 2));
    assert!(seen.followers.iter().any(|it| it.match_index == Some(committed)));

    let leads = |store: &StoreId| *store != old && cluster.replica(*store, RANGE).unwrap().leads();
    wait_until("an election", || stores().iter().any(leads)).await;
    let new = stores().into_iter().find(leads).unwrap();
    put(&cluster.replica(new, RANGE).unwrap(), "k", "w").await.unwrap();
    assert!(changes(&cluster, new).contains(&RangeChange::Elected(inspect(&cluster, new).term)));

    cluster.wire.heal(old);
    let entries = |store| inspect(&cluster, store).log.entries;
    wait_until("the repair", || entries(old) == entries(new)).await;
    let from_lost = |it: &RangeChange| matches!(it, RangeChange::Truncated { first, .. } if *first == committed + 1);
    assert!(changes(&cluster, old).iter().any(from_lost));
}

#[tokio::test(start_paused = true)]
async fn the_leader_records_splits_and_members_and_the_receiver_its_snapshot() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader(RANGE).await;
    let token = leader.token().await.unwrap();
    leader.split(&token, bound("m"), new_range()).await.unwrap();
    assert_eq!(inspect(&cluster, home(&leader)).log.entries.back().unwrap().kind, "split");
    let (id, store) = (ReplicaId(2000), StoreId(4));
    cluster.boot(store, MemoryEngine::new());
    change_range(&cluster, RANGE, ReplicaChange::AddLearner { id, store }).await;
    let is_installed = || cluster.replica(store, RANGE).is_some_and(|it| it.is_initialised());
    wait_until("the snapshot", is_installed).await;
    let seen = inspect(&cluster, store);
    assert_eq!((seen.role, seen.last_snapshot.is_some()), ("learner", true));
    let mut all: Vec<_> = stores().into_iter().flat_map(|store| changes(&cluster, store)).collect();
    all.retain(|change| !matches!(change, RangeChange::Elected(_)));
    assert_eq!(
        all,
        [RangeChange::Split(RIGHT), RangeChange::Member(store, Some(ReplicaRole::Learner))]
    );
}
