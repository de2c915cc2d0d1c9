//! Stores that answer probes, but are slow to serve requests or never do.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::{KeyRange, Runtime};

use crate::testing::{Cluster, Fault};
use crate::{Client, ClientError, ClientOptions, Database, KvPair};

const SECOND: Duration = Duration::from_secs(1);

/// A client that still takes store 1 for the leader, which is stuck and has been replaced.
async fn behind_a_stuck_store() -> (Arc<Cluster>, Client) {
    let cluster = Cluster::new(&[]);
    let options = ClientOptions { timeout: 60 * SECOND, ..ClientOptions::new(["fake"]) };
    let client = cluster.client_with(options).await;
    client.raw().get("a").await.unwrap();
    cluster.stuck.lock().push(1);
    cluster.lead(1, 2);
    (cluster, client)
}

async fn fill(client: &Client, count: usize) -> Vec<KvPair> {
    let row = |number: usize| (Bytes::from(format!("k{number:04}")), Bytes::from("v"));
    let rows: Vec<KvPair> = (0..count).map(row).collect();
    client.raw().batch_put(rows.clone()).await.unwrap();
    rows
}

#[tokio::test(start_paused = true)]
async fn a_stuck_store_costs_one_attempt_and_no_write_is_repeated() {
    let (cluster, client) = behind_a_stuck_store().await;
    assert_eq!(client.raw().get("a").await, Ok(None));
    assert!(cluster.runtime.now() < 4 * SECOND, "{:?}", cluster.runtime.now());

    let (cluster, client) = behind_a_stuck_store().await;
    let outcome = client.raw().put("a", "1").await;
    assert!(matches!(outcome, Err(ClientError::Unknown { .. })), "{outcome:?}");
    assert_eq!(cluster.sent("RawPut"), 1);
    client.raw().put("a", "2").await.unwrap();
    assert!(cluster.runtime.now() < 4 * SECOND, "{:?}", cluster.runtime.now());
}

#[tokio::test(start_paused = true)]
async fn short_calls_leave_a_stuck_store() {
    let (cluster, client) = behind_a_stuck_store().await;
    let raw = Database::from(client).with_timeout(SECOND / 10).raw();
    while raw.get("a").await.is_err() {
        assert!(cluster.runtime.now() < SECOND, "the client stays with the stuck store");
    }
}

#[tokio::test(start_paused = true)]
async fn a_longer_timeout_lets_a_slow_request_finish() {
    let cluster = Cluster::new(&[]);
    let options = ClientOptions { timeout: 30 * SECOND, ..ClientOptions::new(["fake"]) };
    let client = cluster.client_with(options).await;
    let rows = fill(&client, 1).await;
    cluster.row_delay_ms.store(4000, Ordering::Relaxed);
    assert_eq!(client.raw().scan(KeyRange::all(), 1).await, Ok(rows));
}

#[tokio::test(start_paused = true)]
async fn a_page_that_is_too_slow_or_too_large_is_read_in_parts() {
    let cluster = Cluster::new(&[]);
    let client = cluster.client().await;
    let rows = fill(&client, 2000).await;
    cluster.fail_next("RawScan", Fault::TooLarge);
    assert!(client.raw().scan(KeyRange::all(), 2000).await.unwrap() == rows);

    // A first page takes longer than a whole call may.
    cluster.row_delay_ms.store(10, Ordering::Relaxed);
    let (mut scan, mut seen) = (client.raw().scan_pages(KeyRange::all()), Vec::new());
    while let Some(page) = scan.next().await.unwrap() {
        seen.extend(page);
    }
    assert!(seen == rows);
}
