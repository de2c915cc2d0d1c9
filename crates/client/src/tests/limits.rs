//! Time limits of transactions.

use std::future::pending;
use std::time::Duration;

use cribwork_types::Runtime;

use super::txn::{abandon, setup, unlocked};
use crate::testing::{Cluster, Fault, bytes};
use crate::{Client, ClientError, ClientOptions, Mode, TransactOptions, TransactionOptions};

const SECOND: Duration = Duration::from_secs(1);

/// Another client has locked `a` with `ttl` and sends no heartbeats.
async fn lock_for(cluster: &Cluster, client: &Client, ttl: Duration) {
    abandon(cluster, client, &["a"]).await;
    let ttl_ms = ttl.as_millis() as u64;
    cluster.data.lock().locks.get_mut(&bytes("a")).unwrap().0.lock_ttl = ttl_ms;
}

/// Writes `a` and returns how long that took.
async fn write(
    cluster: &Cluster,
    client: &Client,
    options: TransactionOptions,
) -> (Result<(), ClientError>, Duration) {
    let begun = cluster.runtime.now();
    let transaction = client.begin_with(options).await.unwrap();
    transaction.put("a", "1").unwrap();
    let outcome = transaction.commit().await.map(|_| ());
    (outcome, cluster.runtime.now() - begun)
}

#[tokio::test(start_paused = true)]
async fn a_lock_is_waited_for_as_long_as_asked() {
    let (cluster, client) = setup().await;
    lock_for(&cluster, &client, 1000 * SECOND).await;
    for mode in [Mode::Optimistic, Mode::Pessimistic] {
        // Both below and above the call timeout.
        for wait in [Duration::ZERO, 2 * SECOND, 20 * SECOND] {
            let options = TransactionOptions { mode, lock_wait: Some(wait), ..Default::default() };
            let (outcome, took) = write(&cluster, &client, options).await;
            assert!(matches!(outcome, Err(ClientError::Locked { .. })), "{outcome:?}");
            assert!(took >= wait && took < wait + SECOND, "{took:?} instead of {wait:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_may_do_without_time_limits() {
    let cluster = Cluster::new(&[]);
    let options = ClientOptions {
        timeout: Duration::MAX,
        attempt_timeout: Duration::MAX,
        connect_timeout: Duration::MAX,
        ..ClientOptions::new(["fake"])
    };
    let client = cluster.client_with(options).await;
    // Longer than the default call timeout.
    lock_for(&cluster, &client, 20 * SECOND).await;
    let (outcome, _) = write(&cluster, &client, TransactionOptions::default()).await;
    assert!(outcome.is_ok(), "{outcome:?}");
}

/// `transact` retries after `Locked`, but not after `Timeout`.
#[tokio::test(start_paused = true)]
async fn a_lock_timeout_is_reported_as_locked_even_after_lost_responses() {
    for (mode, request) in [(Mode::Optimistic, "Prewrite"), (Mode::Pessimistic, "PessimisticLock")]
    {
        let (cluster, client) = setup().await;
        lock_for(&cluster, &client, 1000 * SECOND).await;
        cluster.fail_next(request, Fault::LostRequest);
        let options = TransactionOptions { mode, ..Default::default() };
        let (outcome, _) = write(&cluster, &client, options).await;
        assert!(matches!(outcome, Err(ClientError::Locked { .. })), "{outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_zero_lock_wait_is_sent_to_the_server() {
    let (cluster, client) = setup().await;
    lock_for(&cluster, &client, 1000 * SECOND).await;
    let options = TransactionOptions {
        mode: Mode::Pessimistic,
        lock_wait: Some(Duration::ZERO),
        ..Default::default()
    };
    let begun = cluster.runtime.now();
    let outcome = client.begin_with(options).await.unwrap().get_for_update("a").await;
    assert!(matches!(outcome, Err(ClientError::Locked { .. })), "{outcome:?}");
    assert_eq!((cluster.data.lock().wait_timeout, cluster.runtime.now()), (-1, begun));
}

#[tokio::test(start_paused = true)]
async fn a_commit_takes_as_long_as_it_may() {
    for mode in [Mode::Optimistic, Mode::Pessimistic] {
        // The lock outlasts the default call timeout.
        for (seconds, commits) in [(2, false), (30, true)] {
            let (cluster, client) = setup().await;
            lock_for(&cluster, &client, 15 * SECOND).await;
            let limit = seconds * SECOND;
            let options =
                TransactionOptions { mode, commit_timeout: Some(limit), ..Default::default() };
            let (outcome, took) = write(&cluster, &client, options).await;
            assert_eq!(outcome.is_ok(), commits, "{outcome:?}");
            assert!(took <= limit, "{took:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_waits_no_longer_than_it_may_for_another_handle() {
    let (cluster, client) = setup().await;
    lock_for(&cluster, &client, 1000 * SECOND).await;
    let options = TransactionOptions {
        mode: Mode::Pessimistic,
        commit_timeout: Some(SECOND),
        ..Default::default()
    };
    let transaction = client.begin_with(options).await.unwrap();
    transaction.put("z", "1").unwrap();
    let begun = cluster.runtime.now();
    let commit = async {
        let outcome = transaction.commit().await;
        assert!(matches!(outcome, Err(ClientError::Timeout { .. })), "{outcome:?}");
        assert_eq!((cluster.runtime.now() - begun).as_secs(), 1);
    };
    let other = transaction.clone();
    let (locked, ()) = tokio::join!(other.get_for_update("a"), commit);
    assert!(locked.is_err(), "{locked:?}");
}

#[tokio::test(start_paused = true)]
async fn retries_outlast_a_lock_even_with_a_zero_lock_wait() {
    for mode in [Mode::Optimistic, Mode::Pessimistic] {
        let (cluster, client) = setup().await;
        lock_for(&cluster, &client, 5 * SECOND).await;
        let transaction =
            TransactionOptions { mode, lock_wait: Some(Duration::ZERO), ..Default::default() };
        let options = TransactOptions { transaction, ..Default::default() };
        let body = |transaction: crate::Transaction| async move { transaction.put("a", "1") };
        let outcome = client.transact(options, body).await;
        assert!(outcome.is_ok(), "{outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_attempt_waits_for_locks() {
    for (attempts_max, timeout) in [(1, 30 * SECOND), (64, Duration::ZERO)] {
        let (cluster, client) = setup().await;
        lock_for(&cluster, &client, 5 * SECOND).await;
        let options = TransactOptions { attempts_max, timeout, ..Default::default() };
        let body = |transaction: crate::Transaction| async move { transaction.put("a", "1") };
        let outcome = client.transact(options, body).await;
        assert!(outcome.is_ok(), "{outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_times_out_releases_its_locks() {
    let (cluster, client) = setup().await;
    let options = TransactOptions {
        body_timeout: Some(5 * SECOND),
        transaction: TransactionOptions { mode: Mode::Pessimistic, ..Default::default() },
        ..Default::default()
    };
    let body = |transaction: crate::Transaction| async move {
        transaction.get_for_update("a").await?;
        pending::<Result<(), ClientError>>().await
    };
    let outcome = client.transact(options, body).await;
    assert!(matches!(outcome, Err(ClientError::Timeout { .. })), "{outcome:?}");
    assert_eq!(cluster.runtime.now().as_secs(), 5);
    assert_eq!(cluster.sent("PessimisticLock"), 1);
    unlocked(&cluster).await;
}
