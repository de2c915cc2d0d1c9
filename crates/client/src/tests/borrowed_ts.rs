//! Two transactions with one start timestamp: a bank's on "a" and "b", and a guest's on "x" and "y".

use std::time::Duration;

use cribwork_types::{KeyRange, Timestamp};

use super::txn::{abandon, commit_key, get, setup};
use crate::testing::{Cluster, bytes};
use crate::{Client, ClientError, Isolation, TransactionOptions};

/// Leaves the locks of both, and commits the bank's primary. Returns their start timestamp.
async fn leave_locks(cluster: &Cluster, client: &Client) -> Timestamp {
    let start_ts = abandon(cluster, client, &["x", "y"]).await;
    abandon(cluster, client, &["a", "b"]).await;
    for (lock, _) in cluster.data.lock().locks.values_mut() {
        (lock.lock_version, lock.lock_ttl) = (start_ts.get(), 60_000);
    }
    commit_key(cluster, "a", start_ts, client.timestamp().await.unwrap());
    start_ts
}

#[tokio::test(start_paused = true)]
async fn the_status_of_one_primary_does_not_decide_the_locks_of_another() {
    let (cluster, client) = setup().await;
    leave_locks(&cluster, &client).await;
    tokio::time::advance(Duration::from_secs(61)).await;
    assert_eq!(get(&client, "y").await, None);
    assert_eq!(get(&client, "b").await, Some(bytes("abandoned")), "half a transaction was lost");
}

#[tokio::test(start_paused = true)]
async fn a_read_that_ignores_a_pushed_lock_still_sees_the_other_transaction() {
    let whole = ["a", "b"].map(|key| (bytes(key), bytes("abandoned")));
    for read in ["get", "scan", "reverse scan"] {
        let (cluster, client) = setup().await;
        leave_locks(&cluster, &client).await;
        let snapshot = client.snapshot(client.timestamp().await.unwrap());
        assert_eq!(snapshot.get("y").await, Ok(None));
        let mut rows = match read {
            "get" => {
                vec![whole[0].clone(), (bytes("b"), snapshot.get("b").await.unwrap().unwrap())]
            }
            "scan" => snapshot.scan(KeyRange::all(), 9).await.unwrap(),
            _ => snapshot.reverse_scan(KeyRange::all(), 9).await.unwrap(),
        };
        rows.sort();
        assert_eq!(rows, whole, "{read}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pass_for_one_key_of_a_batch_does_not_apply_to_the_others() {
    let (cluster, client) = setup().await;
    leave_locks(&cluster, &client).await;
    let snapshot = client.snapshot(client.timestamp().await.unwrap());
    assert_eq!(snapshot.get("y").await, Ok(None));
    let rows = snapshot.batch_get(["y", "b"]).await.unwrap();
    assert_eq!(rows, [(bytes("b"), bytes("abandoned"))], "a read saw half a transaction");
}

#[tokio::test(start_paused = true)]
async fn a_refresh_that_ignores_a_pushed_lock_still_meets_the_other_transaction() {
    let (cluster, client) = setup().await;
    let options = TransactionOptions { isolation: Isolation::Serializable, ..Default::default() };
    let transaction = client.begin_with(options).await.unwrap();
    assert_eq!(transaction.scan(KeyRange::new("b", "z"), 9).await, Ok(vec![]));
    transaction.put("zz", "1").unwrap();
    leave_locks(&cluster, &client).await;
    assert!(matches!(transaction.commit().await, Err(ClientError::Conflict(_))));
}

#[tokio::test(start_paused = true)]
async fn an_async_commit_does_not_decide_a_listed_key_whose_lock_names_another_primary() {
    let (cluster, client) = setup().await;
    leave_locks(&cluster, &client).await;
    {
        let locks = &mut cluster.data.lock().locks;
        let (primary, _) = locks.get_mut(&bytes("x")).unwrap();
        (primary.use_async_commit, primary.secondaries) = (true, vec![bytes("b")]);
    }
    tokio::time::advance(Duration::from_secs(61)).await;
    assert_eq!(get(&client, "x").await, None);
    assert_eq!(get(&client, "b").await, Some(bytes("abandoned")), "a foreign lock was rolled back");
}
