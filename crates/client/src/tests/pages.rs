//! Reads whose responses would be too large for one message.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cribwork_proto::errorpb;
use cribwork_types::KeyRange;
use cribwork_types::limits::SCAN_LIMIT_MAX;

use super::txn::{put, setup, unlocked};
use crate::testing::bytes;
use crate::{ClientError, KvPair, ReadFrom};

/// Two thousand rows of 1 KB over all three ranges, in order.
fn rows() -> Vec<KvPair> {
    let key = |number: usize| format!("{}{number:04}", ["a", "f", "z"][number / 700]);
    (0..2000).map(|number| (key(number).into(), Bytes::from(vec![b'v'; 1000]))).collect()
}

#[tokio::test(start_paused = true)]
async fn large_rows_are_read_as_small_ones_are() {
    let (cluster, client) = setup().await;
    let (rows, raw) = (rows(), client.raw());
    let transaction = client.begin().await.unwrap();
    rows.iter().for_each(|(key, value)| transaction.put(key.clone(), value.clone()).unwrap());
    let snapshot = client.snapshot(transaction.commit().await.unwrap());
    raw.batch_put(rows.clone()).await.unwrap();
    cluster.data.lock().response_bytes_max = Some(100_000);

    let (all, keys) = (KeyRange::all, || rows.iter().map(|(key, _)| key.clone()));
    assert!(snapshot.scan(all(), 10_000).await.unwrap() == rows);
    assert!(snapshot.scan(all(), 1234).await.unwrap() == rows[..1234]);
    assert!(snapshot.batch_get(keys()).await.unwrap() == rows);
    assert!(raw.scan(all(), 10_000).await.unwrap() == rows);
    assert!(raw.batch_get(keys()).await.unwrap() == rows);
    let reverse: Vec<_> = rows.iter().rev().cloned().collect();
    assert!(snapshot.reverse_scan(all(), 10_000).await.unwrap() == reverse);
    assert!(raw.reverse_scan(all(), 1234).await.unwrap() == reverse[..1234]);
}

#[tokio::test(start_paused = true)]
async fn a_paged_scan_holds_one_page_and_resumes_after_errors() {
    let (cluster, client) = setup().await;
    let rows = rows();
    let transaction = client.begin().await.unwrap();
    rows.iter().for_each(|(key, value)| transaction.put(key.clone(), value.clone()).unwrap());
    let snapshot = client.snapshot(transaction.commit().await.unwrap());
    unlocked(&cluster).await;
    cluster.data.lock().response_bytes_max = Some(100_000);

    let (mut scan, mut seen) =
        (snapshot.scan_pages(KeyRange::new("a0001", "")), rows[..1].to_vec());
    while let Some(page) = scan.next().await.unwrap() {
        assert!((1..=100).contains(&page.len()), "{}", page.len());
        seen.extend(page);
        if seen.len() > 500 && cluster.ranges.lock().len() == 3 {
            cluster.split("a0650", 4);
            cluster.data.lock().response_bytes_max = Some(1);
            assert!(matches!(scan.next().await, Err(ClientError::Refused { .. })));
            cluster.data.lock().response_bytes_max = Some(100_000);
        }
    }
    assert!(seen == rows);
    assert_eq!((scan.next().await, scan.next().await), (Ok(None), Ok(None)));

    let mut scan = snapshot.scan_pages(KeyRange::new("", "f0800")).keys_only();
    let mut keys = Vec::new();
    while let Some(page) = scan.next().await.unwrap() {
        assert!(page.iter().all(|(_, value)| value.is_empty()));
        keys.extend(page.into_iter().map(|(key, _)| key));
    }
    assert!(keys.iter().eq(rows[..800].iter().map(|(key, _)| key)));
}

#[tokio::test(start_paused = true)]
async fn a_paged_scan_includes_the_transactions_writes() {
    let (cluster, client) = setup().await;
    let mut expected: BTreeMap<Bytes, Bytes> = rows().into_iter().collect();
    let transaction = client.begin().await.unwrap();
    rows().into_iter().for_each(|(key, value)| transaction.put(key, value).unwrap());
    transaction.commit().await.unwrap();
    unlocked(&cluster).await;
    cluster.data.lock().response_bytes_max = Some(100_000);

    let transaction = client.begin().await.unwrap();
    let mut scan = transaction.scan_pages(KeyRange::all());
    let mut seen = scan.next().await.unwrap().expect("a page");
    // Write ahead of the scan: empty pages, more rows than fit in a page, and a changed row.
    for (key, _) in &rows()[700..1400] {
        transaction.delete(key.clone()).unwrap();
        expected.remove(key);
    }
    let own = (0..2 * SCAN_LIMIT_MAX).map(|number| format!("g{number:05}"));
    for key in own.chain(["z1999".to_owned()]) {
        transaction.put(key.clone(), "own").unwrap();
        expected.insert(key.into(), bytes("own"));
    }
    while let Some(page) = scan.next().await.unwrap() {
        assert!((1..=SCAN_LIMIT_MAX as usize + 100).contains(&page.len()), "{}", page.len());
        seen.extend(page);
    }
    assert!(seen.into_iter().eq(expected));

    let mut scan = transaction.scan_pages(KeyRange::new("g", "h")).keys_only();
    let page = scan.next().await.unwrap().expect("a page");
    assert!(page.iter().all(|(_, value)| value.is_empty()));
    transaction.rollback();
    assert_eq!(scan.next().await, Err(ClientError::Finished));
}

#[tokio::test(start_paused = true)]
async fn followers_are_asked_first_and_leaders_where_they_cannot_help() {
    let (cluster, client) = setup().await;
    let ts = put(&client, &[("a", "1")]).await;
    unlocked(&cluster).await;
    for from in [ReadFrom::Any, ReadFrom::Settled] {
        let snapshot = client.snapshot(ts).read_from(from);
        cluster.log.lock().clear();
        for _ in 0..30 {
            assert_eq!(snapshot.get("a").await, Ok(Some(bytes("1"))));
        }
        let stores: BTreeSet<u64> = cluster.log.lock().iter().map(|(store, _)| *store).collect();
        assert_eq!(stores, BTreeSet::from([1, 2, 3]));
        for _ in 0..5 {
            cluster.log.lock().clear();
            let data_is_not_ready = Some(errorpb::DataIsNotReady::default());
            let error = errorpb::Error { data_is_not_ready, ..Default::default() };
            cluster.refuse_next("Get", error);
            assert_eq!(snapshot.get("a").await, Ok(Some(bytes("1"))));
            assert_eq!(cluster.log.lock()[1..], [(1, "Get")]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_single_oversized_row_is_a_permanent_error() {
    let (cluster, client) = setup().await;
    put(&client, &[("a", "1"), ("b", "2")]).await;
    client.raw().put("a", "1").await.unwrap();
    cluster.data.lock().response_bytes_max = Some(1);
    let snapshot = client.snapshot(client.timestamp().await.unwrap());
    let refusals = [
        snapshot.scan(KeyRange::all(), 10).await,
        snapshot.batch_get(["a", "b"]).await,
        client.raw().scan(KeyRange::all(), 10).await,
        client.raw().batch_get(["a"]).await,
    ];
    for refusal in refusals {
        let Err(error @ ClientError::Refused { retryable: false, .. }) = refusal else {
            panic!("{refusal:?}")
        };
        assert!(!error.is_transaction_retryable());
    }
}
