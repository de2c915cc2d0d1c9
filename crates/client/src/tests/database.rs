//! [`Database`]: the application's errors, scans, range deletion and closing.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cribwork_types::Runtime;
use futures::FutureExt;

use super::txn::{abandon, get, put};
use crate::testing::{Cluster, Fault, bytes};
use crate::{Bytes, Client, ClientError, Database, KeyRange, Scan};

/// Hides the kind of the client's error.
#[derive(Debug, PartialEq)]
struct Opaque(String);

impl From<ClientError> for Opaque {
    fn from(error: ClientError) -> Self {
        Self(error.to_string())
    }
}

pub(super) async fn setup() -> (Arc<Cluster>, Database) {
    let (cluster, client) = super::txn::setup().await;
    (cluster, client.into())
}

async fn keys(scan: Scan) -> Vec<Bytes> {
    scan.into_vec().await.unwrap().into_iter().map(|(key, _)| key).collect()
}

#[tokio::test(start_paused = true)]
async fn an_own_error_rolls_back_and_is_not_retried() {
    let ((cluster, db), runs) = (setup().await, Cell::new(0));
    let db = db.pessimistic();
    let outcome = db.run(async |txn| {
        runs.set(runs.get() + 1);
        txn.get_for_update("a").await?;
        txn.put("a", "1")?;
        Err::<(), _>(Opaque("declined".to_owned()))
    });
    assert_eq!((outcome.await, runs.get()), (Err(Opaque("declined".to_owned())), 1));
    db.close().await;
    assert!(cluster.data.lock().locks.is_empty());
    assert_eq!(cluster.sent("Prewrite"), 0);
}

#[tokio::test(start_paused = true)]
async fn a_conflict_is_retried_inside_any_error() {
    // The commit reports the first conflict, and a call in the body the second.
    for is_pessimistic in [false, true] {
        let ((_cluster, db), runs) = (setup().await, Cell::new(0));
        let db = if is_pessimistic { db.pessimistic() } else { db };
        let outcome = db.run(async |txn| {
            txn.put("a", "mine")?;
            if runs.replace(runs.get() + 1) == 0 {
                put(db.client(), &[("a", "rival")]).await;
            }
            txn.get_for_update("a").await?;
            Ok::<_, Opaque>(runs.get())
        });
        assert_eq!(outcome.await, Ok(2));
        assert_eq!(get(db.client(), "a").await, Some(bytes("mine")));
    }
}

#[tokio::test(start_paused = true)]
async fn an_unknown_outcome_is_not_retried_after_an_ignored_error() {
    let ((cluster, db), runs) = (setup().await, Cell::new(0));
    abandon(&cluster, db.client(), &["z"]).await;
    // This lock outlives the read, and cannot be pushed.
    cluster.data.lock().locks.values_mut().for_each(|(lock, _)| {
        (lock.lock_ttl, lock.min_commit_ts, lock.use_async_commit) = (1 << 30, 0, true);
    });
    (0..200).for_each(|_| cluster.fail_next("Prewrite", Fault::LostResponse));
    let db = db.with_timeout(Duration::from_secs(3600));
    let outcome = db.run(async |txn| {
        assert_eq!(runs.replace(1), 0, "a transaction that may have committed ran again");
        assert!(txn.get("z").await.unwrap_err().is_transaction_retryable());
        for name in ["CheckTxnStatus", "CheckSecondaryLocks"] {
            (0..200).for_each(|_| cluster.fail_next(name, Fault::LostRequest));
        }
        txn.put("a", "1")
    });
    let outcome = outcome.await;
    assert!(matches!(outcome, Err(ClientError::Unknown { .. })), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn a_body_cannot_commit() {
    let (_cluster, db) = setup().await;
    let outcome = db.run(async |txn| {
        txn.put("a", "1")?;
        txn.commit().await
    });
    assert!(matches!(outcome.await, Err(ClientError::Invalid { what: "commit", .. })));
    assert_eq!(get(db.client(), "a").await, None);
}

#[tokio::test(start_paused = true)]
async fn scans_merge_the_writes_in_both_directions() {
    let (_cluster, db) = setup().await;
    let key = |n: usize| Bytes::from(format!("{}{n:05}", ["a", "e", "x"][n % 3]));
    let mut model: BTreeMap<_, _> = (0..4000).map(|n| (key(n * 5), bytes("old"))).collect();
    let txn = db.begin().await.unwrap();
    model.iter().for_each(|(key, value)| txn.put(key, value).unwrap());
    txn.commit().await.unwrap();
    // More writes than one page holds.
    let txn = db.begin().await.unwrap();
    for n in 0..crate::limits::SCAN_LIMIT_MAX as usize + 1000 {
        txn.put(key(n * 2), "new").unwrap();
        model.insert(key(n * 2), bytes("new"));
        txn.delete(key(n * 7)).unwrap();
        model.remove(&key(n * 7));
    }
    for range in [bytes("a")..bytes("z"), key(900)..key(902)] {
        let rows: Vec<_> =
            model.range(range.clone()).map(|(k, v)| (k.clone(), v.clone())).collect();
        for limit in [0, 1, 1500, usize::MAX] {
            let up = txn.scan(&range).limit(limit).into_vec().await.unwrap();
            assert!(up.iter().eq(rows.iter().take(limit)), "{range:?}, {limit}");
            let down = txn.scan(&range).reverse().limit(limit).into_vec().await.unwrap();
            assert!(down.iter().eq(rows.iter().rev().take(limit)), "{range:?}, {limit}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_limited_scan_passes_deleted_rows_in_few_requests() {
    let (cluster, db) = setup().await;
    db.run(async |txn| (0..1000).try_for_each(|n| txn.put(format!("a{n:03}"), ""))).await.unwrap();
    let txn = db.begin().await.unwrap();
    assert_eq!(txn.delete_range(.."a999").await, Ok(999));
    assert_eq!(keys(txn.scan(..).limit(1)).await, ["a999"]);
    assert!(cluster.sent("Scan") < 15, "{}", cluster.sent("Scan"));
}

#[tokio::test(start_paused = true)]
async fn a_serializable_reverse_scan_conflicts_only_with_what_it_read() {
    for (rival, commits) in [("n", true), ("y", false)] {
        let (_cluster, db) = setup().await;
        put(db.client(), &[("x", "1")]).await;
        let txn = db.serializable().begin().await.unwrap();
        assert_eq!(keys(txn.scan(..).reverse().limit(1)).await, ["x"]);
        put(db.client(), &[(rival, "1")]).await;
        txn.put("a", "1").unwrap();
        assert_eq!(txn.commit().await.is_ok(), commits, "{rival}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_scan_ends_after_an_error() {
    let (cluster, db) = setup().await;
    db.raw().batch_put([("a", "1"), ("z", "2")]).await.unwrap();
    let mut scan = db.raw().scan(..);
    assert_eq!(scan.try_next().await, Ok(Some((bytes("a"), bytes("1")))));
    cluster.fail_next("RawScan", Fault::Denied);
    assert!(scan.try_next().await.unwrap_err().is_denied());
    assert_eq!((scan.try_next().await, scan.try_next().await), (Ok(None), Ok(None)));
}

#[tokio::test(start_paused = true)]
async fn a_range_deletion_follows_the_isolation_level() {
    for (is_serializable, left) in [(false, &["a", "c", "g", "z"][..]), (true, &["a", "c", "z"])] {
        let ((_cluster, db), is_first) = (setup().await, Cell::new(true));
        put(db.client(), &[("a", "1"), ("b", "1"), ("n", "1"), ("z", "1")]).await;
        let db = if is_serializable { db.serializable() } else { db };
        let outcome = db.run(async |txn| {
            txn.put("e", "before")?;
            txn.delete_range("b".."z").await?;
            if is_first.take() {
                put(db.client(), &[("g", "rival")]).await;
            }
            txn.put("c", "after")
        });
        outcome.await.unwrap();
        assert_eq!(keys(db.read().await.unwrap().scan(..)).await, left);
    }
}

#[tokio::test(start_paused = true)]
async fn a_range_deletion_over_the_limit_deletes_nothing() {
    let (_cluster, db) = setup().await;
    put(db.client(), &[("aaaa", "1"), ("nnnn", "1")]).await;
    // These share one allocation, and leave room for six bytes.
    let (inner, value) = (db.client().begin().await.unwrap(), Bytes::from(vec![0; (1 << 20) - 4]));
    (0..256).for_each(|n| inner.put(format!("z{n:03}"), value.clone()).unwrap());
    inner.put("z000", value.slice(6..)).unwrap();
    let txn = crate::Txn::from(inner);
    let refused = txn.delete_range(.."z").await;
    assert!(matches!(refused, Err(ClientError::Invalid { what: "delete range", .. })));
    assert_eq!(keys(txn.scan(.."z")).await, ["aaaa", "nnnn"]);
    assert_eq!(txn.delete_range(KeyRange::prefix("a")).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn close_waits_for_transactions_and_their_cleanup() {
    let (cluster, db) = setup().await;
    cluster.fail_next("Commit", Fault::Hang);
    let running = db.run(async |txn| {
        cluster.runtime.sleep(Duration::from_secs(1)).await;
        ["a", "z"].iter().try_for_each(|key| txn.put(key, "1"))
    });
    let state = |()| (cluster.sent("Prewrite"), cluster.data.lock().locks.len());
    assert_eq!(futures::join!(running, db.clone().close().map(state)), (Ok(()), (2, 0)));
    let late = db.run(async |txn| txn.put("a", "2")).await;
    assert!(matches!(late, Err(ClientError::Invalid { what: "database", .. })));
}

#[tokio::test(start_paused = true)]
async fn close_waits_for_the_removal_of_safe_points() {
    let (cluster, db) = setup().await;
    let db = db.with_options(|it| it.transaction.lives_for = Some(Duration::from_secs(3600)));
    let txn = db.begin().await.unwrap();
    assert_eq!(cluster.kept().len(), 1);
    txn.rollback();
    db.close().await;
    assert!(cluster.kept().is_empty());
}

/// Wider signatures on the released types would break each of these lines.
#[tokio::test(start_paused = true)]
async fn released_calls_infer_their_types() {
    async fn write(client: &Client, key: impl Into<Bytes>) {
        client.raw().put(key, "1").await.unwrap();
    }
    let (_cluster, client) = super::txn::setup().await;
    write(&client, "a").await;
    assert_eq!(client.raw().scan(Default::default(), 9).await.unwrap().len(), 1);
    assert_eq!(client.transact(Default::default(), |_| async { Ok(7) }).await.unwrap().value, 7);
}
