//! The timeout of one call or transaction.

use std::cell::Cell;
use std::future::pending;
use std::time::Duration;

use cribwork_types::{Runtime, RuntimeExt, StoreId};

use super::database::setup;
use super::txn::{put, unlocked};
use crate::ClientError;
use crate::routing::core::BACKGROUND_MAX;
use crate::testing::{Fault, bytes};

const LIMIT: Duration = Duration::from_millis(100);

#[tokio::test(start_paused = true)]
async fn a_timeout_affects_no_other_call() {
    let (cluster, db) = setup().await;
    let hurried = db.with_timeout(LIMIT).raw();
    hurried.put("a", "1").await.unwrap();
    cluster.fail_next("RawGet", Fault::Hang);
    assert!(matches!(hurried.get("a").await, Err(ClientError::Timeout { .. })));
    cluster.fail_next("RawPut", Fault::Hang);
    assert!(matches!(hurried.put("a", "2").await, Err(ClientError::Unknown { .. })));
    assert_eq!(cluster.runtime.now(), 2 * LIMIT);
    assert!(!db.client().core().stores.is_suspect(StoreId(1), cluster.runtime.now()));
    cluster.fail_next("RawGet", Fault::Hang);
    assert_eq!(db.raw().get("a").await, Ok(Some(bytes("1"))));
}

#[tokio::test(start_paused = true)]
async fn short_calls_end_on_time_and_leave_a_failed_store() {
    for (limit, is_open) in [(LIMIT, true), (4 * LIMIT, true), (LIMIT, false)] {
        let (cluster, db) = setup().await;
        let raw = db.with_timeout(limit).raw();
        db.client().ranges(Default::default(), 0).await.unwrap();
        if is_open {
            raw.get("a").await.unwrap();
        }
        cluster.silent.lock().push(1);
        cluster.lead(1, 2);
        let mut begun = cluster.runtime.now();
        while raw.get("a").await.is_err() {
            assert!(cluster.runtime.now() <= begun + limit, "the call outlasted its timeout");
            begun = cluster.runtime.now();
            assert!(begun < Duration::from_secs(2), "the client stays with the failed store");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_times_out_releases_its_locks() {
    let (cluster, db) = setup().await;
    let db = db.pessimistic().with_timeout(LIMIT);
    let outcome = db.run(async |txn| {
        txn.get_for_update("a").await?;
        pending::<Result<(), ClientError>>().await
    });
    assert!(matches!(outcome.await, Err(ClientError::Timeout { what: "transaction", .. })));
    assert_eq!(cluster.runtime.now(), LIMIT);
    db.close().await;
    assert!(cluster.data.lock().locks.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_commit_that_times_out_reports_its_outcome() {
    let (cluster, db) = setup().await;
    cluster.fail_next("Prewrite", Fault::Hang);
    let txn = db.with_timeout(LIMIT).begin().await.unwrap();
    txn.put("a", "1").unwrap();
    let outcome = txn.commit().await;
    assert!(matches!(outcome, Err(ClientError::Aborted { .. })), "{outcome:?}");
    assert!(cluster.runtime.now() <= LIMIT);
}

#[tokio::test(start_paused = true)]
async fn secondaries_are_committed_after_the_timeout() {
    let (cluster, db) = setup().await;
    cluster.fail_next("Commit", Fault::Hang);
    let db = db.with_timeout(LIMIT);
    db.run(async |txn| ["a", "z"].iter().try_for_each(|key| txn.put(key, "1"))).await.unwrap();
    db.close().await;
    assert!(cluster.runtime.now() > LIMIT && cluster.data.lock().locks.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_commit_ends_on_time_when_no_background_task_may_start() {
    let (cluster, db) = setup().await;
    (0..BACKGROUND_MAX).for_each(|_| db.client().core().spawn_background(pending()));
    cluster.fail_next("Commit", Fault::Hang);
    let db = db.with_timeout(LIMIT);
    db.run(async |txn| ["a", "z"].iter().try_for_each(|key| txn.put(key, "1"))).await.unwrap();
    assert!(cluster.runtime.now() <= LIMIT, "{:?}", cluster.runtime.now());
    unlocked(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_leave_a_failed_store() {
    for is_open in [true, false] {
        let (cluster, db) = setup().await;
        let raw = db.raw();
        db.client().ranges(Default::default(), 0).await.unwrap();
        if is_open {
            raw.get("a").await.unwrap();
        }
        cluster.silent.lock().push(1);
        cluster.lead(1, 2);
        while cluster.runtime.timeout(LIMIT, raw.get("a")).await.is_err() {
            let waited = cluster.runtime.now();
            assert!(waited < Duration::from_secs(2), "the client stays with the failed store");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_do_not_make_a_healthy_store_suspect() {
    let (cluster, db) = setup().await;
    db.raw().get("a").await.unwrap();
    for _ in 0..10 {
        cluster.fail_next("RawGet", Fault::Hang);
        assert!(cluster.runtime.timeout(LIMIT, db.raw().get("a")).await.is_err());
        assert!(!db.client().core().stores.is_suspect(StoreId(1), cluster.runtime.now()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_timeout_names_the_conflict_that_used_up_the_time() {
    for hanging in ["Get", "Prewrite"] {
        let (cluster, db) = setup().await;
        let is_first = Cell::new(true);
        let hurried = db.with_timeout(LIMIT);
        let outcome = hurried.run(async |txn| {
            match is_first.take() {
                true => _ = put(db.client(), &[("contested", "rival")]).await,
                false => cluster.fail_next(hanging, Fault::Hang),
            }
            txn.get("a").await?;
            txn.put("contested", "mine")
        });
        let error = outcome.await.unwrap_err().to_string();
        assert!(error.contains("write conflict on key contested"), "{error}");
    }
}
