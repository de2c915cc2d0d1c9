//! Scanning for a transaction's locks and records.

use cribwork_proto::errorpb;
use cribwork_proto::kvrpcpb::Op;
use cribwork_types::{KeyRange, Timestamp};

use super::txn::{abandon, put, setup, unlocked};
use crate::Client;
use crate::testing::Fault;

/// Returns the range, key and kind of each result.
async fn found(client: &Client, ts: Timestamp, keys: &KeyRange) -> Vec<(u64, String, Op)> {
    let (mut scan, mut rows) = (client.txn_records(ts, keys), Vec::new());
    while let Some(part) = scan.next().await.unwrap() {
        let range = part.range.get();
        let text = |key: &[u8]| String::from_utf8(key.to_vec()).unwrap();
        rows.extend(part.locks.iter().map(|it| (range, text(&it.key), it.lock_type())));
        rows.extend(part.records.iter().map(|it| (range, text(&it.key), it.op())));
    }
    assert!(scan.next().await.unwrap().is_none(), "it stays at its end");
    rows
}

#[tokio::test(start_paused = true)]
async fn a_record_scan_finds_each_record_once_despite_range_changes() {
    let (cluster, client) = setup().await;
    put(&client, &[("a", "1"), ("f", "1"), ("z", "1")]).await;
    unlocked(&cluster).await;
    let ts = abandon(&cluster, &client, &["b", "e", "f", "z"]).await;
    let row = |range, key: &str| (range, key.to_owned(), Op::Put);
    let all = [row(1, "b"), row(2, "e"), row(2, "f"), row(3, "z")];
    assert_eq!(found(&client, ts, &KeyRange::all()).await, all);
    assert_eq!(found(&client, ts.next(), &KeyRange::all()).await, []);
    let one = KeyRange::new("f", "f\0");
    assert_eq!(found(&client, ts, &one).await, [row(2, "f")]);
    assert_eq!(found(&client, ts, &KeyRange::new("c", "f")).await, [row(2, "e")]);
    assert_eq!(found(&client, ts, &KeyRange::new("f", "c")).await, []);

    // The scan is in the middle of a range, which then splits there, moves, and loses a response.
    let mut scan = client.txn_records(ts, &KeyRange::new("d", ""));
    assert_eq!(scan.next().await.unwrap().unwrap().locks[0].key, "e");
    cluster.split("f", 4);
    cluster.lead(3, 2);
    cluster.fail_next("Traces", Fault::LostResponse);
    cluster.refuse_next("Traces", errorpb::Error::default());
    let mut rest = Vec::new();
    while let Some(part) = scan.next().await.unwrap() {
        rest.extend(part.locks.iter().map(|lock| (part.range.get(), lock.key.clone())));
    }
    assert_eq!(rest, [(4, "f".into()), (3, "z".into())]);
}
