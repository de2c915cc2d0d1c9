//! Tests of several nodes that initialise, join and run a cluster.

mod admin;
mod expiry;
mod health;
mod usage;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use cribwork_multiraft::RaftError;
use cribwork_proto::cribwork::admin::{Operator, TransferLeaderOperator, operator};
use cribwork_rpc::ServerError;
use cribwork_testkit::wait_until_blocking;
use cribwork_types::{Cf, RangeId, StoreId, WriteBatch, key};
use tempfile::TempDir;

use super::harness::{TestNode, config, free_addresses};
use crate::Config;

struct Cluster {
    _dir: TempDir,
    configs: Vec<Config>,
    nodes: Vec<TestNode>,
}

fn configs(dir: PathBuf, count: usize) -> Vec<Config> {
    let join = free_addresses(count);
    let one = |(at, address): (usize, &String)| Config {
        listen: address.clone(),
        join: join.clone(),
        ..config(&dir.join(at.to_string()))
    };
    join.iter().enumerate().map(one).collect()
}

impl Cluster {
    /// Fresh nodes that know each other.
    fn fresh(count: usize) -> Self {
        Self::fresh_with(count, |_| {})
    }

    fn fresh_with(count: usize, adjust: fn(&mut Config)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut configs = configs(dir.path().to_owned(), count);
        configs.iter_mut().for_each(adjust);
        let nodes = configs.iter().map(TestNode::start).collect();
        Self { _dir: dir, configs, nodes }
    }

    fn ready(count: usize, ranges: u32) -> Self {
        Self::fresh(count).initialised(ranges)
    }

    /// A slow disk, which other tests can cause, moves no leader.
    fn initialised(self, ranges: u32) -> Self {
        self.nodes[0].init(ranges).unwrap();
        self.nodes.iter().for_each(TestNode::wait_ready);
        let is_set = |node: &TestNode| {
            node.wait(node.node().place().unwrap().config("slow_sync", Some("0s"))).is_ok()
        };
        wait_until_blocking("the placement leader has the setting", || {
            self.nodes.iter().any(is_set)
        });
        self
    }

    fn store(&self, at: usize) -> StoreId {
        self.nodes[at].node().identity().unwrap().1
    }

    fn leads(&self, at: usize, range: RangeId) -> bool {
        let multi = self.nodes[at].node().multi().unwrap();
        multi.replica(range).is_some_and(|replica| replica.leader().is_self)
    }

    /// Runs a consistency check on a range's leader. Returns the leader's node and the inconsistent stores, or `None`
    /// unless all three replicas take part.
    fn compare(&self, range: RangeId) -> Option<(usize, Vec<u64>)> {
        let leader = (0..3).find(|at| self.leads(*at, range))?;
        let node = &self.nodes[leader];
        let checker = node.node().state().running().unwrap().checker.clone();
        let found = node.wait(checker.compare(range)).ok()?;
        let present = found.replicas.iter().filter(|it| it.missing.is_empty()).count();
        (present == 3).then_some((leader, found.differing_stores))
    }

    fn has_counted_a_difference(&self, at: usize) -> bool {
        let (_, metrics) = self.nodes[at].http("/metrics");
        let name = "cribwork_verify_differing_total ";
        metrics.lines().find_map(|line| line.strip_prefix(name)).expect("a counter") != "0"
    }

    /// Writes a row of range 1 to one store only.
    fn damage(&self, at: usize) {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Default, "b", "only on this store");
        self.nodes[at].node().state().engine.write(&batch).unwrap();
    }

    /// Undoes [`Cluster::damage`].
    fn repair(&self, at: usize) {
        let mut batch = WriteBatch::new();
        batch.delete(Cf::Default, "b");
        self.nodes[at].node().state().engine.write(&batch).unwrap();
    }

    /// Whether the placement driver's explanation of range 1 contains `words`.
    fn explains(&self, words: &str) -> bool {
        self.nodes.iter().any(|node| {
            let place = &node.node().state().running().unwrap().pd;
            let explained = place.explain_range(RangeId(1)).map(|it| it.decisions);
            explained.unwrap_or_default().iter().any(|it| it.summary.contains(words))
        })
    }

    fn shutdown(self) {
        // One at a time: each node transfers its leaderships to the remaining ones.
        self.nodes.into_iter().for_each(TestNode::shutdown);
    }
}

#[test]
fn three_nodes_share_the_ranges_and_follow_placement() {
    let cluster = Cluster::ready(3, 4);
    for at in 0..3 {
        assert_eq!(cluster.store(at), StoreId(at as u64 + 1), "in the order of the join list");
        assert_eq!(cluster.nodes[at].node().multi().unwrap().replicas().len(), 6);
    }
    let leader = (0..3).find(|at| cluster.leads(*at, RangeId(1))).unwrap();
    let target = (leader + 1) % 3;
    let state = cluster.nodes[leader].node().state();
    state.running().unwrap().heartbeat.execute(vec![Operator {
        step: Some(operator::Step::TransferLeader(TransferLeaderOperator {
            range: 1,
            to_store: cluster.store(target).get(),
        })),
    }]);
    wait_until_blocking("leadership moves", || cluster.leads(target, RangeId(1)));
    cluster.shutdown();
}

#[test]
fn a_split_takes_ids_from_placement_and_happens_everywhere() {
    let cluster = Cluster::ready(3, 1);
    let bound = Bytes::from(key::encode(b"m"));
    let leader = (0..3).find(|at| cluster.leads(*at, RangeId(1))).unwrap();
    let running = cluster.nodes[leader].node().state().running().unwrap();
    let split = |epoch| running.ranges.split_at_epoch(RangeId(1), epoch, bound.clone());
    let old = running.multi.replica(RangeId(1)).unwrap().descriptor().epoch;
    let (left, right) = cluster.nodes[leader].wait(split(old)).unwrap();
    assert_eq!((left.span.end.clone(), right.id), (bound.clone(), RangeId(3)));
    let late = cluster.nodes[leader].wait(split(old)).unwrap_err();
    assert!(matches!(late, ServerError::Raft(RaftError::EpochChanged { .. })), "{late}");
    for node in &cluster.nodes {
        let multi = node.node().multi().unwrap();
        let here = || multi.replica(right.id).is_some_and(|it| *it.descriptor() == right);
        wait_until_blocking("the right side is everywhere", here);
        node.wait_ready();
    }
    let group = RaftError::RangeNotFound { range: RangeId::PLACEMENT, store: running.store() };
    let refused = running.ranges.split_at_epoch(RangeId::PLACEMENT, old, bound);
    let refused = cluster.nodes[leader].wait(refused).unwrap_err();
    assert_eq!(refused.to_string(), group.to_string());
    cluster.shutdown();
}

#[test]
fn leaders_move_before_a_node_stops_and_the_cluster_survives_a_full_restart() {
    let mut cluster = Cluster::ready(3, 4);
    let last = cluster.nodes.pop().unwrap();
    last.shutdown();
    for range in 0..6 {
        let found = || (0..2).any(|at| cluster.leads(at, RangeId(range)));
        wait_until_blocking("the others lead", found);
    }
    while let Some(node) = cluster.nodes.pop() {
        node.shutdown();
    }
    cluster.nodes = cluster.configs.iter().map(TestNode::start).collect();
    cluster.nodes.iter().for_each(TestNode::wait_ready);
    cluster.shutdown();
}

#[test]
fn a_placement_leader_whose_clock_jumps_transfers_leadership_and_timestamps_stay_correct() {
    let cluster = Cluster::ready(3, 1);
    let leader = (0..3).find(|at| cluster.leads(*at, RangeId::PLACEMENT)).unwrap();
    let node = &cluster.nodes[leader];
    let right = cluster.nodes[(leader + 1) % 3].node().state().runtime.clone();
    let check_time = || {
        let ts = node.timestamp();
        assert!(ts.physical_ms().abs_diff(right.wall_ms()) < 60_000, "{ts}");
    };
    node.set_clock_ahead(Duration::from_secs(24 * 60 * 60));
    check_time();
    wait_until_blocking("another node leads placement", || {
        (0..3).any(|at| at != leader && cluster.leads(at, RangeId::PLACEMENT))
    });
    check_time();
    let (_, metrics) = node.http("/metrics");
    let name = "cribwork_placement_clock_refused_total ";
    let count = metrics.lines().find_map(|line| line.strip_prefix(name)).expect("a counter");
    assert_ne!(count, "0");
    cluster.shutdown();
}

#[test]
fn a_node_that_comes_back_under_another_address_is_found() {
    let mut cluster = Cluster::ready(3, 1);
    let moved = cluster.nodes.pop().unwrap();
    moved.shutdown();
    let mut config = cluster.configs[2].clone();
    config.listen = free_addresses(1).remove(0);
    let moved = TestNode::start(&config);
    moved.wait_ready();
    for other in &cluster.nodes {
        let addresses = other.node().state().addresses.clone();
        let known = || addresses.get(StoreId(3)).is_some_and(|it| it.address == config.listen);
        wait_until_blocking("the new address is known", known);
    }
    cluster.nodes.push(moved);
    cluster.shutdown();
}

/// Restarts the nodes from `first` on under the `addresses`, and waits until all nodes know them.
fn move_nodes(cluster: &mut Cluster, first: usize, addresses: &[String]) {
    cluster.nodes.drain(first..).for_each(TestNode::shutdown);
    for (config, address) in cluster.configs[first..].iter_mut().zip(addresses) {
        config.listen.clone_from(address);
        config.join.extend_from_slice(addresses);
        cluster.nodes.push(TestNode::start(config));
    }
    let current: BTreeSet<_> = cluster.configs.iter().map(|it| it.listen.clone()).collect();
    for node in &cluster.nodes {
        let book = node.node().state().addresses.clone();
        wait_until_blocking("the node and the placement driver have the new addresses", || {
            book.placement_agrees() && book.all().iter().all(|it| current.contains(&it.address))
        });
        node.wait_ready();
    }
}

#[test]
fn nodes_that_all_restart_under_new_addresses_find_each_other() {
    let mut cluster = Cluster::ready(3, 1);
    move_nodes(&mut cluster, 0, &free_addresses(3));
    cluster.shutdown();
}

#[test]
fn a_running_node_finds_a_majority_that_has_moved() {
    let mut cluster = Cluster::ready(3, 1);
    let later = free_addresses(2);
    cluster.nodes.remove(0).shutdown();
    cluster.configs[0].join.extend_from_slice(&later);
    cluster.nodes.insert(0, TestNode::start(&cluster.configs[0]));
    cluster.nodes[0].wait_ready();
    move_nodes(&mut cluster, 1, &later);
    cluster.shutdown();
}

#[test]
fn init_refuses_a_list_with_a_member_of_a_cluster_and_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let old = TestNode::start(&config(&dir.path().join("old")));
    old.init(1).unwrap();
    let address = old.node().advertised().to_owned();
    let fresh = TestNode::start(&config(&dir.path().join("fresh")));
    let state = fresh.node().state();
    let gathered = fresh.wait(state.gather_stores(&[address]));
    let error = gathered.unwrap_err();
    assert!(matches!(error, ServerError::InitRefused { .. }), "{error}");
    assert_eq!(state.records.plan().unwrap(), None);
    assert_eq!(state.records.identity().unwrap(), None);
    fresh.shutdown();
    old.shutdown();
}

#[test]
fn placement_begins_in_as_many_zones_as_it_has_members() {
    let dir = tempfile::tempdir().unwrap();
    let mut configs = configs(dir.path().to_owned(), 4);
    for (config, zone) in configs.iter_mut().zip(["a", "a", "b", "c"]) {
        config.zone = zone.to_owned();
    }
    let nodes: Vec<TestNode> = configs.iter().map(TestNode::start).collect();
    let plan = nodes[0].wait(nodes[0].node().state().begin_init(1)).unwrap();
    assert_eq!(plan.placement_members, [1, 3, 4].map(StoreId));
    let addresses: Vec<&str> = plan.stores.iter().map(|store| store.address.as_str()).collect();
    assert_eq!(addresses, [0, 2, 3, 1].map(|at: usize| configs[at].listen.as_str()));
    // The last store gets no plan, so it sends no heartbeat.
    let state = nodes[0].node().state();
    for store in &plan.stores[..3] {
        nodes[0].wait(state.send_plan(&plan, store, Duration::MAX)).unwrap();
    }
    let mut stores = None;
    nodes[0].wait_until("placement has a leader", || {
        stores = nodes.iter().find_map(|it| it.node().place()?.store_infos().ok());
        stores.is_some()
    });
    let zones: Vec<String> = stores.unwrap().into_iter().map(|store| store.zone).collect();
    assert_eq!(zones, ["a", "a", "b", "c"]);
    nodes.into_iter().for_each(TestNode::shutdown);
}

#[test]
fn init_waits_for_nodes_that_start_late() {
    let dir = tempfile::tempdir().unwrap();
    let configs = configs(dir.path().to_owned(), 2);
    let first = TestNode::start(&configs[0]);
    std::thread::scope(|scope| {
        let made = scope.spawn(|| first.init(1));
        let second = TestNode::start(&configs[1]);
        assert_eq!(made.join().unwrap().unwrap(), 2);
        second.wait_ready();
        second.shutdown();
    });
    first.shutdown();
}

/// The coordinator dies after persisting the plan but before sending it. The next `init` resumes with that plan.
#[test]
fn an_unfinished_initialisation_is_resumed_with_the_same_plan() {
    let dir = tempfile::tempdir().unwrap();
    let configs = configs(dir.path().to_owned(), 2);
    let (first, second) = (TestNode::start(&configs[0]), TestNode::start(&configs[1]));
    let state = first.node().state();
    let plan = first.wait(state.begin_init(3)).unwrap();
    let answer = first.wait(async { state.identify_response() }).unwrap();
    assert_eq!((answer.cluster_id, answer.store_id), (plan.cluster.get(), 0));
    first.shutdown();
    let first = TestNode::start(&configs[0]);
    assert_eq!(first.node().identity(), None);
    assert_eq!(first.init(16).unwrap(), 4, "the stored plan counts, not the new number");
    assert_eq!(first.node().identity().unwrap().0, plan.cluster);
    second.wait_ready();
    assert!(matches!(first.init(3), Err(ServerError::AlreadyInitialised { .. })));
    assert!(matches!(second.init(3), Err(ServerError::AlreadyInitialised { .. })));
    second.shutdown();
    first.shutdown();
}

/// Otherwise it could vote a second time under its old store id.
#[test]
fn a_store_that_lost_its_data_during_initialisation_does_not_get_its_id_again() {
    let dir = tempfile::tempdir().unwrap();
    let configs = configs(dir.path().to_owned(), 3);
    let [first, second, third]: [TestNode; 3] =
        configs.iter().map(TestNode::start).collect::<Vec<_>>().try_into().ok().unwrap();
    let state = first.node().state();
    let plan = first.wait(state.begin_init(1)).unwrap();
    let deadline = state.runtime.now() + Duration::from_secs(10);
    first.wait(state.send_plan(&plan, &plan.stores[1], deadline)).unwrap();
    assert_eq!(second.node().identity().unwrap().1, StoreId(2));
    second.shutdown();
    let empty = Config { data_dir: dir.path().join("empty"), ..configs[1].clone() };
    let second = TestNode::start(&empty);
    first.init(1).unwrap();
    let heartbeat = &state.running().unwrap().heartbeat;
    wait_until_blocking("a placement leader", || heartbeat.placement_leader().is_some());
    assert_eq!(second.node().identity(), None);
    for node in [second, third, first] {
        node.shutdown();
    }
}

#[test]
fn one_of_several_concurrent_initialisations_wins_everywhere() {
    let cluster = Cluster::fresh(3);
    let results: Vec<Result<u32, ServerError>> = std::thread::scope(|scope| {
        let threads: Vec<_> =
            cluster.nodes.iter().map(|node| scope.spawn(|| node.init(2))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    let won = results.iter().filter(|result| result.is_ok()).count();
    assert_eq!(won, 1, "{results:?}");
    cluster.nodes.iter().for_each(TestNode::wait_ready);
    let clusters: BTreeSet<_> =
        cluster.nodes.iter().map(|node| node.node().identity().unwrap().0).collect();
    assert_eq!(clusters.len(), 1);
    let stores: BTreeSet<_> = (0..3).map(|at| cluster.store(at)).collect();
    assert_eq!(stores.len(), 3);
    cluster.shutdown();
}

#[test]
fn a_new_node_registers_and_survives_a_restart() {
    let cluster = Cluster::ready(3, 1);
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.join = vec![cluster.configs[2].listen.clone()];
    let new_node = TestNode::start(&config);
    new_node.wait(new_node.node().wait_member());
    new_node.wait_ready();
    let identity = new_node.node().identity().unwrap();
    assert_eq!(identity.1, StoreId(4));
    new_node.shutdown();
    let new_node = TestNode::start(&config);
    new_node.wait_ready();
    assert_eq!(new_node.node().identity(), Some(identity));
    new_node.shutdown();
    cluster.shutdown();
}

#[test]
fn a_decommissioned_store_is_not_ready_and_its_node_rejoins_as_a_new_store() {
    let cluster = Cluster::ready(3, 1);
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(&dir.path().join("old"));
    config.listen = free_addresses(1).remove(0);
    config.join = vec![cluster.configs[2].listen.clone()];
    let node = TestNode::start(&config);
    node.wait(node.node().wait_member());
    wait_until_blocking("the store has left", || {
        cluster.nodes.iter().any(|other| {
            let place = other.node().state().running().unwrap().pd.clone();
            other.wait(place.decommission(StoreId(4))).is_ok_and(|progress| progress.done)
        })
    });
    wait_until_blocking("it is nobody's peer, and has none", || {
        let peers = |node: &TestNode| node.node().multi().unwrap().peers().len();
        cluster.nodes.iter().all(|member| peers(member) == 2) && peers(&node) == 0
    });
    node.wait(node.node().place().unwrap().tso(1)).expect("it still forwards requests");
    node.shutdown();
    let node = TestNode::start(&config);
    wait_until_blocking("it says so when it is started again", || {
        let (status, body) = node.http("/ready");
        status == 503 && body.contains("store 4 was decommissioned")
    });
    node.shutdown();
    config.data_dir = dir.path().join("new");
    let node = TestNode::start(&config);
    node.wait(node.node().wait_member());
    node.wait_ready();
    assert_eq!(node.node().identity().unwrap().1, StoreId(5));
    node.shutdown();
    cluster.shutdown();
}

#[test]
fn the_consistency_check_covers_all_groups_and_quarantines_an_inconsistent_replica() {
    let cluster = Cluster::ready(3, 1);
    for range in [RangeId::PLACEMENT, RangeId(1)] {
        wait_until_blocking("all replicas take part", || {
            let found = cluster.compare(range);
            assert!(found.iter().all(|(_, stores)| stores.is_empty()), "{range}: {found:?}");
            found.is_some()
        });
    }
    cluster.damage(1);
    wait_until_blocking("the difference is found", || {
        let Some((leader, stores)) = cluster.compare(RangeId(1)) else { return false };
        assert_eq!(stores, [cluster.store(1).get()]);
        assert!(cluster.has_counted_a_difference(leader));
        true
    });
    wait_until_blocking("the replica that differs does not lead", || {
        !cluster.leads(1, RangeId(1)) && cluster.explains("it stays")
    });
    let serves_no_reads = || {
        let replica = cluster.nodes[1].node().multi().unwrap().replica(RangeId(1));
        replica.is_some_and(|replica| replica.is_inconsistent())
    };
    wait_until_blocking("the replica is quarantined", serves_no_reads);
    cluster.repair(1);
    wait_until_blocking("the quarantine is lifted", || {
        let equal = cluster.compare(RangeId(1)).is_some_and(|(_, stores)| stores.is_empty());
        equal && !serves_no_reads()
    });
    cluster.shutdown();
}

#[test]
fn the_background_check_finds_an_inconsistent_replica() {
    let cluster = Cluster::ready(3, 1);
    wait_until_blocking("all replicas are there, and equal", || {
        cluster.compare(RangeId(1)).is_some_and(|(_, stores)| stores.is_empty())
    });
    cluster.damage(1);
    wait_until_blocking("the check in the background counts it", || {
        cluster.nodes.iter().for_each(TestNode::end_long_pauses);
        (0..3).any(|at| cluster.has_counted_a_difference(at))
    });
    cluster.shutdown();
}

#[test]
fn an_inconsistent_replica_is_replaced_if_the_setting_allows_it() {
    let cluster = Cluster::ready(3, 1);
    wait_until_blocking("the setting is changed", || {
        cluster.nodes.iter().any(|node| {
            let place = node.node().state().running().unwrap().pd.clone();
            node.wait(place.config("replace_differing", Some("on"))).is_ok()
        })
    });
    let replica = || {
        let multi = cluster.nodes[1].node().multi().unwrap();
        multi.replica(RangeId(1)).map(|replica| replica.replica_id())
    };
    let before = replica().expect("a replica everywhere");
    cluster.damage(1);
    wait_until_blocking("the difference is found", || {
        cluster.compare(RangeId(1)).is_some_and(|(_, stores)| !stores.is_empty())
    });
    wait_until_blocking("the replica is removed", || replica() != Some(before));
    wait_until_blocking("another replica takes its place", || {
        replica().is_some_and(|now| now != before)
    });
    wait_until_blocking("all are equal", || {
        cluster.compare(RangeId(1)).is_some_and(|(_, stores)| stores.is_empty())
    });
    assert!(cluster.explains("remove it and re-replicate the range"));
    cluster.shutdown();
}

#[test]
fn a_node_finds_a_placement_leader_that_has_joined_while_it_was_down() {
    let mut cluster = Cluster::ready(3, 1);
    let stores: Vec<StoreId> = (0..3).map(|at| cluster.store(at)).collect();
    cluster.nodes.pop().unwrap().shutdown();
    let dir = tempfile::tempdir().unwrap();
    let join = cluster.configs[0].join.clone();
    let listen = free_addresses(1).remove(0);
    cluster.nodes.push(TestNode::start(&Config { listen, join, ..config(dir.path()) }));
    // The new store replaces the stopped one, and the two others are drained.
    wait_until_blocking("the new node is the placement leader", || {
        for node in &cluster.nodes {
            let Some(driver) = node.node().place() else { continue };
            node.wait(driver.config("repair_after", Some("5s"))).ok();
            node.wait(driver.drain(stores[0], false)).ok();
            node.wait(driver.drain(stores[1], false)).ok();
        }
        cluster.nodes[2].node().multi().is_some() && cluster.leads(2, RangeId::PLACEMENT)
    });
    let returned = TestNode::start(&cluster.configs[2]);
    let heartbeat = &returned.node().state().running().unwrap().heartbeat;
    wait_until_blocking("the returning node has found the placement leader", || {
        heartbeat.placement_leader().is_some()
    });
}
