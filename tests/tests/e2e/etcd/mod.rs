//! The etcd API from outside, through generated gRPC clients and plain HTTP.

mod backups;
mod client;
mod failover;
mod gateway;
mod history;
mod isolation;
mod limits;
mod ports;
mod quorum_loss;
mod rollback;

use std::time::Duration;

use cribwork_tests::{Cluster, wait_until};

use self::client::Etcd;

/// How long any one step may take.
const LIMIT: Duration = Duration::from_secs(60);
/// The settings of a node that serves the namespace `default` on a free port.
pub(crate) const DEFAULT_PORT: &str = "etcd.listen = '127.0.0.1:0'\n";

/// Starts a cluster whose nodes have `settings`, and waits until it serves.
fn cluster_with(nodes: usize, settings: &str) -> Cluster {
    Cluster::configured(nodes, settings).initialised(1)
}

/// Starts a cluster that serves `default`, and connects to its first node.
fn start(nodes: usize) -> (Cluster, Etcd) {
    let mut cluster = cluster_with(nodes, DEFAULT_PORT);
    let etcd = connect(&mut cluster, 0, "default");
    (cluster, etcd)
}

/// Puts a key through the first node's port of `default`.
pub(crate) fn put(cluster: &mut Cluster, key: String, value: Vec<u8>) {
    connect(cluster, 0, "default").put(key, value).unwrap();
}

/// Connects to a node's port of `namespace`, and waits until it serves.
fn connect(cluster: &mut Cluster, node: usize, namespace: &str) -> Etcd {
    let node = cluster.node(node);
    Etcd::connect(&address_in(|| node.log(), namespace)).ready()
}

/// The address that the last process in `log` has announced for `namespace`.
fn address_in(log: impl Fn() -> String, namespace: &str) -> String {
    let announcement = format!("etcd namespace {namespace} on ");
    wait_until("the node announces its etcd port", LIMIT, || {
        let log = log();
        let last_run = log.rsplit("starting cribwork").next().unwrap_or_default();
        let rest = last_run.split_once(&announcement).and_then(|it| it.1.split_once('\n'));
        rest.map(|(address, _)| address.to_owned()).ok_or_else(|| log.clone())
    })
}
