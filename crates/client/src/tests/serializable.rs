//! Serializable transactions refresh their reads before they commit.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_proto::errorpb;
use cribwork_types::{KeyRange, Runtime, Timestamp};

use super::txn::{abandon, get, put, setup, unlocked};
use crate::testing::{Fault, bytes};
use crate::{Client, ClientError, Isolation, Transaction, TransactionOptions};

async fn begin(client: &Client, isolation: Isolation) -> Transaction {
    let options = TransactionOptions { isolation, ..Default::default() };
    client.begin_with(options).await.unwrap()
}

async fn serializable(client: &Client) -> Transaction {
    begin(client, Isolation::Serializable).await
}

#[track_caller]
fn assert_lost(outcome: &Result<Timestamp, ClientError>, key: &'static str) {
    match outcome {
        Err(ClientError::Conflict(conflict)) => {
            assert!(conflict.read_only && conflict.key == key, "{conflict:?}");
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn of_two_that_write_what_the_other_one_reads_one_commits() {
    for isolation in [Isolation::Snapshot, Isolation::Serializable] {
        let (cluster, client) = setup().await;
        let (first, second) = (begin(&client, isolation).await, begin(&client, isolation).await);
        for (transaction, writes) in [(&first, "a"), (&second, "z")] {
            assert_eq!(transaction.get("a").await, Ok(None));
            assert_eq!(transaction.batch_get(["z"]).await, Ok(Vec::new()));
            transaction.put(writes, "1").unwrap();
        }
        first.commit().await.unwrap();
        let outcome = second.commit().await;
        match isolation {
            Isolation::Snapshot => assert!(outcome.is_ok()),
            Isolation::Serializable => {
                assert!(outcome.is_err(), "serializable transactions committed a write skew");
                assert_lost(&outcome, "a");
            }
        }
        unlocked(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn what_a_scan_did_not_find_counts_and_what_it_did_not_reach_does_not() {
    // Rows are at b, f and n.
    for (written, limit, reverse, lost) in [
        ("c", 10, false, true),
        ("y", 10, false, true),
        ("y", 10, true, true),
        ("a", 2, false, true),
        ("f", 2, false, true),
        ("g", 2, false, false),
        ("g", 2, true, true),
        ("f", 2, true, true),
        ("e", 2, true, false),
        ("b", 0, false, false),
    ] {
        let (_, client) = setup().await;
        put(&client, &[("b", "1"), ("f", "1"), ("n", "1")]).await;
        let transaction = serializable(&client).await;
        let rows = match reverse {
            false => transaction.scan(KeyRange::all(), limit).await.unwrap(),
            true => transaction.reverse_scan(KeyRange::all(), limit).await.unwrap(),
        };
        assert_eq!(rows.len(), limit.min(3) as usize);
        transaction.put("zz", "1").unwrap();
        put(&client, &[(written, "2")]).await;
        let outcome = transaction.commit().await;
        match lost {
            true => assert_lost(&outcome, written),
            false => assert!(outcome.is_ok(), "{written} {limit} {reverse}: {outcome:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_paged_scan_adds_only_scanned_keys_to_the_read_set() {
    // A page ends with its range: at d, at m, and at the end.
    for (written, pages, lost) in [("c", 1, true), ("e", 1, false), ("e", 2, true), ("y", 3, true)]
    {
        let (_, client) = setup().await;
        put(&client, &[("b", "1"), ("f", "1"), ("n", "1")]).await;
        let transaction = serializable(&client).await;
        let mut scan = transaction.scan_pages(KeyRange::all());
        for _ in 0..pages {
            assert_eq!(scan.next().await.unwrap().map(|page| page.len()), Some(1));
        }
        transaction.put("zz", "1").unwrap();
        put(&client, &[(written, "2")]).await;
        let outcome = transaction.commit().await;
        match lost {
            true => assert_lost(&outcome, written),
            false => assert!(outcome.is_ok(), "{written} {pages}: {outcome:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_empty_read_set_needs_no_refresh() {
    let (cluster, client) = setup().await;
    let reader = serializable(&client).await;
    reader.scan(KeyRange::all(), 10).await.unwrap();
    cluster.log.lock().clear();
    assert_eq!(reader.commit().await, Ok(reader.start_ts()));
    assert!(cluster.log.lock().is_empty());
    assert_eq!(reader.get("a").await, Err(ClientError::Finished));
    cluster.log.lock().clear();
    // Keys that it writes or locks cannot change.
    let asked = cluster.tso_requests.load(Ordering::Relaxed);
    let writer = serializable(&client).await;
    writer.get("a").await.unwrap();
    writer.get_for_update("z").await.unwrap();
    writer.put("a", "1").unwrap();
    writer.commit().await.unwrap();
    let sent: Vec<_> = cluster.log.lock().iter().map(|(_, name)| *name).collect();
    assert_eq!(sent, ["Get", "Get", "Prewrite", "Prewrite"]);
    assert_eq!(cluster.tso_requests.load(Ordering::Relaxed), asked + 1);
    unlocked(&cluster).await;
    // An insert that was deleted again still counts as a read.
    let checker = serializable(&client).await;
    checker.insert("b", "1").unwrap();
    checker.delete("b").unwrap();
    checker.put("a", "2").unwrap();
    checker.commit().await.unwrap();
    assert_eq!(cluster.sent("Refresh"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_refresh_follows_splits_and_leader_changes() {
    let (cluster, client) = setup().await;
    put(&client, &[("a", "1"), ("z", "1")]).await;
    let transaction = serializable(&client).await;
    transaction.scan(KeyRange::all(), 10).await.unwrap();
    transaction.put("zz", "1").unwrap();
    cluster.split("g", 9);
    cluster.lead(1, 3);
    cluster.refuse_next("Refresh", errorpb::Error::default());
    transaction.commit().await.unwrap();
    assert_eq!(get(&client, "zz").await, Some(bytes("1")));
    // One for each of the four ranges, plus retries after a move or a rejection.
    let sent = cluster.sent("Refresh");
    assert!((5..=9).contains(&sent), "{sent}");
}

#[tokio::test(start_paused = true)]
async fn a_younger_transaction_is_pushed() {
    let (cluster, client) = setup().await;
    let transaction = serializable(&client).await;
    transaction.get("z").await.unwrap();
    transaction.put("b", "1").unwrap();
    abandon(&cluster, &client, &["a", "z"]).await;
    let commit_ts = transaction.commit().await.unwrap();
    assert_eq!(cluster.runtime.now(), Duration::ZERO, "it did not wait");
    let least = cluster.data.lock().locks[&bytes("a")].0.min_commit_ts;
    assert!(least > commit_ts.get(), "its primary lock was pushed");
}

#[tokio::test(start_paused = true)]
async fn an_older_transaction_is_waited_for_a_little() {
    let (cluster, client) = setup().await;
    let older = abandon(&cluster, &client, &["a", "z"]).await;
    let transaction = serializable(&client).await;
    assert_eq!(transaction.get("z").await, Ok(None));
    transaction.put("b", "1").unwrap();
    let outcome = transaction.commit().await;
    assert!(
        matches!(&outcome, Err(ClientError::Locked { holder, .. }) if *holder == older),
        "{outcome:?}"
    );
    let took = cluster.runtime.now();
    assert!(took >= Duration::from_millis(100) && took < Duration::from_secs(1), "{took:?}");
    assert_eq!(get(&client, "b").await, None);

    // The lock of a finished transaction is resolved: its uncommitted write has no effect.
    let transaction = serializable(&client).await;
    transaction.get("z").await.unwrap();
    transaction.put("b", "1").unwrap();
    cluster.runtime.sleep(Duration::from_secs(4)).await;
    transaction.commit().await.unwrap();
    unlocked(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_pushed_commit_refreshes_again() {
    for pushes in 0..4 {
        let (cluster, client) = setup().await;
        let transaction = serializable(&client).await;
        transaction.get("z").await.unwrap();
        transaction.put("a", "1").unwrap();
        cluster.data.lock().pushes = pushes;
        let outcome = transaction.commit().await;
        match pushes < 3 {
            true => assert!(outcome.is_ok(), "{outcome:?}"),
            false => assert!(matches!(outcome, Err(ClientError::Aborted { .. })), "{outcome:?}"),
        }
        assert_eq!(cluster.sent("Refresh"), 3.min(pushes as usize + 1));
        assert_eq!(get(&client, "a").await, (pushes < 3).then(|| bytes("1")));
    }
}

#[tokio::test(start_paused = true)]
async fn what_changes_before_a_later_timestamp_counts_too() {
    let (cluster, client) = setup().await;
    let transaction = serializable(&client).await;
    transaction.get("z").await.unwrap();
    transaction.put("a", "1").unwrap();
    // The refresh at the first timestamp succeeds, but the commit request is lost.
    cluster.fail_next("Commit", Fault::LostRequest);
    cluster.data.lock().pushes = 1;
    let other = async {
        cluster.until_sent("Commit").await;
        put(&client, &[("z", "changed")]).await;
    };
    let (outcome, ()) = tokio::join!(transaction.commit(), other);
    assert_lost(&outcome, "z");
    assert_eq!(get(&client, "a").await, None);
}

#[tokio::test(start_paused = true)]
async fn a_lost_refresh_does_not_make_the_outcome_unknown() {
    let (cluster, client) = setup().await;
    (0..12).for_each(|_| cluster.fail_next("Refresh", Fault::Hang));
    let transaction = serializable(&client).await;
    transaction.get("z").await.unwrap();
    transaction.put("a", "1").unwrap();
    let outcome = transaction.commit().await;
    assert!(matches!(outcome, Err(ClientError::Timeout { .. })), "{outcome:?}");
    assert_eq!((cluster.sent("Commit"), get(&client, "a").await), (0, None));
    // The unresponsive stores are retried.
    unlocked(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_commit_in_one_round_is_reported_even_if_its_repeat_reaches_an_older_store() {
    let (cluster, client) = setup().await;
    let transaction = serializable(&client).await;
    transaction.get("z").await.unwrap();
    transaction.put("a", "1").unwrap();
    cluster.log.lock().clear();
    cluster.data.lock().has_one_round = true;
    cluster.fail_next("Prewrite", Fault::LostResponse);
    let other = async {
        cluster.until_sent("Prewrite").await;
        put(&client, &[("z", "changed")]).await;
    };
    let (outcome, ()) = tokio::join!(transaction.commit(), other);
    assert_eq!(get(&client, "a").await, Some(bytes("1")));
    assert!(outcome.is_ok(), "a committed transaction was reported as failed: {outcome:?}");
}
