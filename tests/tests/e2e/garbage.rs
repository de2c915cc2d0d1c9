//! The room of versions that nobody can read comes back, and readers hardly notice.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cribwork_client::{Client, ClientOptions};
use cribwork_server::TokioRuntime;
use cribwork_tests::{Cluster, Load, wait_until};
use tokio::runtime::Handle;

const KEYS: u32 = 1000;
const VALUE_BYTES: usize = 128;
const LIMIT: Duration = Duration::from_secs(240);

/// Each key is written anew so often; more for a measurement.
fn versions() -> usize {
    std::env::var("CRIBWORK_TEST_VERSIONS").ok().and_then(|it| it.parse().ok()).unwrap_or(60)
}

fn key(number: u32) -> Bytes {
    Bytes::copy_from_slice(&(number * (u32::MAX / KEYS)).to_be_bytes())
}

async fn write_all(client: &Client, version: usize) {
    let transaction = client.begin().await.unwrap();
    for number in 0..KEYS {
        let value = format!("{version:08}").repeat(VALUE_BYTES / 8);
        transaction.put(key(number), value).unwrap();
    }
    transaction.commit().await.unwrap();
}

/// Estimated bytes of all ranges.
fn size_bytes(cluster: &Cluster) -> u64 {
    let ranges = cluster.json(&["ranges"]);
    ranges.as_array().unwrap().iter().filter_map(|range| range["size_bytes"].as_u64()).sum()
}

/// The 99th percentile of `count` reads.
async fn read(client: &Client, count: u32) -> Duration {
    let mut times = Vec::new();
    for number in 0..count {
        let begun = Instant::now();
        let snapshot = client.snapshot(client.timestamp().await.unwrap());
        assert!(snapshot.get(key(number * 7 % KEYS)).await.unwrap().is_some());
        times.push(begun.elapsed());
    }
    times.sort_unstable();
    times[times.len() * 99 / 100]
}

#[test]
fn the_room_of_old_versions_comes_back() {
    let cluster = Cluster::with_ranges(3, 1);
    let clients = Load::new();
    let client = clients.block_on(async {
        let runtime = Arc::new(TokioRuntime::new(Handle::current()));
        Client::connect(ClientOptions::new(cluster.endpoints()), runtime).await.unwrap()
    });
    for version in 0..versions() {
        clients.block_on(write_all(&client, version));
    }
    let live = u64::from(KEYS) * (VALUE_BYTES as u64 + 40);
    let mut full = 0;
    wait_until("the sizes to be known", LIMIT, || {
        let before = std::mem::replace(&mut full, size_bytes(&cluster));
        if full > 2 * live && full == before { Ok(()) } else { Err(format!("{full} bytes")) }
    });
    let quiet = clients.block_on(read(&client, 2000));
    let ts = clients.block_on(client.timestamp()).unwrap();
    assert_eq!(clients.block_on(client.update_gc_safe_point(ts)).unwrap(), ts);
    let mut busy = Duration::ZERO;
    let begun = Instant::now();
    wait_until("the room to come back", LIMIT, || {
        busy = busy.max(clients.block_on(read(&client, 2000)));
        match size_bytes(&cluster) {
            size if size <= 2 * live => Ok(()),
            size => Err(format!("{size} bytes of {full}, {live} are alive")),
        }
    });
    let (took, count) = (begun.elapsed(), versions());
    eprintln!(
        "{count} versions, {full} bytes: {took:?}; p99 of reads {quiet:?}, {busy:?} meanwhile"
    );
}
