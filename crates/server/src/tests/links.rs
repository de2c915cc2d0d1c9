//! Cut links and planned stops, in memory and on a paused clock.

use std::sync::Arc;
use std::time::Duration;

use cribwork_client::{Client, ClientOptions, GrpcConnector};
use cribwork_engine::MemoryEngine;
use cribwork_proto::is_planned_stop;
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_testkit::{TestRuntime, wait_until_within};
use cribwork_transport::Connector;
use cribwork_types::StoreId;
use futures::future::join_all;
use tempfile::TempDir;

use super::harness::config;
use super::loopback::Loopback;
use crate::net::NodeDial;
use crate::{Config, Node, NodeOptions, RunningNode};

/// Each node takes two ports.
const ADDRESSES: [&str; 3] = ["127.0.0.1:1", "127.0.0.1:3", "127.0.0.1:5"];

fn networks() -> [Loopback; 3] {
    let network = Loopback::default();
    [(); 3].map(|()| network.neighbour())
}

async fn start(networks: &[Loopback; 3], dir: &TempDir) -> Vec<RunningNode> {
    let mut nodes = Vec::new();
    for network in networks {
        let config = Config { join: ADDRESSES.map(str::to_owned).into(), ..config(dir.path()) };
        let options = NodeOptions {
            engine: Some(MemoryEngine::new()),
            runtime: TestRuntime::new(),
            network: Arc::new(network.clone()),
            ..NodeOptions::new(config)
        };
        nodes.push(Node::start(options).await.unwrap());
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
            client.raw().put(vec![key], "value").await.unwrap();
        }
    }
    stopping.await.unwrap().unwrap();
    let ended = idle.message().await.unwrap_err();
    assert!(is_planned_stop(&ended), "{ended}");
}
