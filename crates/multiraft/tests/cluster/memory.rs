//! The limits on a store's memory. The clock is paused.

use std::time::Duration;

use cribwork_multiraft::RaftMemory;
use cribwork_types::RangeId;
use futures::future::join_all;

use crate::harness::{Cluster, RANGE, pass};
use crate::waking::ranges;

/// The largest memory of one store's instances while [`RANGE`] is written for over a minute.
async fn peak_instance_bytes(cluster: &Cluster) -> usize {
    let mut peak = 0;
    for number in 0..600 {
        cluster.put(RANGE, "k", &number.to_string()).await;
        pass(Duration::from_millis(130)).await;
        let used = cluster.nodes.values().map(|node| node.multi.memory_used().instances);
        peak = used.fold(peak, usize::max);
    }
    peak
}

/// Sets each limit to its lowest value.
fn exhaust_limits(cluster: &Cluster) {
    cluster.nodes.values().for_each(|node| node.multi.set_memory_limits(RaftMemory::default()));
}

#[tokio::test(start_paused = true)]
async fn instances_within_their_limit_are_kept() {
    let cluster = Cluster::start().await;
    assert!(peak_instance_bytes(&cluster).await > 512 << 10);
    assert_eq!(cluster.counted("cribwork_raft_replaced_total"), 0);
}

#[tokio::test(start_paused = true)]
async fn grown_instances_are_replaced_without_an_election() {
    let cluster = Cluster::start().await;
    exhaust_limits(&cluster);
    let leader = cluster.leader(RANGE).await;
    let term = leader.leader().term;
    let peak = peak_instance_bytes(&cluster).await;
    assert!(peak <= 256 << 10, "{peak} bytes");
    assert_eq!((leader.leads(), leader.leader().term), (true, term));
    assert_eq!(cluster.get(RANGE, "k").await.unwrap(), "599");
    cluster.settle(RANGE).await;
}

#[tokio::test(start_paused = true)]
async fn all_ranges_advance_under_the_lowest_limits() {
    let cluster = Cluster::start_with(|_| {}, ranges(4)).await;
    exhaust_limits(&cluster);
    let names: Vec<_> = (0..4).map(|it| (RangeId(it + 1), format!("k{it:03}x"))).collect();
    for _ in 0..10 {
        join_all(names.iter().map(|(range, name)| cluster.put(*range, name, "v"))).await;
    }
    for (range, _) in &names {
        cluster.settle(*range).await;
    }
}
