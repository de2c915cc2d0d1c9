//! The start of a cluster, cut links and planned stops, in memory and on a paused clock.

use std::sync::Arc;
use std::time::Duration;

use cribwork_client::{Client, ClientOptions, GrpcConnector};
use cribwork_engine::MemoryEngine;
use cribwork_net::NodeDial;
use cribwork_proto::addressee::Addressee;
use cribwork_proto::cribwork::coordinator::CommitRequest;
use cribwork_proto::cribwork::coordinator::coordinator_client::CoordinatorClient;
use cribwork_proto::cribwork::monitor::ReportRequest;
use cribwork_proto::cribwork::monitor::monitor_client::MonitorClient;
use cribwork_proto::is_planned_stop;
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_testkit::{TestRuntime, wait_until_within};
use cribwork_transport::Connector;
use cribwork_types::{FeatureLevel, StoreId};
use futures::future::join_all;
use tempfile::TempDir;

use super::harness::config;
use super::loopback::Loopback;
use crate::{Config, Node, NodeOptions, RunningNode};

/// Each node takes two ports.
const ADDRESSES: [&str; 3] = ["127.0.0.1:1", "127.0.0.1:3", "127.0.0.1:5"];

fn networks() -> [Loopback; 3] {
    let network = Loopback::default();
    [(); 3].map(|()| network.neighbour())
}

/// Starts a node with an empty store.
async fn start_node(network: &Loopback, address: &str, dir: &TempDir) -> RunningNode {
    let (listen, join) = (address.to_owned(), ADDRESSES.map(str::to_owned).into());
    let options = NodeOptions {
        engine: Some(MemoryEngine::new()),
        runtime: TestRuntime::new(),
        network: Arc::new(network.clone()),
        ..NodeOptions::new(Config { listen, join, ..config(dir.path()) })
    };
    Node::start(options).await.unwrap()
}

async fn start(networks: &[Loopback; 3], dir: &TempDir) -> Vec<RunningNode> {
    let mut nodes = Vec::new();
    for (network, address) in networks.iter().zip(ADDRESSES) {
        nodes.push(start_node(network, address, dir).await);
    }
    nodes[0].init(3).await.unwrap();
    nodes
}

async fn within_ten_seconds(condition: impl FnMut() -> bool) -> bool {
    let limit = Duration::from_secs(10);
    tokio::time::timeout(limit, wait_until_within(limit * 2, "a condition", condition))
        .await
        .is_ok()
}

#[tokio::test(start_paused = true)]
async fn a_ready_node_of_a_new_cluster_has_every_feature() {
    let dir = TempDir::new().unwrap();
    let nodes = start(&networks(), &dir).await;
    let is_ready = |node: &&RunningNode| {
        let (level, is_ready) = (node.multi().unwrap().features(), node.readiness().is_ok());
        assert!(level == Some(FeatureLevel::OWN) || (level.is_none() && !is_ready), "{level:?}");
        is_ready
    };
    assert!(within_ten_seconds(|| nodes.iter().filter(is_ready).count() == nodes.len()).await);
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_becomes_ready_although_one_store_never_reports() {
    let dir = TempDir::new().unwrap();
    let mut nodes = start(&networks(), &dir).await;
    nodes.remove(2).halt().await;
    assert!(within_ten_seconds(|| nodes.iter().all(|node| node.readiness().is_ok())).await);
    assert_eq!(nodes[0].multi().unwrap().features(), Some(FeatureLevel(0)));
}

#[tokio::test(start_paused = true)]
async fn a_commit_waits_for_the_feature_level() {
    let dir = TempDir::new().unwrap();
    let mut nodes = start(&networks(), &dir).await;
    nodes.remove(2).halt().await;
    assert!(within_ten_seconds(|| nodes.iter().all(|node| node.readiness().is_ok())).await);
    let channel = nodes[1].state().connector.connect(ADDRESSES[0]).await.unwrap();
    let refusal =
        CoordinatorClient::new(channel).commit(CommitRequest::default()).await.unwrap_err();
    assert!(
        refusal.message().contains("until all nodes support it"),
        "an older store may get a receipt"
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_relays_only_to_its_members() {
    let dir = TempDir::new().unwrap();
    let nodes = start(&networks(), &dir).await;
    assert!(within_ten_seconds(|| nodes.iter().all(|node| node.readiness().is_ok())).await);
    let channel = nodes[1].state().connector.connect(ADDRESSES[0]).await.unwrap();
    let report = async |address| {
        let relayed = Addressee::default().through(channel.clone(), address).unwrap();
        MonitorClient::new(relayed).report(ReportRequest::default()).await
    };
    for address in ADDRESSES {
        assert_eq!(report(address).await.unwrap().into_inner().node.unwrap().address, address);
    }
    let refusal = report("127.0.0.1:2").await.unwrap_err();
    assert!(refusal.message().contains("not a store of this cluster"), "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn a_cut_link_is_tunnelled_until_it_works_again() {
    let (networks, dir) = (networks(), TempDir::new().unwrap());
    *networks[2].blocked.lock() = ADDRESSES[0].to_owned();
    let nodes = start(&networks, &dir).await;
    let hears_third = || nodes[0].multi().unwrap().store_is_live(StoreId(3));
    let is_whole = || hears_third() && nodes.iter().all(|node| node.readiness().is_ok());
    assert!(within_ten_seconds(is_whole).await, "a node behind one cut link stayed cut off");
    nodes[2].place().unwrap().tso(1).await.unwrap();
    let routes = || Vec::from_iter(nodes.iter().flat_map(|node| node.state().tunnels.routes()));
    assert_eq!(routes(), [(StoreId(1), StoreId(2))]);
    networks[2].blocked.lock().clear();
    assert!(within_ten_seconds(|| routes().is_empty() && is_whole()).await);
}

#[tokio::test(start_paused = true)]
async fn a_new_store_is_reached_at_the_address_of_a_tunnelled_one() {
    for stays_cut in [false, true] {
        let (networks, dir) = (networks(), TempDir::new().unwrap());
        *networks[1].blocked.lock() = ADDRESSES[2].to_owned();
        let mut nodes = start(&networks, &dir).await;
        join_all(nodes.iter().map(RunningNode::wait_ready)).await;
        let lost = nodes.remove(2);
        let reaches = |store| nodes[1].multi().unwrap().round_trip_to(store).is_some();
        let routes = || nodes[1].state().tunnels.routes();
        assert!(within_ten_seconds(|| reaches(StoreId(3))).await);
        assert_eq!(routes(), [(StoreId(3), StoreId(1))]);

        lost.halt().await;
        if !stays_cut {
            networks[1].blocked.lock().clear();
        }
        let new = start_node(&networks[2], ADDRESSES[2], &dir).await;
        new.wait_member().await;
        let (_, store) = new.identity().unwrap();
        let expected = Vec::from_iter(stays_cut.then_some((store, StoreId(1))));
        let is_reached = within_ten_seconds(|| reaches(store) && routes() == expected).await;
        assert!(is_reached, "the route to a lost store cut off its successor: {:?}", routes());
    }
}

#[tokio::test(start_paused = true)]
async fn a_planned_stop_fails_no_write_and_says_that_streams_ended_cleanly() {
    let (networks, dir) = (networks(), TempDir::new().unwrap());
    let mut nodes = start(&networks, &dir).await;
    join_all(nodes.iter().map(RunningNode::wait_ready)).await;
    let mut store = TikvClient::new(networks[0].connect(ADDRESSES[0]).await.unwrap());
    let mut idle = store.batch_commands(futures::stream::pending()).await.unwrap().into_inner();
    let (options, runtime) = (ClientOptions::new(ADDRESSES), TestRuntime::new());
    let connector =
        GrpcConnector::new(runtime.clone(), options.connect_timeout, options.attempt_timeout)
            .with_dial(Arc::new(NodeDial(Arc::new(networks[0].clone()))));
    let client = Client::connect_with(options, Arc::new(connector), runtime).await.unwrap();
    let stopping = tokio::spawn(nodes.remove(0).shutdown());
    let mut pace = tokio::time::interval(Duration::from_millis(5));
    while !stopping.is_finished() {
        pace.tick().await;
        for key in [0x10_u8, 0x80, 0xF0] {
            let begun = tokio::time::Instant::now();
            client.raw().put(vec![key], "value").await.unwrap();
            assert!(begun.elapsed() < Duration::from_millis(1500), "a planned stop paused writes");
        }
    }
    stopping.await.unwrap().unwrap();
    let ended = idle.message().await.unwrap_err();
    assert!(is_planned_stop(&ended), "{ended}");
}
