//! Stores that run, but make no progress, and stores that are down.

use std::sync::Arc;
use std::time::Duration;

use cribwork_engine::MemoryEngine;
use cribwork_engine::testing::HookedEngine;
use cribwork_multiraft::{RaftError, ReplicaState, Stage};
use cribwork_testkit::wait_until;
use cribwork_types::{KeyRange, RangeDescriptor, RangeId, StoreId};

use crate::harness::{
    Cluster, RANGE, bound, descriptor, descriptor_on, eventually, pass, put, stores,
};

const FIRST: StoreId = StoreId(1);

/// Three stores whose compactions the test can stop. The first leads all `ranges`.
async fn start(ranges: &[RangeDescriptor]) -> (Cluster, [Arc<HookedEngine>; 3]) {
    let mut cluster = Cluster::empty(|_| {});
    let disks = stores().map(|store| {
        let engine = MemoryEngine::new();
        let disk = HookedEngine::new(engine.clone());
        cluster.boot_behind(store, engine, disk.clone());
        disk
    });
    for (store, node) in &cluster.nodes {
        let own = ranges.iter().filter(|range| range.replica_on(*store).is_some());
        node.multi
            .create_ranges(own.map(|it| (it.clone(), it.replicas[0])).collect())
            .await
            .unwrap();
        stores().into_iter().for_each(|peer| node.multi.add_peer(peer));
        // A store that counts as slow first would transfer its leaderships before it is stuck.
        node.multi.set_slow_limit(Duration::from_secs(3600));
    }
    // Followers fortify a leader only once they support its store.
    pass(Duration::from_secs(1)).await;
    for range in ranges {
        cluster.put(range.id, &key_in(range.id), "before").await;
    }
    (cluster, disks)
}

/// The range of the keys that begin with the two digits of `number`.
fn numbered_range(number: u64) -> RangeDescriptor {
    let [start, end] = [number, number + 1].map(|number| bound(&format!("{number:02}")));
    let mut range = descriptor();
    (range.id, range.span) = (RangeId(number), KeyRange::new(start, end));
    range.replicas.iter_mut().for_each(|replica| replica.id.0 += 1000 * number);
    range
}

/// A key that lies in the [`numbered_range`] with this id.
fn key_in(range: RangeId) -> String {
    format!("{:02}k", range.get())
}

/// Stops the compactions of `disks`, and gives their stores an entry to apply.
async fn stall(cluster: &Cluster, disks: &[Arc<HookedEngine>]) {
    disks.iter().for_each(|disk| disk.set_write_pressure(1.0));
    // The pressure is sampled.
    pass(Duration::from_millis(100)).await;
    let leader = cluster.leader(RANGE).await;
    let outcome = put(&leader, "k", "unknown").await;
    assert!(matches!(outcome, Err(RaftError::Undetermined { .. })), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn a_stuck_leader_is_replaced_and_leads_nothing_until_it_has_recovered() {
    let (cluster, disks) = start(&[descriptor()]).await;
    let stuck = cluster.replica(FIRST, RANGE).unwrap();
    stall(&cluster, &disks[..1]).await;
    // Reads make a leader renew its lease.
    let is_replaced = || {
        let is_led = stores()[1..].iter().any(|it| cluster.replica(*it, RANGE).unwrap().leads());
        assert!(!(stuck.try_read().is_some() && is_led), "a replaced leader served a read");
        is_led
    };
    assert!(eventually(is_replaced).await, "a stuck store kept its leadership");
    cluster.put(RANGE, "k", "after").await;
    assert!(matches!(stuck.token().await, Err(RaftError::NotLeader { .. })));
    let heard = cluster.nodes[&StoreId(2)].multi.stall_of(FIRST).unwrap();
    assert_eq!((heard.stage, heard.is_stuck), (Stage::Compaction, true));

    disks[0].set_write_pressure(0.0);
    cluster.settle(RANGE).await;
    let (leader, multi) = (cluster.leader(RANGE).await, &cluster.nodes[&FIRST].multi);
    wait_until("the recovery", || multi.stall().is_none()).await;
    let refused = leader.transfer_leader(FIRST).await.unwrap_err();
    assert!(refused.to_string().contains("slow"), "{refused}");
    pass(multi.resigned_for() + Duration::from_secs(1)).await;
    leader.transfer_leader(FIRST).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_slow_leader_transfers_its_leadership() {
    let (cluster, disks) = start(&[descriptor()]).await;
    let multi = &cluster.nodes[&FIRST].multi;
    multi.set_slow_limit(Duration::from_millis(10));
    let slow = cluster.replica(FIRST, RANGE).unwrap();
    for _ in 0..10 {
        disks[0].set_write_pressure(1.0);
        pass(Duration::from_millis(100)).await;
        let catch_up = async {
            pass(Duration::from_millis(500)).await;
            disks[0].set_write_pressure(0.0);
        };
        let _ = tokio::join!(put(&slow, "k", "v"), catch_up);
        assert!(!multi.is_withdrawn());
    }
    assert!(eventually(|| !slow.leads()).await && !multi.resigned_for().is_zero());
    cluster.put(RANGE, "k", "after").await;
    assert_eq!(cluster.counted("cribwork_raft_campaigns_total"), 0);
}

#[tokio::test(start_paused = true)]
async fn a_store_stops_transferring_leaderships_when_its_resignation_ends() {
    /// As in `store/shutdown.rs`, for a network that reports no round trip.
    const TRANSFERS_AT_ONCE: usize = 16;
    let ranges: Vec<_> = (1..=40).map(numbered_range).collect();
    let (cluster, disks) = start(&ranges).await;
    let multi = &cluster.nodes[&FIRST].multi;
    let lost = || ranges.iter().filter(|it| !multi.replica(it.id).unwrap().holds_term(1)).count();
    assert_eq!(lost(), 0);

    multi.set_slow_limit(Duration::from_millis(10));
    disks[0].set_write_pressure(1.0);
    // The pressure is sampled.
    pass(Duration::from_millis(100)).await;
    let resign_briefly = async {
        pass(Duration::from_millis(100)).await;
        // A transfer now takes three round trips, which is longer than any pause of the watchdog.
        cluster.wire.set_round_trip(Duration::from_millis(100));
        wait_until("the resignation", || !multi.resigned_for().is_zero()).await;
        assert!(!multi.is_withdrawn());
        disks[0].set_write_pressure(0.0);
        // Without a limit, the watchdog ends the resignation at its next sample.
        multi.set_slow_limit(Duration::ZERO);
        wait_until("the resignation to end", || multi.resigned_for().is_zero()).await;
    };
    let (slow, key) = (cluster.leader(RANGE).await, key_in(RANGE));
    let _ = tokio::join!(put(&slow, &key, "v"), resign_briefly);

    // This is long enough to transfer all of them.
    pass(Duration::from_secs(5)).await;
    assert!(lost() > 0, "a resigned store transferred no leadership");
    assert!(lost() <= TRANSFERS_AT_ONCE, "transfers outlasted the resignation: {} in all", lost());
}

#[tokio::test(start_paused = true)]
async fn a_resigned_store_with_the_longest_log_succeeds_a_dead_leader_without_delay() {
    // The ticker or the watchdog may notice the death first.
    for phase_ms in (0..200).step_by(25) {
        let (mut cluster, disks) = start(&[descriptor()]).await;
        stall(&cluster, &disks[..1]).await;
        wait_until("the withdrawal", || cluster.nodes[&FIRST].multi.is_withdrawn()).await;
        let leads = |store| cluster.replica(StoreId(store), RANGE).unwrap().leads();
        wait_until("the failover", || leads(2) || leads(3)).await;
        let [leader, behind] = if leads(2) { [2, 3] } else { [3, 2] }.map(StoreId);
        disks[0].set_write_pressure(0.0);
        cluster.settle(RANGE).await;
        pass(Duration::from_millis(10_000 + phase_ms)).await;
        assert!(!cluster.nodes[&FIRST].multi.resigned_for().is_zero());

        cluster.wire.isolate(behind);
        cluster.put(RANGE, "k", "after").await;
        cluster.kill(leader);
        cluster.wire.heal(behind);
        pass(Duration::from_millis(1500)).await;
        assert!(cluster.replica(FIRST, RANGE).unwrap().leads(), "no leader at phase {phase_ms}");
    }
}

/// The key-value service holds the latches of an undetermined write until the term ends.
#[tokio::test(start_paused = true)]
async fn a_withdrawal_does_not_end_a_term() {
    let (cluster, disks) = start(&[descriptor()]).await;
    let stuck = cluster.replica(FIRST, RANGE).unwrap();
    stall(&cluster, &disks[..1]).await;
    wait_until("the withdrawal", || !stuck.leads()).await;
    assert!(stuck.holds_term(1), "a term counted as over while its entries may yet be applied");
}

#[tokio::test(start_paused = true)]
async fn stores_that_are_stuck_together_keep_their_leaders_and_their_timestamps() {
    let span = KeyRange::default();
    let placement = RangeDescriptor { id: RangeId::PLACEMENT, span, ..descriptor() };
    let (cluster, disks) = start(&[descriptor(), placement]).await;
    stall(&cluster, &disks).await;
    let leader = cluster.replica(FIRST, RangeId::PLACEMENT).unwrap();
    for _ in 0..10 {
        let token = leader.token().await.unwrap();
        let written = leader.propose(&token, Default::default()).await;
        assert!(written.is_ok(), "the placement group waited for other ranges: {written:?}");
        pass(Duration::from_secs(1)).await;
    }
    assert!(
        cluster.nodes.values().all(|it| it.multi.stall().is_some() && !it.multi.is_withdrawn())
    );
    assert_eq!(cluster.counted("cribwork_raft_campaigns_total"), 0);
}

/// Followers with unapplied entries ask their leader whether it still leads. Without a lease, it checks its quorum.
#[tokio::test(start_paused = true)]
async fn a_leader_that_reaches_a_quorum_does_not_step_down_while_apply_waits() {
    let (cluster, disks) = start(&[descriptor()]).await;
    let leader = cluster.replica(FIRST, RANGE).unwrap();
    stall(&cluster, &disks).await;
    // The leader stops renewing its lease. Then its support lapses, but its store stays live.
    pass(Duration::from_secs(6)).await;
    cluster.wire.isolate(FIRST);
    pass(Duration::from_millis(290)).await;
    cluster.wire.heal(FIRST);
    pass(Duration::from_secs(10)).await;
    assert!(leader.holds_term(1), "a leader stepped down although a quorum responded");
}

#[tokio::test(start_paused = true)]
async fn a_withdrawn_store_still_leads_a_range_that_has_no_other_voter() {
    let (cluster, disks) = start(&[descriptor_on(&[FIRST])]).await;
    stall(&cluster, &disks[..1]).await;
    wait_until("the withdrawal", || cluster.nodes[&FIRST].multi.is_withdrawn()).await;
    let voter = cluster.replica(FIRST, RANGE).unwrap();
    assert!(
        voter.token().await.is_ok() && voter.read().await.is_ok(),
        "the only voter stopped serving"
    );
}

#[tokio::test(start_paused = true)]
async fn a_range_quiesces_without_a_dead_member_and_wakes_when_it_returns() {
    let (mut cluster, absent) = (Cluster::start().await, StoreId(3));
    cluster.put(RANGE, "k", "before").await;
    cluster.settle(RANGE).await;
    let engine = cluster.kill_keeping(absent, usize::MAX);
    cluster.put(RANGE, "k", "after").await;
    let leader = cluster.leader(RANGE).await;
    pass(Duration::from_secs(40)).await;
    assert_eq!(leader.state(), ReplicaState::Cold);
    let missed = cluster.nodes[&FIRST].multi.quiesced_without(absent);
    assert_eq!(missed.len(), 1, "the leader forgot that a member lacks entries");

    cluster.boot(absent, engine);
    cluster.settle(RANGE).await;
    assert_eq!(cluster.nodes[&FIRST].multi.quiesced_without(absent), []);
}
