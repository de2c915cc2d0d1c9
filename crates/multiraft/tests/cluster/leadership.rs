//! Failover, transfer, shutdown.

use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use cribwork_multiraft::Replica;
use cribwork_testkit::wait_until;
use cribwork_types::StoreId;
use tokio::time::Instant;

use crate::harness::{Cluster, RANGE, descriptor_on, eventually, put, stores};

fn home(cluster: &Cluster) -> StoreId {
    stores()
        .into_iter()
        .filter(|store| cluster.nodes.contains_key(store))
        .find(|store| cluster.replica(*store, RANGE).unwrap().leader().is_self)
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_dead_leader_is_replaced_within_two_seconds() {
    let mut cluster = Cluster::start().await;
    cluster.put(RANGE, "k", "v").await;
    let dead = home(&cluster);
    let killed = Instant::now();
    let engine = cluster.kill(dead);
    cluster.put(RANGE, "k", "w").await;
    assert!(killed.elapsed() < Duration::from_secs(2), "{:?}", killed.elapsed());
    cluster.boot(dead, engine);
    cluster.settle(RANGE).await;
    assert_eq!(cluster.get(RANGE, "k").await.as_deref(), Some(&b"w"[..]));
}

/// The deferred follower may have a later message from the leader than the successor has. The leader dies after this
/// many more `messages` to it.
#[tokio::test(start_paused = true)]
async fn a_crashed_leader_is_replaced_in_one_election_after_its_lease_expires() {
    for messages in 0..4 {
        let mut cluster = Cluster::start().await;
        cluster.put(RANGE, "k", "v").await;
        pass_periods(&cluster, 15).await;
        write_entries(&cluster, 3).await;
        let [dead, _, spare] = stores();
        let last = cluster.wire.delivered(dead, spare) + messages;
        wait_until("its last message", || cluster.wire.delivered(dead, spare) >= last).await;
        let asked = cluster.counted("cribwork_raft_campaigns_total");
        cluster.kill(dead);
        let killed = Instant::now();
        cluster.nodes.values().for_each(|node| node.multi.handler().on_disconnected(dead));
        cluster.put(RANGE, "k", "w").await;
        assert_eq!(cluster.counted("cribwork_raft_campaigns_total"), asked + 1, "{messages}");
        assert!(killed.elapsed() < Duration::from_millis(360), "{:?}", killed.elapsed());
    }
}

/// The size of the values that [`write_entries`] writes. A thousand of them do not trigger a compaction.
const VALUE_BYTES: usize = 300;

async fn write_entries(cluster: &Cluster, count: usize) {
    for number in 0..count {
        cluster.put(RANGE, "k", &format!("{number:VALUE_BYTES$}")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_sends_little_to_a_follower_with_a_long_log() {
    let mut cluster = Cluster::start().await;
    write_entries(&cluster, 1000).await;
    cluster.settle(RANGE).await;
    cluster.kill(home(&cluster));
    let before = cluster.wire.delivered_bytes();
    cluster.put(RANGE, "k", "w").await;
    assert_eq!(cluster.counted("cribwork_raft_log_cuts_total"), 0);
    let entries = (cluster.wire.delivered_bytes() - before) / VALUE_BYTES;
    assert!(entries < 64, "as much as {entries} entries");
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_finds_the_end_of_a_shorter_log_wherever_it_is() {
    for missed in [1, 20, 31, 32, 33, 34, 100, 390] {
        let mut cluster = Cluster::start().await;
        write_entries(&cluster, 400 - missed).await;
        cluster.settle(RANGE).await;
        let [leader, _, behind] = stores();
        let engine = cluster.kill(behind);
        write_entries(&cluster, missed).await;
        cluster.settle(RANGE).await;
        cluster.kill(leader);
        cluster.boot(behind, engine);
        cluster.put(RANGE, "k", "w").await;
        cluster.settle(RANGE).await;
        assert_eq!(cluster.counted("cribwork_raft_snapshots_installed_total"), 0, "{missed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_quorum_steps_down() {
    let five = [1, 2, 3, 4, 5].map(StoreId);
    let [old, witness, dead, near, far] = five;
    let mut cluster = Cluster::start_with(|_| {}, vec![descriptor_on(&five)]).await;
    cluster.put(RANGE, "k", "v").await;
    cluster.settle(RANGE).await;
    assert!(cluster.replica(old, RANGE).unwrap().leader().is_self);
    // Three of five reach each other, but one of them also reaches the old leader.
    cluster.kill(dead);
    cluster.wire.cut_link(old, near);
    cluster.wire.cut_link(old, far);
    let others = [witness, near, far].map(|store| cluster.replica(store, RANGE).unwrap());
    let heir = || others.iter().find(|replica| replica.leader().is_self);
    wait_until("another leader", || heir().is_some()).await;
    put(heir().unwrap(), "k", "w").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_live_leader_is_not_deposed_while_idle() {
    let cluster = Cluster::start().await;
    cluster.put(RANGE, "k", "v").await;
    let before = cluster.leader(RANGE).await.leader();
    pass_periods(&cluster, 30).await;
    let after = cluster.leader(RANGE).await.leader();
    assert_eq!(before, after);
    assert_eq!(cluster.get(RANGE, "k").await.as_deref(), Some(&b"v"[..]));
}

/// Several leases pass without reads, writes or Raft heartbeats. Only liveness heartbeats are sent.
async fn pass_periods(cluster: &Cluster, periods: u64) {
    let (wire, [first, second, third]) = (&cluster.wire, stores());
    let spoken = || {
        let pairs = [(first, second), (second, third), (third, first)];
        pairs.map(|(from, to)| wire.delivered(from, to))
    };
    let begun = spoken();
    wait_until("periods of liveness", || {
        spoken().iter().zip(begun).all(|(now, begun)| now - begun >= periods)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_quiet_leader_reads_by_the_support_of_its_members() {
    let cluster = Cluster::start().await;
    cluster.put(RANGE, "k", "v").await;
    // If the machine stalls, support lapses, and every member must acknowledge again.
    for _ in 0..20 {
        assert!(cluster.get(RANGE, "k").await.is_some());
        pass_periods(&cluster, 10).await;
        let sent = cluster.counted("cribwork_raft_lease_renewals_total");
        pass_periods(&cluster, 10).await;
        let leader = cluster.leader(RANGE).await;
        if leader.try_read().is_some()
            && cluster.counted("cribwork_raft_lease_renewals_total") == sent
        {
            return;
        }
    }
    panic!("no read without a message to the members");
}

#[tokio::test(start_paused = true)]
async fn leadership_is_transferred() {
    let cluster = Cluster::start().await;
    cluster.put(RANGE, "k", "v").await;
    let from = home(&cluster);
    let to = stores().into_iter().find(|store| *store != from).unwrap();
    wait_until("liveness", || cluster.nodes[&from].multi.store_is_live(to)).await;
    cluster.replica(from, RANGE).unwrap().transfer_leader(to).await.unwrap();
    wait_until("the target to serve", || cluster.replica(to, RANGE).unwrap().leader().is_self)
        .await;
    cluster.put(RANGE, "k", "w").await;
    assert_eq!(cluster.get(RANGE, "k").await.as_deref(), Some(&b"w"[..]));
}

/// Polls `call` until it has begun a transfer, and no further: the target's message is not delivered yet.
async fn poll_until_transferring(leader: &Replica, call: &mut Pin<Box<impl Future>>) {
    std::future::poll_fn(|context| {
        assert!(call.as_mut().poll(context).is_pending());
        if leader.is_transferring() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_transfer_ends_the_term_even_if_it_fails() {
    let cluster = Cluster::start().await;
    cluster.put(RANGE, "k", "v").await;
    let ([from, to, _], leader) = (stores(), cluster.leader(RANGE).await);
    wait_until("liveness", || cluster.nodes[&from].multi.store_is_live(to)).await;
    let (term, mut transfer) = (leader.leader().term, Box::pin(leader.transfer_leader(to)));
    poll_until_transferring(&leader, &mut transfer).await;
    assert!(leader.try_read().is_none(), "a leader served a lease read during its transfer");
    cluster.wire.isolate(to);
    assert!(transfer.await.is_err());
    // The target may still get the request, and win regardless of any lease.
    let has_resumed = leader.token().await.is_ok_and(|token| token.term() == term);
    assert!(!has_resumed, "a leader resumed its term after a failed transfer");
    assert!(eventually(|| leader.leader().term > term).await, "a failed transfer never ended");
    cluster.put(RANGE, "k", "w").await;
}

#[tokio::test(start_paused = true)]
async fn a_failed_transfer_ends_although_its_caller_was_cancelled() {
    let cluster = Cluster::start().await;
    cluster.put(RANGE, "k", "v").await;
    let (from, leader) = (home(&cluster), cluster.leader(RANGE).await);
    let to = stores().into_iter().find(|store| *store != from).unwrap();
    wait_until("liveness", || cluster.nodes[&from].multi.store_is_live(to)).await;
    let (term, mut transfer) = (leader.leader().term, Box::pin(leader.transfer_leader(to)));
    poll_until_transferring(&leader, &mut transfer).await;
    cluster.wire.isolate(to);
    drop(transfer);

    assert!(eventually(|| leader.leader().term > term).await, "a cancelled transfer never ended");
    cluster.put(RANGE, "k", "w").await;
    assert_eq!(cluster.get(RANGE, "k").await.as_deref(), Some(&b"w"[..]));
}

#[tokio::test(start_paused = true)]
async fn a_transfer_to_a_dead_store_is_refused_and_harmless() {
    let mut cluster = Cluster::start().await;
    cluster.put(RANGE, "k", "v").await;
    let from = home(&cluster);
    let to = stores().into_iter().find(|store| *store != from).unwrap();
    cluster.kill(to);
    wait_until("the death to be noticed", || !cluster.nodes[&from].multi.store_is_live(to)).await;
    assert!(cluster.replica(from, RANGE).unwrap().transfer_leader(to).await.is_err());
    cluster.put(RANGE, "k", "w").await;
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_transfers_leaderships_first() {
    let cluster = Cluster::start().await;
    cluster.put(RANGE, "k", "v").await;
    let from = home(&cluster);
    let others: Vec<_> = stores().into_iter().filter(|store| *store != from).collect();
    wait_until("liveness", || {
        others.iter().all(|store| cluster.nodes[&from].multi.store_is_live(*store))
    })
    .await;
    cluster.nodes[&from].multi.shutdown().await;
    wait_until("another leader", || {
        others.iter().any(|store| cluster.replica(*store, RANGE).unwrap().leader().is_self)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_closes_the_replicas_although_its_transfers_time_out() {
    let cluster = Cluster::start_tuned(|it| it.transfer_timeout = Duration::from_secs(60)).await;
    cluster.put(RANGE, "k", "v").await;
    let (from, leader) = (home(&cluster), cluster.leader(RANGE).await);
    let multi = &cluster.nodes[&from].multi;
    wait_until("liveness", || stores().iter().all(|it| *it == from || multi.store_is_live(*it)))
        .await;
    let (begun, mut shutdown) = (Instant::now(), Box::pin(multi.shutdown()));
    poll_until_transferring(&leader, &mut shutdown).await;
    cluster.wire.isolate(from);
    shutdown.await;
    assert_eq!(begun.elapsed().as_secs(), 10);
    assert!(multi.replicas().is_empty());
}

/// This spreads the leaderships of one node.
#[tokio::test(start_paused = true)]
async fn a_shutdown_picks_transfer_targets_by_range() {
    let [first, second, third] = stores();
    // Whatever the order in which members came, the third store is the first in line.
    let members = descriptor_on(&[first, third, second]);
    let cluster = Cluster::start_with(|_| {}, vec![members]).await;
    cluster.put(RANGE, "k", "v").await;
    assert_eq!(home(&cluster), first);
    wait_until("liveness", || {
        [second, third].iter().all(|store| cluster.nodes[&first].multi.store_is_live(*store))
    })
    .await;
    cluster.nodes[&first].multi.shutdown().await;
    wait_until("the first in line to lead", || {
        cluster.replica(third, RANGE).unwrap().leader().is_self
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_avoids_a_store_for_six_seconds_after_its_restart() {
    let [first, second, third] = stores();
    let members = descriptor_on(&[first, third, second]);
    let mut cluster = Cluster::start_with(|_| {}, vec![members]).await;
    cluster.put(RANGE, "k", "v").await;
    let [leader, follower] = [first, second].map(|it| cluster.nodes[&it].multi.clone());
    wait_until("liveness", || {
        stores().iter().all(|it| leader.store_is_live(*it) && follower.store_is_live(*it))
    })
    .await;
    assert!(
        !stores().iter().any(|it| leader.store_is_restarting(*it)),
        "a first start is no restart"
    );

    let engine = cluster.kill(third);
    wait_until("the store to be down", || !leader.store_is_live(third)).await;
    cluster.boot(third, engine);
    assert!(cluster.nodes[&third].multi.store_is_restarting(third), "it may lead placement");
    let restarted = Instant::now();
    wait_until("its return", || leader.store_is_live(third) && follower.store_is_live(third)).await;
    leader.shutdown().await;
    let leads = |store| cluster.replica(store, RANGE).unwrap().leader().is_self;
    wait_until("another leader", || leads(second) || leads(third)).await;
    assert!(leads(second));

    wait_until("the period to end", || !follower.store_is_restarting(third)).await;
    assert_eq!(restarted.elapsed().as_secs(), 6);
}

#[tokio::test(start_paused = true)]
async fn a_reset_connection_marks_a_store_as_restarting_only_while_it_is_silent() {
    let [first, second, third] = stores();
    let mut cluster = Cluster::start_with(|_| {}, vec![descriptor_on(&stores())]).await;
    cluster.put(RANGE, "k", "v").await;
    let observer = cluster.nodes[&first].multi.clone();
    wait_until("liveness", || stores().iter().all(|it| observer.store_is_live(*it))).await;

    cluster.kill(third);
    let killed = Instant::now();
    for store in [second, third] {
        observer.handler().on_disconnected(store);
        assert!(observer.store_is_restarting(store));
    }
    wait_until("a heartbeat", || observer.store_is_live(second)).await;
    assert!(!observer.store_is_restarting(second), "the same process is still running");

    wait_until("the period to end", || !observer.store_is_restarting(third)).await;
    assert_eq!(killed.elapsed().as_secs_f64().round() as u64, 6);
}

/// Streams of appends are numbered, and the numbers start over with the process.
#[tokio::test(start_paused = true)]
async fn a_restarted_node_can_lead_again() {
    let mut cluster = Cluster::start().await;
    let [first, second, _] = stores();
    let hand_over = async |cluster: &Cluster, to: StoreId| {
        let from = home(cluster);
        wait_until("liveness", || cluster.nodes[&from].multi.store_is_live(to)).await;
        cluster.replica(from, RANGE).unwrap().transfer_leader(to).await.unwrap();
        cluster.put(RANGE, "k", "v").await;
        assert_eq!(home(cluster), to);
    };
    for number in 0..200 {
        cluster.put(RANGE, &format!("k{number}"), "v").await;
    }
    for to in [second, first, second] {
        hand_over(&cluster, to).await;
    }
    let engine = cluster.kill(first);
    cluster.boot(first, engine);
    cluster.settle(RANGE).await;
    let restarted = Instant::now();
    hand_over(&cluster, first).await;
    assert!(restarted.elapsed() < Duration::from_secs(3), "{:?}", restarted.elapsed());
}
