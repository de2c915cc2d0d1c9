//! The bulk writer and the retry policy.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::limits::VALUE_BYTES_MAX;
use cribwork_types::{KeyRange, Runtime};

use super::{BulkError, BulkRow, BulkWriter, Expiry, Retry};
use crate::testing::{Cluster, Fault, TestRuntime, bytes};
use crate::{Client, ClientError};

fn put(key: &'static str, value: &'static str) -> BulkRow {
    BulkRow { key: bytes(key), value: Some(bytes(value)), ..BulkRow::default() }
}

fn delete(key: &'static str) -> BulkRow {
    BulkRow { key: bytes(key), ..BulkRow::default() }
}

/// All pairs, as `key=value`.
async fn contents(client: &Client, is_raw: bool) -> String {
    let pairs = match is_raw {
        true => client.raw().scan(KeyRange::all(), 100).await,
        false => {
            client.snapshot(client.timestamp().await.unwrap()).scan(KeyRange::all(), 100).await
        }
    };
    let pair =
        |(key, value): &(Bytes, Bytes)| format!("{}={}", key.escape_ascii(), value.escape_ascii());
    pairs.unwrap().iter().map(pair).collect::<Vec<_>>().join(" ")
}

#[tokio::test(start_paused = true)]
async fn a_late_raw_write_overwrites_nothing() {
    let cluster = Cluster::new(&["m"]);
    let client = cluster.client().await;
    let writer = BulkWriter::new(&client, true);
    for request in ["RawBatchPut", "RawBatchPut", "RawBatchDelete"] {
        cluster.fail_next(request, Fault::LostRequest);
    }
    writer.write(&[put("a", "old"), put("b", "old"), put("c", "old")]).await.unwrap();
    writer.write(&[delete("x")]).await.unwrap();
    assert_eq!(contents(&client, true).await, "a=old b=old c=old");
    writer.write(&[put("a", "new"), delete("c"), put("x", "new")]).await.unwrap();
    cluster.deliver_late().await;
    let found = contents(&client, true).await;
    assert_eq!(found, "a=new b=old x=new", "a late attempt overwrote a later write");
}

#[tokio::test(start_paused = true)]
async fn a_late_transaction_overwrites_nothing_and_needs_no_split() {
    let cluster = Cluster::new(&[]);
    let client = cluster.client().await;
    let writer = BulkWriter::new(&client, false);
    cluster.fail_next("Prewrite", Fault::LostRequest);
    writer.write(&[put("a", "old")]).await.unwrap();
    writer.write(&[put("a", "new")]).await.unwrap();
    cluster.deliver_late().await;
    assert_eq!((&*contents(&client, false).await, cluster.sent("SplitRegion")), ("a=new", 0));
}

#[tokio::test(start_paused = true)]
async fn a_large_batch_commits_without_locks_and_its_last_row_for_a_key_wins() {
    let cluster = Cluster::new(&["3000"]);
    let client = cluster.client().await;
    let row = |number: u32| BulkRow { key: format!("{number:04}").into(), ..put("", "new") };
    let mut rows = vec![put("0001", "old"), put("9998", "old")];
    rows.extend((0..9999).rev().map(row));
    rows.push(delete("0000"));
    BulkWriter::new(&client, false).write(&rows).await.unwrap();
    assert_eq!((cluster.sent("Prewrite"), cluster.sent("Commit")), (3, 0));
    let snapshot = client.snapshot(client.timestamp().await.unwrap());
    let pairs = snapshot.scan(KeyRange::all(), 10_000).await.unwrap();
    assert_eq!((pairs.len(), &pairs[0].0[..]), (9998, &b"0001"[..]));
    assert!(pairs.iter().all(|(_, value)| value == "new"));
}

#[tokio::test(start_paused = true)]
async fn only_the_range_of_a_lost_request_is_split_and_only_once() {
    let cluster = Cluster::new(&["m"]);
    let client = cluster.client().await;
    cluster.fail_next("RawBatchPut", Fault::LostResponse);
    cluster.fail_next("SplitRegion", Fault::LostResponse);
    let rows = [put("a", "1"), put("b", "2"), put("x", "3"), put("y", "4")];
    BulkWriter::new(&client, true).write(&rows).await.unwrap();
    assert_eq!(contents(&client, true).await, "a=1 b=2 x=3 y=4");
    assert_eq!(cluster.ranges.lock().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_raw_write_that_cannot_be_fenced_is_not_repeated() {
    let cluster = Cluster::new(&[]);
    let writer = BulkWriter::new(&cluster.client().await, true);
    cluster.fail_next("RawBatchPut", Fault::LostRequest);
    cluster.fail_next("SplitRegion", Fault::Denied);
    let outcome = writer.write(&[put("b", "2"), put("a", "1")]).await;
    let sent = cluster.sent("RawBatchPut");
    assert_eq!(sent, 1, "a raw write was repeated although it may still arrive");
    let Err(BulkError::Failed(ClientError::Unknown { why, .. })) = outcome else {
        panic!("{outcome:?}")
    };
    assert!(why.contains(r#"keys "a" to "b" may still take effect until range 1"#), "{why}");
    assert!(why.contains("lacks the right"), "{why}");
}

#[tokio::test(start_paused = true)]
async fn the_policy_repeats_no_raw_call_of_unknown_outcome() {
    let cluster = Cluster::new(&[]);
    let raw = cluster.client().await.raw();
    cluster.fail_next("RawPut", Fault::LostRequest);
    let outcome = Retry::new(&*cluster.runtime).run(|| raw.put("a", "1")).await;
    assert!(matches!(outcome, Err(ClientError::Unknown { .. })), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn the_policy_ends_at_its_limits_and_at_a_permanent_error() {
    let runtime = TestRuntime::new();
    let attempts = async |retry: Retry<'_>, error: ClientError| {
        let count = AtomicU32::new(0);
        let fail = || async {
            count.fetch_add(1, Ordering::Relaxed);
            Err::<(), _>(error.clone())
        };
        assert_eq!(retry.run(fail).await, Err(error.clone()));
        count.into_inner()
    };
    let unknown = || ClientError::Unknown { what: "commit", why: String::new() };
    assert_eq!(attempts(Retry::new(&*runtime), ClientError::Finished).await, 1);
    assert_eq!(runtime.now(), Duration::ZERO);
    assert_eq!(attempts(Retry::until(&*runtime, Duration::from_secs(10)), unknown()).await, 10);
    assert_eq!(attempts(Retry::new(&*runtime), unknown()).await, 6);
}

#[tokio::test(start_paused = true)]
async fn the_last_row_of_a_key_wins_and_a_key_that_is_due_is_deleted() {
    let client = Cluster::new(&[]).client().await;
    let writer = BulkWriter::new(&client, true);
    writer.write(&[put("due", "0")]).await.unwrap();
    let due = BulkRow { expiry: Expiry::At(client.now()), ..put("due", "1") };
    let rows = [put("a", "1"), delete("a"), delete("b"), put("b", "1"), put("b", "2"), due];
    writer.write(&rows).await.unwrap();
    assert_eq!(contents(&client, true).await, "b=2");
}

#[tokio::test(start_paused = true)]
async fn a_refused_row_is_named_and_the_rows_before_it_are_written() {
    let client = Cluster::new(&[]).client().await;
    let large = BulkRow { value: Some(vec![0; VALUE_BYTES_MAX + 1].into()), ..delete("d") };
    let rows = [put("a", "1"), put("b", "1"), put("c", "1"), large, put("a", "2")];
    let outcome = BulkWriter::new(&client, false).write(&rows).await;
    let Err(BulkError::Refused { row: 3, error, .. }) = outcome else { panic!("{outcome:?}") };
    assert!(error.to_string().contains(r#"cannot write the key "d""#), "{error}");
    assert_eq!(contents(&client, false).await, "a=1 b=1 c=1");
}
