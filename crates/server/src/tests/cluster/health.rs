//! Health checks of whole nodes, for faults that only a test in the same process can cause.

use std::time::Duration;

use cribwork_health::{Prober, ProblemKind, Survey, Verdict, judge};
use cribwork_multiraft::{DiskUsage, ReplicaState};
use cribwork_testkit::wait_until_blocking;
use cribwork_types::{Cf, RangeId, WriteBatch};

use super::Cluster;

impl Cluster {
    fn survey(&self) -> Survey {
        let node = &self.nodes[0];
        let (prober, limit) = (Prober::new(node.node().runtime()), Duration::from_secs(2));
        node.wait(prober.survey(&[self.configs[0].listen.clone()], limit, limit * 4))
    }

    /// The values of a metric on the nodes that have it.
    fn gauges(&self, name: &str) -> Vec<String> {
        let pages = self.nodes.iter().map(|node| node.http("/metrics").1);
        let value = |line: &str| Some(line.strip_prefix(name)?.strip_prefix(' ')?.to_owned());
        pages.filter_map(|page| page.lines().find_map(value)).collect()
    }
}

#[test]
fn a_replica_that_takes_no_entries_is_not_healthy_although_its_store_is_up() {
    let cluster = Cluster::ready(3, 1);
    wait_until_blocking("healthy", || cluster.gauges("cribwork_cluster_healthy") == ["1"]);
    let range = RangeId(1);
    let leader = (0..3).find(|at| cluster.leads(*at, range)).unwrap();
    let is_follower = |at: &usize| *at != leader && !cluster.leads(*at, RangeId::PLACEMENT);
    let stuck = (0..3).find(is_follower).unwrap();
    // The disk itself has free space, so the store reports nothing wrong.
    let multi = |at: usize| cluster.nodes[at].node().multi().unwrap();
    multi(stuck).set_disk_usage(DiskUsage::Spent);
    let replica = multi(leader).replica(range).unwrap();
    cluster.nodes[leader].wait(async {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, "k", "v");
        replica.propose(&replica.token().await.unwrap(), batch).await.unwrap();
    });

    wait_until_blocking("placement counts it", || {
        cluster.gauges("cribwork_cluster_ranges_under_replicated") == ["1"]
    });
    assert_eq!(cluster.gauges("cribwork_cluster_problems{kind=\"lagging\"}"), ["1"]);
    let survey = cluster.survey();
    let health = judge(&survey);
    assert_eq!(health.verdict, Verdict::Degraded, "{health:?}");
    let store = cluster.store(stuck).get();
    assert_eq!(
        (health.problems[0].kind, health.problems[0].store),
        (ProblemKind::Lagging, Some(store))
    );
    let status = survey.placement.unwrap().status;
    assert_eq!((status.nodes_up, status.under_replicated), (3, 1));

    let caught_up = |at: usize| cluster.nodes[at].http("/ready?caught-up");
    wait_until_blocking("only the stuck node is behind, although it is ready", || {
        let (status, body) = caught_up(stuck);
        let is_behind = status == 503 && body.contains("catching up in");
        is_behind && cluster.nodes[stuck].http("/ready").0 == 200 && caught_up(leader).0 == 200
    });

    multi(stuck).set_disk_usage(DiskUsage::Enough);
    wait_until_blocking("the node is no longer behind", || caught_up(stuck).0 == 200);
    wait_until_blocking("it has caught up", || {
        judge(&cluster.survey()).verdict == Verdict::Healthy
    });
    drop(replica);
    cluster.shutdown();
}

#[test]
fn checks_and_scrapes_wake_no_quiesced_replica() {
    // A store campaigns one lease after it starts, for the ranges of peers that have not started yet. The leaders are
    // then balanced, and a range whose leader has moved stays active for minutes.
    let cluster =
        Cluster::fresh_with(3, |it| it.raft.lease = Duration::from_secs(4)).initialised(30);
    let live = || -> usize {
        let replicas = cluster.nodes.iter().map(|node| node.node().multi().unwrap().replicas());
        let is_live = |it: &&std::sync::Arc<cribwork_multiraft::Replica>| {
            it.range_id() != RangeId::PLACEMENT && it.state() == ReplicaState::Live
        };
        replicas.map(|replicas| replicas.iter().filter(is_live).count()).sum()
    };
    wait_until_blocking("all ranges are quiesced", || {
        cluster.gauges("cribwork_cluster_healthy") == ["1"] && live() == 0
    });
    assert_eq!(judge(&cluster.survey()).summary, "3 nodes, 31 ranges");
    assert_eq!(cluster.gauges("cribwork_node_leaderless_ranges"), ["0"; 3]);
    wait_until_blocking("caught up", || cluster.nodes[0].http("/ready?caught-up").0 == 200);
    assert_eq!(live(), 0);
    cluster.shutdown();
}
