//! Transactions and snapshots that live for hours.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_types::Runtime;

use super::txn::{get, put, setup, unlocked};
use crate::testing::{Cluster, bytes};
use crate::{ClientError, Mode, TransactionOptions};

const HOUR: Duration = Duration::from_secs(3600);

/// Waits until no service safe point is left, and returns how long that took.
async fn nothing_kept(cluster: &Cluster) -> Duration {
    let since = cluster.runtime.now();
    assert!(cluster.until(|| cluster.kept().is_empty()).await, "{:?}", cluster.kept());
    cluster.runtime.now() - since
}

#[tokio::test(start_paused = true)]
async fn a_transaction_lives_for_hours_if_it_asks_for_them() {
    let (cluster, client) = setup().await;
    for mode in [Mode::Optimistic, Mode::Pessimistic] {
        let options = TransactionOptions { mode, lives_for: Some(3 * HOUR), ..Default::default() };
        let transaction = client.begin_with(options).await.unwrap();
        transaction.get_for_update("a").await.unwrap();
        cluster.runtime.sleep(2 * HOUR).await;
        assert_eq!(cluster.kept(), [transaction.start_ts().prev()]);
        transaction.put("a", "late").unwrap();
        transaction.commit().await.unwrap();
        assert_eq!(nothing_kept(&cluster).await, Duration::ZERO);
        assert_eq!(get(&client, "a").await, Some(bytes("late")));
        unlocked(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_ended_transaction_releases_its_safe_point() {
    let (cluster, client) = setup().await;
    let options = TransactionOptions { lives_for: Some(HOUR), ..Default::default() };
    for drops in [false, true] {
        let transaction = client.begin_with(options).await.unwrap();
        assert_eq!(cluster.kept().len(), 1);
        match drops {
            true => drop(transaction),
            false => transaction.rollback(),
        }
        assert_eq!(nothing_kept(&cluster).await, Duration::ZERO);
    }
    // A leaked transaction ends at its time limit.
    let _forgotten = client.begin_with(options).await.unwrap();
    assert_eq!(nothing_kept(&cluster).await, HOUR);
}

#[tokio::test(start_paused = true)]
async fn by_default_an_open_transaction_expires_after_ten_minutes() {
    let (cluster, client) = setup().await;
    let options = TransactionOptions { mode: Mode::Pessimistic, ..Default::default() };
    let transaction = client.begin_with(options).await.unwrap();
    transaction.get_for_update("a").await.unwrap();
    assert!(cluster.kept().is_empty());
    cluster.runtime.sleep(Duration::from_secs(610)).await;
    put(&client, &[("a", "other")]).await;
    transaction.put("a", "late").unwrap();
    let outcome = transaction.commit().await;
    assert!(outcome.is_err(), "{outcome:?}");
    assert_eq!(get(&client, "a").await, Some(bytes("other")));
}

#[tokio::test(start_paused = true)]
async fn a_permanently_undetermined_commit_fails_fast() {
    let (cluster, client) = setup().await;
    let transaction = client.begin().await.unwrap();
    transaction.put("a", "late").unwrap();
    cluster.safe_point.store(transaction.start_ts().get(), Ordering::Relaxed);
    cluster.data.lock().forgets = true;
    let outcome = transaction.commit().await;
    assert!(matches!(outcome, Err(ClientError::Unknown { .. })), "{outcome:?}");
    assert_eq!((cluster.sent("Prewrite"), cluster.runtime.now()), (1, Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_is_kept_unless_it_may_be_gone() {
    let (cluster, client) = setup().await;
    let ts = client.timestamp().await.unwrap();
    let kept = client.keep_versions(ts, 3 * HOUR).await.unwrap();
    cluster.runtime.sleep(HOUR).await;
    assert_eq!((cluster.kept(), kept.ts()), (vec![ts], ts));
    drop(kept);
    assert_eq!(nothing_kept(&cluster).await, Duration::ZERO);
    cluster.safe_point.store(ts.next().get(), Ordering::Relaxed);
    let late = client.keep_versions(ts, HOUR).await;
    assert!(matches!(late, Err(ClientError::Invalid { .. })), "{late:?}");
    assert!(cluster.kept().is_empty());
    assert!(client.keep_versions(ts.next(), HOUR).await.is_ok());
}
