//! Pessimistic transactions: locks before writes.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_proto::deadlock::WaitForEntry;
use cribwork_proto::kvrpcpb::{Deadlock, KeyError};
use cribwork_types::{Runtime, Timestamp};

use super::txn::{get, put, setup, unlocked};
use crate::testing::{Fault, bytes};
use crate::{
    Client, ClientError, Isolation, Mode, TransactOptions, Transaction, TransactionOptions, Wait,
};

async fn begin(client: &Client) -> Transaction {
    let options = TransactionOptions { mode: Mode::Pessimistic, ..Default::default() };
    client.begin_with(options).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_locked_key_is_read_as_it_is_now_and_stays_so() {
    let (cluster, client) = setup().await;
    put(&client, &[("a", "old"), ("b", "old")]).await;
    let transaction = begin(&client).await;
    put(&client, &[("a", "new")]).await;
    assert_eq!(transaction.get("a").await, Ok(Some(bytes("old"))));
    assert_eq!(transaction.get_for_update("a").await, Ok(Some(bytes("new"))));
    assert_eq!(
        transaction.get("a").await,
        Ok(Some(bytes("new"))),
        "what was locked is what counts"
    );
    assert_eq!(transaction.get_for_update("n").await, Ok(None));
    transaction.put("a", "newer").unwrap();
    transaction.put("z", "1").unwrap();
    cluster.log.lock().clear();
    transaction.commit().await.unwrap();
    // The key that was not locked yet, then both ranges at once.
    assert_eq!((cluster.sent("PessimisticLock"), cluster.sent("Prewrite")), (1, 2));
    assert_eq!(get(&client, "a").await, Some(bytes("newer")));
    unlocked(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn lock_waiters_queue_instead_of_restarting() {
    let (cluster, client) = setup().await;
    put(&client, &[("n", "0")]).await;
    let options = TransactOptions {
        transaction: TransactionOptions { mode: Mode::Pessimistic, ..Default::default() },
        ..Default::default()
    };
    let increments = (0..8).map(|_| {
        client.transact(options, |transaction| async move {
            let value = transaction.get_for_update("n").await?.unwrap_or_default();
            let value: u64 = String::from_utf8_lossy(&value).parse().unwrap();
            transaction.put("n", (value + 1).to_string())
        })
    });
    let done = futures::future::try_join_all(increments).await.unwrap();
    assert!(done.iter().all(|done| done.retries == 0));
    assert_eq!(get(&client, "n").await, Some(bytes("8")));
    unlocked(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn no_update_is_lost_that_a_plain_read_has_missed() {
    let (cluster, client) = setup().await;
    put(&client, &[("a", "1")]).await;
    let transaction = begin(&client).await;
    assert_eq!(transaction.get("a").await, Ok(Some(bytes("1"))));
    put(&client, &[("a", "2")]).await;
    transaction.put("a", "1 + 1").unwrap();
    assert!(matches!(transaction.commit().await, Err(ClientError::Conflict(_))));
    assert_eq!(get(&client, "a").await, Some(bytes("2")));
    unlocked(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn no_update_is_lost_that_was_written_before_its_key_was_locked() {
    let (cluster, client) = setup().await;
    put(&client, &[("a", "1"), ("b", "1")]).await;
    let transaction = begin(&client).await;
    assert_eq!(transaction.get("a").await, Ok(Some(bytes("1"))));
    put(&client, &[("a", "2")]).await;
    transaction.put("a", "1 + 1").unwrap();
    transaction.put("b", "2").unwrap();
    assert_eq!(
        transaction.get_for_update("b").await,
        Ok(Some(bytes("2"))),
        "no other transaction wrote it"
    );
    let outcome = transaction.get_for_update("a").await;
    assert!(matches!(outcome, Err(ClientError::Conflict(_))), "{outcome:?}");
    assert_eq!(transaction.commit().await, Err(ClientError::Finished));
    assert_eq!(get(&client, "a").await, Some(bytes("2")));
    unlocked(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn nothing_is_locked_after_the_end() {
    let (cluster, client) = setup().await;
    let transaction = begin(&client).await;
    cluster.data.lock().deadlock =
        Some(KeyError { deadlock: Some(Deadlock::default()), ..Default::default() });
    let (first, second) =
        tokio::join!(transaction.get_for_update("a"), transaction.get_for_update("b"));
    assert!(matches!(first, Err(ClientError::Deadlock { .. })), "{first:?}");
    assert_eq!(second, Err(ClientError::Finished));
    assert_eq!(cluster.sent("PessimisticLock"), 1);
    unlocked(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn locks_live_as_long_as_their_transaction() {
    let (cluster, client) = setup().await;
    for drops in [false, true] {
        let transaction = begin(&client).await;
        transaction.get_for_update("a").await.unwrap();
        transaction.get_for_update("z").await.unwrap();
        // Several times the lock TTL.
        cluster.runtime.sleep(Duration::from_secs(20)).await;
        let other = client.begin().await.unwrap();
        other.put("a", "other").unwrap();
        assert!(matches!(other.commit().await, Err(ClientError::Locked { .. })));
        let before = cluster.runtime.now();
        match drops {
            true => drop(transaction),
            false => transaction.rollback(),
        }
        unlocked(&cluster).await;
        assert_eq!(cluster.runtime.now(), before);
    }
    let beats = cluster.sent("TxnHeartBeat");
    cluster.runtime.sleep(Duration::from_secs(20)).await;
    assert_eq!(cluster.sent("TxnHeartBeat"), beats, "heartbeats stop with the transaction");
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_commit_releases_its_locks() {
    let (cluster, client) = setup().await;
    let transaction = begin(&client).await;
    transaction.get_for_update("a").await.unwrap();
    transaction.put("z", "1").unwrap();
    cluster.fail_next("PessimisticLock", Fault::Hang);
    let commit = tokio::time::timeout(Duration::from_millis(10), transaction.commit()).await;
    assert!(commit.is_err(), "{commit:?}");
    // Even though a handle still exists.
    unlocked(&cluster).await;
    assert_eq!(transaction.commit().await, Err(ClientError::Finished));
}

#[tokio::test(start_paused = true)]
async fn a_key_with_a_newer_version_is_still_locked() {
    let (cluster, client) = setup().await;
    let transaction = begin(&client).await;
    put(&client, &[("a", "new")]).await;
    cluster.log.lock().clear();
    assert_eq!(transaction.get_for_update("a").await, Ok(Some(bytes("new"))));
    assert_eq!(cluster.sent("PessimisticLock"), 1);
    transaction.put("a", "newer").unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(get(&client, "a").await, Some(bytes("newer")));
    unlocked(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_deadlock_reports_its_cycle_and_ends_the_transaction() {
    let (cluster, client) = setup().await;
    let transaction = begin(&client).await;
    transaction.get_for_update("a").await.unwrap();
    let entry = |txn, wait_for_txn, key| WaitForEntry {
        txn,
        wait_for_txn,
        key: bytes(key),
        ..Default::default()
    };
    let wait_chain = vec![entry(7, 5, "a"), entry(5, 7, "z")];
    let deadlock = Some(Deadlock { wait_chain, lock_ts: 7, ..Default::default() });
    cluster.data.lock().deadlock = Some(KeyError { deadlock, ..Default::default() });
    let error = transaction.get_for_update("z").await.unwrap_err();
    let wait = |waiter, holder, key| Wait {
        waiter: Timestamp(waiter),
        holder: Timestamp(holder),
        key: bytes(key),
    };
    assert_eq!(error, ClientError::Deadlock { waits: vec![wait(5, 7, "z"), wait(7, 5, "a")] });
    let text = "deadlock: transaction 5 waits for 7 on key z, transaction 7 waits for 5 on key a";
    assert_eq!(error.to_string(), text);
    assert!(error.is_transaction_retryable());
    unlocked(&cluster).await;
    assert_eq!(transaction.commit().await, Err(ClientError::Finished));
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_lock_request_must_be_repeated() {
    for again in [false, true] {
        let (cluster, client) = setup().await;
        let transaction = begin(&client).await;
        cluster.fail_next("PessimisticLock", Fault::Hang);
        let request =
            tokio::time::timeout(Duration::from_millis(10), transaction.get_for_update("a"));
        assert!(request.await.is_err());
        if again {
            assert_eq!(transaction.get_for_update("a").await, Ok(None));
        }
        transaction.put("a", "1").unwrap();
        let outcome = transaction.commit().await;
        match again {
            true => assert!(outcome.is_ok(), "{outcome:?}"),
            false => assert!(matches!(outcome, Err(ClientError::Aborted { .. })), "{outcome:?}"),
        }
        unlocked(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_serializable_transaction_refreshes_keys_read_before_locking() {
    let (cluster, client) = setup().await;
    let options = TransactionOptions {
        mode: Mode::Pessimistic,
        isolation: Isolation::Serializable,
        ..Default::default()
    };
    for changes in [false, true] {
        let transaction = client.begin_with(options).await.unwrap();
        transaction.get("a").await.unwrap();
        if changes {
            put(&client, &[("a", "changed")]).await;
        }
        transaction.get_for_update("a").await.unwrap();
        transaction.put("z", "1").unwrap();
        let refreshes = cluster.sent("Refresh");
        let asked = cluster.tso_requests.load(Ordering::Relaxed);
        let outcome = transaction.commit().await;
        match changes {
            false => {
                assert!(outcome.is_ok(), "{outcome:?}");
                assert_eq!(cluster.sent("Refresh"), refreshes);
                assert_eq!(cluster.tso_requests.load(Ordering::Relaxed), asked);
            }
            true => assert!(
                matches!(&outcome, Err(ClientError::Conflict(conflict)) if conflict.read_only),
                "{outcome:?}"
            ),
        }
        unlocked(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_lock_takes_its_keys_in_order_and_returns_their_latest_values() {
    let (cluster, client) = setup().await;
    let transaction = begin(&client).await;
    put(&client, &[("a", "1"), ("c", "3"), ("z", "26")]).await;
    unlocked(&cluster).await;
    let rows = transaction.batch_get_for_update(["z", "c", "a", "b", "z"]).await.unwrap();
    assert_eq!(rows, [("a", "1"), ("c", "3"), ("z", "26")].map(|(k, v)| (bytes(k), bytes(v))));
    let request =
        |keys: &[&'static str], is_first| (keys.iter().copied().map(bytes).collect(), is_first);
    let requests = [request(&["a"], true), request(&["b", "c"], false), request(&["z"], false)];
    assert_eq!(cluster.data.lock().lock_requests, requests);
    transaction.put("b", "2").unwrap();
    cluster.log.lock().clear();
    let again = transaction.batch_get_for_update(["b", "a"]).await.unwrap();
    assert_eq!(again, [(bytes("a"), bytes("1")), (bytes("b"), bytes("2"))]);
    assert_eq!(*cluster.log.lock(), []);
    transaction.commit().await.unwrap();
    unlocked(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_batch_lock_whose_values_exceed_one_response_takes_fewer_keys_at_a_time() {
    let (cluster, client) = setup().await;
    let large = "a value of which two do not fit into one response";
    put(&client, &[("a", large), ("b", large), ("c", large)]).await;
    unlocked(&cluster).await;
    cluster.data.lock().response_bytes_max = Some(large.len() * 3 / 2);
    let transaction = begin(&client).await;
    assert_eq!(transaction.batch_get_for_update(["a", "b", "c"]).await.unwrap().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_batch_lock_leaves_no_key_locked_but_unread() {
    let (cluster, client) = setup().await;
    let (holder, transaction) = (begin(&client).await, begin(&client).await);
    put(&client, &[("a", "new")]).await;
    holder.get_for_update("z").await.unwrap();
    let request = transaction.batch_get_for_update(["a", "z"]);
    assert!(tokio::time::timeout(Duration::from_millis(10), request).await.is_err());
    assert_eq!(transaction.get_for_update("a").await, Ok(Some(bytes("new"))));
    drop((holder, transaction));
    unlocked(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn an_optimistic_batch_lock_conflicts_with_a_later_write() {
    let (_cluster, client) = setup().await;
    let transaction = client.begin().await.unwrap();
    assert_eq!(transaction.batch_get_for_update(["z", "a"]).await, Ok(Vec::new()));
    put(&client, &[("z", "1")]).await;
    assert!(matches!(transaction.commit().await, Err(ClientError::Conflict(_))));
}

#[tokio::test(start_paused = true)]
async fn a_key_that_is_forced_at_the_commit_still_conflicts_with_a_newer_version() {
    let (cluster, client) = setup().await;
    let transaction = begin(&client).await;
    transaction.get_for_update("a").await.unwrap();
    assert_eq!(transaction.get("z").await, Ok(None));
    put(&client, &[("z", "1")]).await;
    transaction.put("z", "0 + 1").unwrap();
    let outcome = transaction.commit().await;
    assert!(matches!(outcome, Err(ClientError::Conflict(_))), "an update was lost: {outcome:?}");
    unlocked(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_commit_after_a_contended_lock_fetches_a_timestamp_only_if_it_knows_none_as_new() {
    let (cluster, client) = setup().await;
    for is_known in [false, true] {
        let transaction = begin(&client).await;
        // The store commits this one above the last timestamp that was allocated.
        put(&client, &[("a", "first")]).await;
        if is_known {
            client.timestamp().await.unwrap();
        }
        let asked = cluster.tso_requests.load(Ordering::Relaxed);
        transaction.get_for_update("a").await.unwrap();
        transaction.put("a", "second").unwrap();
        transaction.commit().await.unwrap();
        let fetched = cluster.tso_requests.load(Ordering::Relaxed) - asked;
        assert_eq!(get(&client, "a").await, Some(bytes("second")), "a later read missed a commit");
        assert_eq!(fetched, u64::from(!is_known));
    }
}
