//! Large transactions: each of their requests is bounded in size.

use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::Op;
use cribwork_types::KeyRange;

use super::txn::{abandon, setup, unlocked};
use crate::testing::{Fault, bytes};
use crate::{ClientError, Mode, Progress, TransactionOptions};

/// Over all three ranges.
fn key(number: u32, bytes: usize) -> Bytes {
    let prefix = ["a", "f", "z"][number as usize % 3];
    Bytes::from(format!("{prefix}{number:0>bytes$}"))
}

#[tokio::test(start_paused = true)]
async fn it_is_sent_in_parts() {
    let (cluster, client) = setup().await;
    // 3 MB of values, then 3 MB of keys.
    for (key_bytes, value_bytes) in [(8, 1000), (8000, 1)] {
        cluster.log.lock().clear();
        let transaction = client.begin().await.unwrap();
        let value = Bytes::from(vec![b'v'; value_bytes]);
        let count = 3_000_000 / (key_bytes + value_bytes) as u32;
        for number in 0..count {
            transaction.put(key(number, key_bytes), value.clone()).unwrap();
        }
        let commit_ts = transaction.commit().await.unwrap();
        unlocked(&cluster).await;
        // Each lock names the primary, so that long keys count twice.
        let parts = if key_bytes > 1000 { 12..18 } else { 6..12 };
        assert!(parts.contains(&cluster.sent("Prewrite")), "{}", cluster.sent("Prewrite"));
        let commits = cluster.sent("Commit");
        assert!(if key_bytes > 1000 { commits >= 6 } else { commits == 3 }, "{commits}");
        let rows = client.snapshot(commit_ts).scan(KeyRange::all(), 10_000).await.unwrap();
        assert!(rows.iter().filter(|row| row.0.len() == key_bytes + 1).count() == count as usize);
        assert_eq!(client.snapshot(commit_ts.prev()).get(key(0, key_bytes)).await, Ok(None));
    }
}

#[tokio::test(start_paused = true)]
async fn each_lock_names_the_primary_however_long_that_is() {
    let (cluster, client) = setup().await;
    let transaction = client.begin().await.unwrap();
    transaction.put(key(0, 5000), "primary").unwrap();
    (1..3000).for_each(|number| transaction.put(key(number, 9), "1").unwrap());
    transaction.commit().await.unwrap();
    let sent = cluster.sent("Prewrite");
    assert!((3000 * 5000 / (512 << 10)..40).contains(&sent), "{sent}");
    unlocked(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn nothing_is_locked_before_the_primary() {
    let (cluster, client) = setup().await;
    for (mode, request) in [(Mode::Optimistic, "Prewrite"), (Mode::Pessimistic, "PessimisticLock")]
    {
        let options = TransactionOptions { mode, ..Default::default() };
        let transaction = client.begin_with(options).await.unwrap();
        (0..5000).for_each(|number| transaction.put(key(number, 9), "1").unwrap());
        cluster.fail_next(request, Fault::Hang);
        let commit = tokio::time::timeout(Duration::from_millis(10), transaction.commit()).await;
        assert!(commit.is_err(), "{commit:?}");
        assert!(cluster.data.lock().locks.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn the_lock_wait_restarts_after_the_primary() {
    let (cluster, client) = setup().await;
    // Two clients have died, and the second lock expires just after the first.
    abandon(&cluster, &client, &["a"]).await;
    abandon(&cluster, &client, &["z"]).await;
    cluster.data.lock().locks.get_mut(&bytes("z")).unwrap().0.lock_ttl += 90;
    let transaction = client.begin().await.unwrap();
    (0..5000).for_each(|number| transaction.put(key(number, 9), "1").unwrap());
    transaction.put("a", "primary").unwrap();
    transaction.put("z", "1").unwrap();
    let outcome = transaction.commit().await;
    assert!(outcome.is_ok(), "{outcome:?}");
}

/// Prewriting the rest may outlast the primary lock, whose last heartbeat was a while ago.
#[tokio::test(start_paused = true)]
async fn a_primary_that_is_locked_is_prewritten_before_the_rest() {
    let (cluster, client) = setup().await;
    let options = TransactionOptions { mode: Mode::Pessimistic, ..Default::default() };
    let transaction = client.begin_with(options).await.unwrap();
    transaction.get_for_update("zz").await.unwrap();
    (0..5000).for_each(|number| transaction.put(key(number, 9), "1").unwrap());
    cluster.fail_next("Prewrite", Fault::Hang);
    let commit = tokio::time::timeout(Duration::from_millis(10), transaction.commit()).await;
    assert!(commit.is_err(), "{commit:?}");
    let data = cluster.data.lock();
    let prewritten = data.locks.values().filter(|it| it.0.lock_type() != Op::PessimisticLock);
    assert_eq!((data.locks.len(), prewritten.count()), (5001, 0));
}

#[tokio::test(start_paused = true)]
async fn a_slow_heartbeat_does_not_delay_the_next() {
    let (cluster, client) = setup().await;
    for request in ["Prewrite", "Prewrite", "TxnHeartBeat"] {
        cluster.fail_next(request, Fault::Hang);
    }
    let transaction = client.begin().await.unwrap();
    transaction.put("a", "1").unwrap();
    // They are due after 1.5 and 3 s.
    let commit = tokio::time::timeout(Duration::from_millis(3500), transaction.commit()).await;
    assert!(commit.is_err(), "{commit:?}");
    assert!(cluster.sent("TxnHeartBeat") > 1, "the second has begun, at any store");
}

#[tokio::test(start_paused = true)]
async fn an_oversized_transaction_can_never_commit() {
    let (cluster, client) = setup().await;
    for mode in [Mode::Optimistic, Mode::Pessimistic] {
        let options = TransactionOptions { mode, ..Default::default() };
        let transaction = client.begin_with(options).await.unwrap();
        transaction.get_for_update("a").await.unwrap();
        // All values share one buffer.
        let value = Bytes::from(vec![0; 4 << 20]);
        let refused = (0..65).find_map(|it| transaction.put(key(it, 9), value.clone()).err());
        let is_too_large =
            |error: &ClientError| matches!(error, ClientError::Invalid { what: "transaction", .. });
        assert!(refused.as_ref().is_some_and(is_too_large), "{refused:?}");
        let outcome = transaction.commit().await;
        assert!(outcome.as_ref().is_err_and(is_too_large), "{outcome:?}");
        assert_eq!(transaction.commit().await, Err(ClientError::Finished));
        unlocked(&cluster).await;
    }
    assert_eq!(cluster.sent("Prewrite"), 0);
}

#[tokio::test(start_paused = true)]
async fn its_progress_can_be_seen() {
    for (mode, blocked) in [
        (Mode::Optimistic, true),
        (Mode::Optimistic, false),
        (Mode::Pessimistic, true),
        (Mode::Pessimistic, false),
    ] {
        let (cluster, client) = setup().await;
        if blocked {
            abandon(&cluster, &client, &["z"]).await;
        }
        let options = TransactionOptions { mode, ..Default::default() };
        let transaction = client.begin_with(options).await.unwrap();
        (0..5000).for_each(|number| transaction.put(key(number, 9), "1").unwrap());
        transaction.put("z", "1").unwrap();
        assert_eq!(transaction.progress(), Progress::default());
        let watched = transaction.clone();
        assert_eq!(transaction.commit().await.is_err(), blocked);
        // Two of the three ranges have no conflicting locks.
        let keys_locked = if blocked { 3334 } else { 5001 };
        let keys_written = if blocked && mode == Mode::Pessimistic { 0 } else { keys_locked };
        let progress = Progress { keys_total: 5001, keys_locked, keys_written };
        assert_eq!(watched.progress(), progress, "{mode:?}");
    }
}
