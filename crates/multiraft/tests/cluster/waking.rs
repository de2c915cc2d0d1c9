//! What waking a range costs, and how it is avoided. The clock is paused, so the counts are exact.

use std::time::Duration;

use cribwork_engine::MemoryEngine;
use cribwork_multiraft::{QUIESCE_AFTER, ReplicaChange, ReplicaState};
use cribwork_testkit::{wait_until, wait_until_within};
use cribwork_types::{RangeDescriptor, RangeId, ReplicaId, StoreId};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::harness::{Cluster, RANGE, bound, descriptor, pass, put, stores};
use crate::quiesce::{all_are, replicas};

const ROUND_TRIP: Duration = Duration::from_millis(30);

fn set_quiesce_after(cluster: &Cluster, after: Duration) {
    cluster.nodes.values().for_each(|node| node.multi.set_quiesce_after(after));
}

/// Writes until the leader's lease is fortified, and quiesces all replicas.
async fn quiesce(cluster: &Cluster) {
    for _ in 0..2 {
        cluster.put(RANGE, "k", "v").await;
        pass(Duration::from_secs(1)).await;
    }
    set_quiesce_after(cluster, Duration::from_millis(1));
    wait_until("all instances to close", || cluster.counted("cribwork_raft_live_replicas") == 0)
        .await;
    set_quiesce_after(cluster, QUIESCE_AFTER);
}

/// The sender and receiver of each later message of [`RANGE`].
fn record_messages(cluster: &Cluster) -> mpsc::Receiver<(StoreId, StoreId)> {
    let (sender, sent) = mpsc::channel(1000);
    cluster.wire.drop_if(move |link, _, message| {
        if message.range == RANGE {
            // The filter outlives the receiver.
            let _ = sender.try_send(link);
        }
        false
    });
    sent
}

async fn assert_cheap_wake(cluster: &Cluster) {
    let mut sent = record_messages(cluster);
    cluster.wire.set_round_trip(ROUND_TRIP);
    let (begun, [leader, needed, deferred]) = (Instant::now(), stores());
    cluster.put(RANGE, "k", "w").await;
    let links: Vec<_> = std::iter::from_fn(|| sent.try_recv().ok()).collect();
    assert_eq!(links, [(leader, needed), (needed, leader)]);
    assert!(begun.elapsed() < 2 * ROUND_TRIP, "{:?}", begun.elapsed());
    assert_eq!(cluster.replica(deferred, RANGE).unwrap().state(), ReplicaState::Cold);
    pass(Duration::from_secs(2)).await;
    assert_eq!(sent.len(), 4, "the deferred follower's entry, and the other's commit index");
    cluster.settle(RANGE).await;
}

#[tokio::test(start_paused = true)]
async fn a_write_to_a_quiesced_range_costs_one_round_trip_to_one_follower() {
    let cluster = Cluster::start().await;
    for _ in 0..200 {
        cluster.put(RANGE, "k", "a long log").await;
    }
    for _ in 0..2 {
        quiesce(&cluster).await;
        assert_cheap_wake(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_log_is_compacted_to_its_end_wakes_without_snapshots() {
    let cluster = Cluster::start().await;
    quiesce(&cluster).await;
    cluster.put(RANGE, "k", &"v".repeat(600 << 10)).await;
    pass(Duration::from_secs(15)).await;
    let (node, leader) = (&cluster.nodes[&stores()[0]], cluster.leader(RANGE).await);
    assert!(node.multi.inspect(&leader, &*node.engine).unwrap().log.entries.is_empty());
    set_quiesce_after(&cluster, Duration::from_millis(1));
    wait_until("all instances to close", || all_are(&cluster, ReplicaState::Cold)).await;
    set_quiesce_after(&cluster, QUIESCE_AFTER);
    pass(Duration::from_millis(10)).await;
    assert_cheap_wake(&cluster).await;
    assert_eq!(cluster.counted("cribwork_raft_snapshots_sent_total"), 0);
}

#[tokio::test(start_paused = true)]
async fn a_waking_leader_needs_a_quorum_for_a_new_entry() {
    let cluster = Cluster::start().await;
    quiesce(&cluster).await;
    cluster.wire.drop_if(|_, _, message| message.range == RANGE);
    let written = put(&cluster.leader(RANGE).await, "k", "w").await;
    assert!(written.is_err(), "a waking leader committed an entry that no follower has");
}

#[tokio::test(start_paused = true)]
async fn a_waking_leader_without_a_lease_neither_reads_nor_appends() {
    let cluster = Cluster::start().await;
    quiesce(&cluster).await;
    let leader = cluster.leader(RANGE).await;
    cluster.wire.isolate(stores()[0]);
    wait_until("the lease to expire", || leader.lease_term().is_none()).await;
    let (read, written) = tokio::join!(leader.read(), put(&leader, "k", "w"));
    assert!(read.is_err());
    assert!(matches!(written, Err(cribwork_multiraft::RaftError::NotLeader { .. })), "{written:?}");
}

/// The first new entry is so large that the learner's first probe ends before it.
#[tokio::test(start_paused = true)]
async fn a_waking_leader_assumes_nothing_about_a_new_learner() {
    let mut cluster = Cluster::start().await;
    quiesce(&cluster).await;
    cluster.boot(StoreId(4), MemoryEngine::new());
    cluster.put(RANGE, "k", &"v".repeat(1100 << 10)).await;
    let learner = ReplicaChange::AddLearner { id: ReplicaId(104), store: StoreId(4) };
    let leader = cluster.leader(RANGE).await;
    let added = leader.change_replicas(learner).await;
    let has_data = || {
        let learner = cluster.replica(StoreId(4), RANGE);
        learner.is_some_and(|it| it.applied_index() == leader.applied_index())
    };
    let is_served = crate::harness::eventually(has_data).await;
    let rebuilt = cluster.counted("cribwork_raft_rebuilt_total");
    assert!(added.is_ok() && is_served && rebuilt == 0, "a new learner was taken to have the log");
}

#[tokio::test(start_paused = true)]
async fn the_log_of_a_woken_leader_stays_within_its_limit() {
    let mut cluster = Cluster::start_tuned(|options| {
        (options.log_entries_max, options.log_entries_kept) = (10, 20);
    })
    .await;
    for _ in 0..24 {
        cluster.put(RANGE, "k", "before").await;
    }
    quiesce(&cluster).await;
    cluster.kill(stores()[2]);
    for _ in 0..8 {
        cluster.put(RANGE, "k", "after").await;
    }
    cluster.wait_for_cut_log(stores()[0], RANGE).await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_instance_rests_until_it_is_used_or_quiesces() {
    let cluster = Cluster::start().await;
    let scanned = || cluster.nodes[&stores()[0]].multi.replication().len();
    set_quiesce_after(&cluster, Duration::from_secs(50));
    for _ in 0..2 {
        cluster.put(RANGE, "k", "v").await;
        assert_eq!(scanned(), 1);
        pass(Duration::from_secs(40)).await;
        assert!(all_are(&cluster, ReplicaState::Live));
        assert_eq!(scanned(), 0);
    }
    pass(Duration::from_secs(17)).await;
    assert!(all_are(&cluster, ReplicaState::Cold));
    assert_eq!(cluster.counted("cribwork_raft_gone_cold_total"), 3);
}

#[tokio::test(start_paused = true)]
async fn resting_followers_replace_a_dead_leader() {
    let mut cluster = Cluster::start().await;
    cluster.put(RANGE, "k", "v").await;
    pass(Duration::from_secs(40)).await;
    cluster.kill(stores()[0]);
    let is_led = || replicas(&cluster).iter().any(|it| it.leads());
    wait_until_within(Duration::from_secs(1), "a leader", is_led).await;
    assert_eq!(cluster.get(RANGE, "k").await.unwrap(), "v");
}

#[tokio::test(start_paused = true)]
async fn only_the_default_delay_depends_on_the_memory_budget() {
    let cluster = Cluster::start().await;
    let [fitting, small, set] = stores().map(|store| &cluster.nodes[&store].multi);
    fitting.set_instance_budget(128 << 10);
    small.set_instance_budget(100 << 10);
    set.set_instance_budget(100 << 10);
    set.set_quiesce_after(Duration::from_secs(60));
    cluster.put(RANGE, "k", "v").await;
    pass(Duration::from_secs(45)).await;
    let is_live = replicas(&cluster).into_iter().map(|it| it.state() == ReplicaState::Live);
    assert_eq!(is_live.collect::<Vec<_>>(), [true, false, true]);
}

/// `count` adjacent ranges on the three stores.
pub fn ranges(count: u64) -> Vec<RangeDescriptor> {
    let range = |number: u64| {
        let mut range = RangeDescriptor { id: RangeId(number + 1), ..descriptor() };
        let key = |number: u64| bound(&format!("k{number:03}"));
        (range.span.start, range.span.end) = (key(number), key(number + 1));
        range
    };
    (0..count).map(range).collect()
}

#[tokio::test(start_paused = true)]
async fn among_many_instances_a_commit_index_waits_for_the_next_entry() {
    for (count, requests) in [(1, 4), (260, 2)] {
        let cluster = Cluster::start_with(|_| {}, ranges(count)).await;
        for number in 0..count {
            cluster.put(RangeId(number + 1), &format!("k{number:03}x"), "v").await;
        }
        let write = async || {
            cluster.put(RANGE, "k000x", "v").await;
            pass(Duration::from_millis(900)).await;
        };
        write().await;
        write().await;
        let mut sent = record_messages(&cluster);
        write().await;
        write().await;
        let links = std::iter::from_fn(|| sent.try_recv().ok());
        assert_eq!(links.filter(|(_, to)| *to == stores()[1]).count(), requests, "{count} ranges");
        // Quiescing must not drop the last commit index.
        cluster.nodes[&stores()[0]].multi.set_quiesce_after(Duration::from_millis(1));
        pass(Duration::from_millis(1700)).await;
        let applied: Vec<_> = replicas(&cluster).iter().map(|it| it.applied_index()).collect();
        assert_eq!(applied, [5; 3], "{count} ranges");
    }
}
