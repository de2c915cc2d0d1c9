//! Transactions that write two keys, in one range or in two: three whole nodes in one process, each with its own RocksDB
//! and thread, and a client that reaches them through gRPC. Transactions do not conflict.

#![forbid(unsafe_code)]

use std::net::TcpListener;
use std::path::Path;

use cribwork_benches::{Host, spread, system};
use cribwork_client::{AdminClient, Client};
use cribwork_server::{Config, Node, NodeOptions, RunningNode};
use criterion::{BenchmarkId, Throughput};

const VALUE: &str = "a balance";
/// The first bytes of a transaction's two keys. The cluster has two ranges, which meet at 0x80.
const CASES: [(&str, [u8; 2]); 2] = [("one_range", [0x10, 0x20]), ("two_ranges", [0x10, 0x90])];

fn main() {
    system("commit", |group| {
        group.throughput(Throughput::Elements(1));
        let directory = tempfile::tempdir().expect("a temporary directory");
        let addresses = free_addresses();
        let nodes = [0, 1, 2].map(|index| start(index, &addresses, directory.path()));
        let host = Host::start();
        let client = host.run(connect(addresses));
        for (name, prefixes) in CASES {
            for committers in [1, 16] {
                let workers = vec![host.handle().clone(); committers];
                group.bench_function(BenchmarkId::new(name, committers), |bencher| {
                    bencher.iter_custom(|commits| {
                        let client = client.clone();
                        spread(&workers, commits, move |_, number| {
                            commit(client.clone(), prefixes, number)
                        })
                    });
                });
            }
        }
        host.run(async move { client.wait_for_cleanup().await });
        for (node, host) in nodes {
            host.run(async move { node.shutdown().await.expect("a clean shutdown") });
        }
    });
}

fn free_addresses() -> [String; 3] {
    let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
    listeners.map(|listener| listener.local_addr().expect("it is bound").to_string())
}

fn start(index: usize, addresses: &[String], directory: &Path) -> (RunningNode, Host) {
    let config = Config {
        data_dir: directory.join(index.to_string()),
        listen: addresses[index].clone(),
        http: "127.0.0.1:0".to_owned(),
        join: addresses.to_vec(),
        ..Config::default()
    };
    let host = Host::start();
    let node = host.run(async move { Node::start(NodeOptions::new(config)).await });
    (node.expect("an empty directory"), host)
}

async fn connect(addresses: [String; 3]) -> Client {
    let admin = AdminClient::from_endpoints(addresses.clone()).expect("valid addresses");
    admin.init(2).await.expect("a new cluster");
    Client::connect_to(addresses).await.expect("an initialised cluster")
}

async fn commit(client: Client, prefixes: [u8; 2], number: u64) {
    let txn = client.begin().await.expect("a timestamp");
    for prefix in prefixes {
        txn.put([&[prefix][..], &number.to_be_bytes()].concat(), VALUE).expect("a small write");
    }
    txn.commit().await.expect("no conflict");
}
