//! One transaction with very many keys. It commits atomically under concurrent reads, and neither side holds more than
//! a few of its requests in memory at a time, apart from what the client must buffer.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cribwork_client::{Client, ClientOptions};
use cribwork_server::TokioRuntime;
use cribwork_tests::{Cluster, Load, Memory, Pulse};
use cribwork_types::{KeyRange, Timestamp};
use tokio::runtime::Handle;

const VALUE_BYTES: usize = 1024;
/// For the commit, and for the locks to go.
const LIMIT: Duration = Duration::from_secs(120);
/// How much a node's memory may grow: memtables, log tails and requests in flight.
const NODE_MIB_MAX: u64 = 256;
/// Rows that one scan asks for.
const PAGE: u32 = 4096;

/// 20 MiB; `CRIBWORK_TEST_LARGE_KEYS=100000` for 100 MiB.
fn keys() -> u32 {
    std::env::var("CRIBWORK_TEST_LARGE_KEYS").ok().and_then(|it| it.parse().ok()).unwrap_or(20_000)
}

/// Evenly spread over all ranges, in order.
fn key(number: u32) -> Bytes {
    Bytes::copy_from_slice(&(number * (u32::MAX / keys())).to_be_bytes())
}

fn value(number: u32) -> Bytes {
    Bytes::from(number.to_be_bytes().repeat(VALUE_BYTES / 4))
}

async fn connect(endpoints: Vec<String>) -> Client {
    let options = ClientOptions { timeout: LIMIT, ..ClientOptions::new(endpoints) };
    Client::connect(options, Arc::new(TokioRuntime::new(Handle::current()))).await.unwrap()
}

/// Repeatedly reads the first and last keys. These reads would resolve the locks if the writer appeared dead.
async fn look_on(endpoints: Vec<String>, pulse: Pulse) {
    let client = connect(endpoints).await;
    while pulse.goes_on() {
        let reader = client.begin().await.unwrap();
        let (last, first) = (reader.get(key(keys() - 1)).await, reader.get(key(0)).await);
        let (last, first) = (last.unwrap(), first.unwrap());
        assert_eq!(first.is_some(), last.is_some(), "all or nothing at {}", reader.start_ts());
        pulse.beat();
    }
}

async fn check_all(client: &Client, commit_ts: Timestamp) {
    let snapshot = client.snapshot(commit_ts);
    let (mut rest, mut number) = (KeyRange::all(), 0);
    loop {
        let rows = snapshot.scan(rest.clone(), PAGE).await.unwrap();
        for row in &rows {
            assert!(*row == (key(number), value(number)), "row {number}");
            number += 1;
        }
        let Some((last, _)) = rows.last() else { break };
        rest.start = Bytes::from([&last[..], &[0]].concat());
    }
    assert_eq!(number, keys());
    assert_eq!(client.snapshot(commit_ts.prev()).scan(KeyRange::all(), 1).await, Ok(Vec::new()));
}

#[test]
fn a_large_transaction_commits_as_a_whole() {
    let mut cluster = Cluster::with_ranges(3, 8);
    let mut load = Load::new();
    let client = load.block_on(connect(cluster.endpoints()));
    load.spawn(|pulse| look_on(cluster.endpoints(), pulse));
    load.wait_for(1, LIMIT);
    let before: Vec<Memory> = cluster.nodes().iter().map(|node| node.memory()).collect();
    let own_before = Memory::own();
    let (commit_ts, took) = load.block_on(async {
        let transaction = client.begin().await.unwrap();
        for number in 0..keys() {
            transaction.put(key(number), value(number)).unwrap();
        }
        let begun = Instant::now();
        (transaction.commit().await.unwrap(), begun.elapsed())
    });
    let own = Memory::own().peak.saturating_sub(own_before.resident) >> 20;
    let nodes = cluster.nodes().iter().zip(&before);
    let nodes: Vec<u64> =
        nodes.map(|(node, before)| (node.memory().peak - before.resident) >> 20).collect();
    eprintln!("{} keys in {took:?}; MiB of memory: client {own}, nodes {nodes:?}", keys());
    // Not the client: it shares its process with other tests.
    assert!(nodes.iter().all(|mib| *mib < NODE_MIB_MAX), "{nodes:?}");
    load.wait_for(2, LIMIT);
    load.block_on(check_all(&client, commit_ts));
    load.finish();
}
