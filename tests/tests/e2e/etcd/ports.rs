//! The flags of the etcd ports, and the ports of `dev` and `demo`.

use std::net::TcpListener;
use std::path::Path;

use cribwork_tests::{Cluster, Process, Turn, http_get, run, wait_until};
use serde_json::json;
use tempfile::TempDir;
use tonic::Code;

use super::client::Etcd;
use super::{DEFAULT_PORT, LIMIT, address_in};

/// Starts `command` with free gRPC and HTTP ports.
fn spawn(command: &str, data: &Path, flags: &str) -> Process {
    let line = format!("{command} --listen 127.0.0.1:0 --http 127.0.0.1:0 {flags} --data-dir");
    let args: Vec<_> = line.split_whitespace().chain(data.to_str()).collect();
    Process::start(&args)
}

#[test]
fn wrong_flags_are_refused_before_anything_is_written() {
    let directory = TempDir::new().unwrap();
    let data = directory.path().join("data");
    for (flags, remedy) in [
        ("--etcd-listen 0.0.0.0:0", "--etcd-advertise"),
        ("--etcd-advertise a.example:1", "--etcd-listen"),
        ("--etcd-namespace Events=127.0.0.1:0", "lower-case"),
        ("--etcd-namespace 127.0.0.1:0", "NAME=LISTEN"),
        ("--etcd-listen 127.0.0.1:0 --etcd-namespace default=127.0.0.1:0", "configured twice"),
        ("--etcd-listen 127.0.0.1:1 --etcd-namespace a=127.0.0.1:1", "its own port"),
        ("--etcd-progress-interval soon", "CRIBWORK_ETCD_PROGRESS_INTERVAL"),
    ] {
        spawn("start", &data, flags).wait(LIMIT).fails(64, &["CW-SERVER-CONFIG", remedy]);
    }
    assert!(!data.exists());
}

#[test]
fn a_port_that_was_asked_for_is_not_replaced() {
    let (directory, taken) = (TempDir::new().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let address = taken.local_addr().unwrap().to_string();
    let mut node = spawn("dev", directory.path(), &format!("--etcd-listen {address}"));
    node.wait(LIMIT).fails(1, &["CW-SERVER-LISTEN", &address]);
}

#[test]
fn printed_etcd_settings_make_a_configuration_file() {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("node.toml");
    let line = "start --print-config --etcd-listen a:1 --etcd-namespace e=a:2,b:2 \
                --etcd-progress-interval 5s";
    let args: Vec<_> = line.split_whitespace().collect();
    std::fs::write(&file, run(&args, LIMIT).ok()).unwrap();
    let args = ["start", "--print-config", "--config", file.to_str().unwrap(), "--output", "json"];
    let settings = run(&args, LIMIT).json();
    assert_eq!(settings["etcd.listen"], "a:1");
    assert_eq!(settings["etcd.namespaces"], json!(["e=a:2,b:2"]));
    assert_eq!(settings["etcd.progress-interval"], "5s");
}

#[test]
fn a_port_serves_from_init_until_shutdown() {
    let settings = format!("{DEFAULT_PORT}etcd.advertise = 'db.example:2379'");
    let mut cluster = Cluster::configured(1, &settings);
    let node = cluster.node(0);
    let address = address_in(|| node.log(), "default");
    let statuses = || ["/livez", "/readyz", "/health"].map(|it| http_get(&address, it).unwrap().0);
    let etcd = Etcd::connect(&address);
    let refusal = etcd.put("k", "v").unwrap_err();
    assert!(refusal.code() == Code::Unavailable && refusal.message().contains("cribwork init"));
    assert_eq!(statuses(), [200, 503, 503]);

    cluster.init(1).ok();
    let etcd = etcd.ready();
    assert_eq!(statuses(), [200; 3]);
    assert_eq!(etcd.put("k", "v").unwrap(), 2);
    assert_eq!(etcd.client_urls(), ["http://db.example:2379"]);

    let mut watcher = etcd.watch(0);
    cluster.node(0).stop("TERM").ok();
    assert!(watcher.response().is_err());
}

#[test]
fn dev_nodes_run_side_by_side() {
    let (_turn, directory) = (Turn::take(), TempDir::new().unwrap());
    let nodes = ["a", "b"].map(|name| spawn("dev", &directory.path().join(name), ""));
    for node in &nodes {
        let address = address_in(|| node.stderr(), "default");
        let has_explained = node.stderr().contains("127.0.0.1:2379 is taken");
        assert_eq!(has_explained, address != "127.0.0.1:2379", "{}", node.stderr());
        assert_eq!(Etcd::connect(&address).ready().put("k", "v").unwrap(), 2);
    }
}

#[test]
fn the_demo_stays_with_an_etcd_port_on_every_node() {
    let _turn = Turn::take();
    let mut demo = Process::start(&["demo", "--duration", "1s", "--ranges", "2", "--stay"]);
    let endpoints = wait_until("the demo prints a command", LIMIT, || {
        let said = demo.stderr();
        let rest = said.split_once("etcdctl --endpoints ").and_then(|it| it.1.split_once(' '));
        rest.map(|(endpoints, _)| endpoints.to_owned()).ok_or_else(|| said.clone())
    });
    let put = |url: &str| Etcd::connect(url.strip_prefix("http://").unwrap()).ready().put("k", "v");
    let revisions: Result<Vec<_>, _> = endpoints.split(',').map(put).collect();
    assert_eq!(revisions.unwrap(), [2, 3, 4]);
    demo.signal("INT");
    demo.wait(LIMIT).ok();
}
