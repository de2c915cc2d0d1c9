//! An attempt that follows a conflict locks its keys up front.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_proto::kvrpcpb::{Mutation, PessimisticLockRequest, PessimisticLockWakeUpMode};

use super::txn::{get, put, setup, unlocked};
use crate::testing::bytes;
use crate::{Client, ClientError, Isolation, Mode, TransactOptions, TransactionOptions};

fn options(isolation: Isolation) -> TransactOptions {
    let transaction = TransactionOptions { isolation, ..Default::default() };
    TransactOptions { transaction, ..Default::default() }
}

/// Writes a key from another transaction unless it is locked. Returns whether it was free.
async fn overtake(client: &Client, key: &'static str) -> bool {
    let options = TransactionOptions { lock_wait: Some(Duration::ZERO), ..Default::default() };
    let rival = client.begin_with(options).await.unwrap();
    rival.put(key, "rival").unwrap();
    match rival.commit().await {
        Ok(_) => true,
        Err(ClientError::Locked { .. }) => false,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn an_uncontended_attempt_costs_nothing_extra() {
    let (cluster, client) = setup().await;
    let asked = cluster.tso_requests.load(Ordering::Relaxed);
    let body = |transaction: crate::Transaction| async move { transaction.put("a", "1") };
    client.transact(TransactOptions::default(), body).await.unwrap();
    assert_eq!((cluster.sent("Prewrite"), cluster.log.lock().len()), (1, 1));
    assert_eq!(cluster.tso_requests.load(Ordering::Relaxed), asked + 1);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_does_not_conflict_on_the_same_key_twice() {
    // A written key always conflicts; a key that is only read conflicts in a serializable transaction.
    for (isolation, key) in
        [(Isolation::Snapshot, "a"), (Isolation::Serializable, "a"), (Isolation::Serializable, "z")]
    {
        for locks_after_conflict in [true, false] {
            let (cluster, client) = setup().await;
            let options =
                TransactOptions { attempts_max: 5, locks_after_conflict, ..options(isolation) };
            let outcome = client
                .transact(options, |transaction| {
                    let client = client.clone();
                    async move {
                        transaction.get(key).await?;
                        overtake(&client, key).await;
                        transaction.put("a", "mine")
                    }
                })
                .await;
            match locks_after_conflict {
                true => assert_eq!(outcome.unwrap().retries, 1),
                false => assert!(matches!(outcome, Err(ClientError::Conflict(_))), "{outcome:?}"),
            }
            assert_eq!(get(&client, "a").await == Some(bytes("mine")), locks_after_conflict);
            unlocked(&cluster).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_queues_for_its_locks_and_reads_a_later_snapshot() {
    for isolation in [Isolation::Snapshot, Isolation::Serializable] {
        let (cluster, client) = setup().await;
        put(&client, &[("c", "0"), ("n", "0")]).await;
        let pessimistic = TransactionOptions { mode: Mode::Pessimistic, ..Default::default() };
        let holder = client.begin_with(pessimistic).await.unwrap();
        holder.get_for_update("c").await.unwrap();
        cluster.log.lock().clear();
        let other = async {
            // The first attempt does not request locks, so the second has begun by now.
            cluster.until_sent("PessimisticLock").await;
            // No transaction commits below a read, so this puts the commit above the start of that attempt.
            assert_eq!(get(&client, "c").await, Some(bytes("0")));
            holder.put("c", "1").unwrap();
            holder.put("n", "1").unwrap();
            holder.commit().await.unwrap();
        };
        let transfer = client.transact(options(isolation), |transaction| async move {
            let rows = transaction.batch_get(["c", "n"]).await?;
            for key in ["a", "b", "c"] {
                transaction.put(key, "2")?;
            }
            Ok(rows)
        });
        let (done, ()) = tokio::join!(transfer, other);
        let done = done.unwrap();
        assert_eq!(done.retries, 1);
        assert_eq!(done.value, [(bytes("c"), bytes("1")), (bytes("n"), bytes("1"))]);
        assert_eq!(get(&client, "c").await, Some(bytes("2")));
        unlocked(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_later_run_may_write_other_keys_and_is_as_optimistic_about_them() {
    let (cluster, client) = setup().await;
    let mut runs = 0;
    let done = client
        .transact(TransactOptions::default(), |transaction| {
            runs += 1;
            let (client, key) = (client.clone(), if runs == 1 { "a" } else { "z" });
            async move {
                let found = transaction.get_for_update(key).await?;
                let was_free = overtake(&client, key).await;
                assert_eq!(transaction.get_for_update(key).await?, found);
                transaction.put(key, "mine")?;
                Ok(was_free)
            }
        })
        .await
        .unwrap();
    assert_eq!((done.retries, done.value), (2, false));
    assert_eq!(get(&client, "a").await, Some(bytes("rival")), "it was held, and not written");
    assert_eq!(get(&client, "z").await, Some(bytes("mine")));
    unlocked(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn keys_are_locked_in_order_and_ever_more_at_once() {
    let (cluster, client) = setup().await;
    client
        .transact(TransactOptions::default(), |transaction| {
            let client = client.clone();
            async move {
                for key in ["z", "c", "b", "a"] {
                    transaction.put(key, "mine")?;
                }
                overtake(&client, "c").await;
                Ok(())
            }
        })
        .await
        .unwrap();
    let log = cluster.log.lock().clone();
    let locks = log.iter().filter(|(_, name)| *name == "PessimisticLock");
    let stores: Vec<u64> = locks.map(|(store, _)| *store).collect();
    // The first key, the two others of its range, and that of another range.
    assert_eq!(stores, [1, 1, 3]);
    unlocked(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_late_request_does_not_restore_a_lost_lock() {
    let (cluster, client) = setup().await;
    let mut options = options(Isolation::Snapshot);
    options.transaction.mode = Mode::Pessimistic;
    let mut runs = 0;
    let done = client
        .transact(options, |transaction| {
            runs += 1;
            // The first attempt locks the key when it reads it; later ones lock it up front.
            let (cluster, client, loses) = (cluster.clone(), client.clone(), runs < 3);
            async move {
                transaction.get_for_update("a").await?;
                if loses {
                    // The lock is lost with its leader.
                    assert!(cluster.data.lock().locks.remove(&bytes("a")).is_some());
                    assert!(overtake(&client, "a").await);
                    let start_ts = transaction.start_ts().get();
                    let late = PessimisticLockRequest {
                        mutations: vec![Mutation { key: bytes("a"), ..Default::default() }],
                        primary_lock: bytes("a"),
                        start_version: start_ts,
                        for_update_ts: start_ts,
                        wake_up_mode: PessimisticLockWakeUpMode::WakeUpModeForceLock.into(),
                        ..Default::default()
                    };
                    assert_eq!(cluster.data.lock().pessimistic_lock(&late).errors, []);
                }
                transaction.put("a", "mine")
            }
        })
        .await
        .unwrap();
    assert_eq!(done.retries, 2);
    assert_eq!(get(&client, "a").await, Some(bytes("mine")));
    unlocked(&cluster).await;
}
