//! 1PC and async commit: their round trips, and every response that can be lost.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_proto::errorpb;
use cribwork_types::{KeyRange, Runtime};
use futures::FutureExt;

use super::txn::{get, put, setup, unlocked};
use crate::testing::{Cluster, Fault, bytes};
use crate::{ClientError, Mode, TransactionOptions};

fn fail(cluster: &Cluster, name: &'static str, count: usize, fault: impl Fn() -> Fault) {
    (0..count).for_each(|_| cluster.fail_next(name, fault()));
}

#[tokio::test(start_paused = true)]
async fn a_transaction_in_one_range_takes_one_round_trip_after_its_reads() {
    let (cluster, client) = setup().await;
    let transaction = client.begin().await.unwrap();
    transaction.get("a").await.unwrap();
    transaction.put("a", "1").unwrap();
    transaction.put("b", "1").unwrap();
    let commit_ts = transaction.commit().await.unwrap();
    unlocked(&cluster).await;
    let sent: Vec<_> = cluster.log.lock().iter().map(|(_, name)| *name).collect();
    assert_eq!(sent, ["Get", "Prewrite"]);
    assert_eq!(cluster.tso_requests.load(Ordering::Relaxed), 1);
    assert_eq!(client.snapshot(commit_ts).get("b").await, Ok(Some(bytes("1"))));
    assert_eq!(client.snapshot(commit_ts.prev()).get("b").await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn a_transaction_over_ranges_takes_one_round_of_prewrites_after_its_reads() {
    let (cluster, client) = setup().await;
    // A commit that waited for a commit record would hang here.
    fail(&cluster, "Commit", 4, || Fault::Hang);
    let transaction = client.begin().await.unwrap();
    transaction.get("a").await.unwrap();
    transaction.put("a", "1").unwrap();
    transaction.put("z", "1").unwrap();
    transaction.commit().await.unwrap();
    let sent: Vec<_> = cluster.log.lock().iter().map(|(_, name)| *name).collect();
    assert_eq!(sent, ["Get", "Prewrite", "Prewrite"]);
    assert_eq!(cluster.tso_requests.load(Ordering::Relaxed), 1);
    assert_eq!(cluster.runtime.now(), Duration::ZERO);
    // The next reader resolves the locks.
    assert_eq!(get(&client, "z").await, Some(bytes("1")));
    assert_eq!(cluster.runtime.now(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_store_may_decline_1pc_and_async_commit() {
    for declines in [KeyRange::all(), KeyRange::new("a", "d"), KeyRange::new("m", "")] {
        let (cluster, client) = setup().await;
        cluster.data.lock().declines = Some(declines);
        let transaction = client.begin().await.unwrap();
        transaction.put("a", "1").unwrap();
        transaction.put("z", "1").unwrap();
        let commit_ts = transaction.commit().await.unwrap();
        assert_eq!(cluster.tso_requests.load(Ordering::Relaxed), 2);
        assert!(cluster.sent("Commit") >= 1, "the primary is waited for");
        assert_eq!(client.snapshot(commit_ts).get("z").await, Ok(Some(bytes("1"))));
        unlocked(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_transaction_goes_in_two_phases() {
    let (cluster, client) = setup().await;
    let transaction = client.begin().await.unwrap();
    for number in 0..300 {
        transaction.put(format!("{}{number}", if number < 10 { "a" } else { "z" }), "1").unwrap();
    }
    transaction.commit().await.unwrap();
    assert!(cluster.sent("Commit") >= 1);
    assert_eq!(get(&client, "z299").await, Some(bytes("1")));
}

#[tokio::test(start_paused = true)]
async fn a_concurrent_split_changes_only_the_commit_protocol() {
    let (cluster, client) = setup().await;
    put(&client, &[("a", "0"), ("c", "0")]).await;
    cluster.split("b", 9);
    put(&client, &[("a", "1"), ("c", "1")]).await;
    assert_eq!(cluster.sent("Prewrite"), 1 + 1 + 2);
    assert_eq!(
        (get(&client, "a").await, get(&client, "c").await),
        (Some(bytes("1")), Some(bytes("1")))
    );
    cluster.log.lock().clear();
    // The response to the only prewrite is lost, and the retry finds two ranges.
    cluster.fail_next("Prewrite", Fault::LostResponse);
    let transaction = client.begin().await.unwrap();
    transaction.put("e", "2").unwrap();
    transaction.put("g", "2").unwrap();
    let split = async {
        cluster.until_sent("Prewrite").await;
        cluster.split("f", 10);
    };
    let (committed, ()) = tokio::join!(transaction.commit(), split);
    let commit_ts = committed.unwrap();
    assert_eq!(client.snapshot(commit_ts).get("g").await, Ok(Some(bytes("2"))));
    assert_eq!(client.snapshot(commit_ts.prev()).get("g").await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn a_rejection_proves_nothing_after_a_lost_response() {
    let (cluster, client) = setup().await;
    // A client that did not see the lost response, and so does not avoid the store.
    let other = cluster.client().await;
    cluster.fail_next("Prewrite", Fault::LostResponse);
    let transaction = client.begin().await.unwrap();
    // Only an existence check remains, which leaves no record.
    transaction.insert("e", "1").unwrap();
    transaction.delete("e").unwrap();
    transaction.put("g", "1").unwrap();
    let others = async {
        cluster.until_sent("Prewrite").await;
        cluster.split("f", 10);
        put(&other, &[("e", "other")]).await
    };
    let (committed, _) = tokio::join!(transaction.commit(), others);
    assert!(committed.is_ok(), "{committed:?}");
    assert!(cluster.sent("CheckSecondaryLocks") >= 1, "the rejection was verified");
    assert_eq!(get(&client, "g").await, Some(bytes("1")));
}

#[tokio::test(start_paused = true)]
async fn the_outcome_of_a_lost_prewrite_is_determined() {
    // With one range and with two, and with a given number of prewrites executed.
    for (keys, executed) in
        [(&["a"][..], 1), (&["a"], 0), (&["a", "z"], 2), (&["a", "z"], 1), (&["a", "z"], 0)]
    {
        let (cluster, client) = setup().await;
        fail(&cluster, "Prewrite", executed, || Fault::LostResponse);
        fail(&cluster, "Prewrite", 12, || Fault::Hang);
        let transaction = client.begin().await.unwrap();
        for key in keys {
            transaction.put(*key, "1").unwrap();
        }
        let outcome = transaction.commit().await;
        let committed = executed == keys.len();
        match &outcome {
            Ok(_) => assert!(committed, "{keys:?} {executed}"),
            Err(ClientError::Aborted { .. }) => assert!(!committed, "{keys:?} {executed}"),
            Err(error) => panic!("{keys:?} {executed}: {error}"),
        }
        for key in keys {
            assert_eq!(get(&client, key).await, committed.then(|| bytes("1")));
        }
        unlocked(&cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_prewrite_is_unknown_if_the_status_check_fails() {
    for keys in [&["a"][..], &["a", "z"]] {
        let (cluster, client) = setup().await;
        fail(&cluster, "Prewrite", keys.len(), || Fault::LostResponse);
        fail(&cluster, "Prewrite", 12, || Fault::Hang);
        fail(&cluster, "CheckSecondaryLocks", 12, || Fault::Hang);
        let transaction = client.begin().await.unwrap();
        for key in keys {
            transaction.put(*key, "1").unwrap();
        }
        let outcome = transaction.commit().await;
        assert!(matches!(outcome, Err(ClientError::Unknown { .. })), "{outcome:?}");
        assert_eq!(cluster.sent("BatchRollback"), 0, "it may have been committed");
        cluster.heal();
        assert_eq!(get(&client, "a").await, Some(bytes("1")));
    }
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_range_does_not_make_the_outcome_unknown() {
    let (cluster, client) = setup().await;
    put(&client, &[("a", "0"), ("z", "0")]).await;
    unlocked(&cluster).await;
    // The range of z has no leader.
    cluster.ranges.lock()[2].leader = None;
    let transaction = client.begin().await.unwrap();
    transaction.put("a", "1").unwrap();
    transaction.put("z", "1").unwrap();
    let outcome = transaction.commit().await;
    assert!(matches!(outcome, Err(ClientError::Timeout { .. })), "{outcome:?}");
    assert_eq!(get(&client, "a").await, Some(bytes("0")));
}

#[tokio::test(start_paused = true)]
async fn a_dropped_commit_runs_to_completion() {
    for mode in [Mode::Optimistic, Mode::Pessimistic] {
        let (cluster, client) = setup().await;
        // Forces a second phase between the prewrites and the commit point.
        cluster.data.lock().declines = Some(KeyRange::all());
        let options = TransactionOptions { mode, ..Default::default() };
        let transaction = client.begin_with(options).await.unwrap();
        transaction.put("a", "1").unwrap();
        transaction.put("z", "1").unwrap();
        tokio::select! {
            biased;
            outcome = transaction.commit() => panic!("{outcome:?}"),
            () = cluster.until_sent("Prewrite") => {}
        }
        drop(transaction);
        assert!(!cluster.data.lock().locks.is_empty());
        unlocked(&cluster).await;
        assert_eq!(get(&client, "a").await, Some(bytes("1")));
        assert_eq!(get(&client, "z").await, Some(bytes("1")));
    }
}

#[tokio::test(start_paused = true)]
async fn a_program_can_wait_for_its_locks_to_go_before_it_ends() {
    let (cluster, client) = setup().await;
    put(&client, &[("a", "1"), ("z", "1")]).await;
    assert_eq!(cluster.data.lock().locks.len(), 2);
    client.wait_for_cleanup().await;
    assert!(cluster.data.lock().locks.is_empty());
    let options = TransactionOptions { mode: Mode::Pessimistic, ..Default::default() };
    let transaction = client.begin_with(options).await.unwrap();
    transaction.get_for_update("a").await.unwrap();
    client.wait_for_cleanup().await;
    drop(transaction);
    assert_eq!(cluster.data.lock().locks.len(), 1);
    client.wait_for_cleanup().await;
    assert!(cluster.data.lock().locks.is_empty());
    // A dropped commit continues, and starts its own cleanup when it ends. Backoffs delay both.
    for request in ["Prewrite", "Commit"] {
        cluster.refuse_next(request, errorpb::Error::default());
    }
    let transaction = client.begin().await.unwrap();
    transaction.put("a", "2").unwrap();
    transaction.put("z", "2").unwrap();
    assert!(transaction.commit().now_or_never().is_none());
    client.wait_for_cleanup().await;
    assert!(cluster.data.lock().locks.is_empty());
    assert_eq!(get(&client, "z").await, Some(bytes("2")));
}

#[tokio::test(start_paused = true)]
async fn a_client_does_not_conflict_with_its_own_commits() {
    let (_, client) = setup().await;
    // No time passes, so each transaction begins right after the previous commit.
    for round in 0..5 {
        let transaction = client.begin().await.unwrap();
        let seen = transaction.get("a").await.unwrap().map_or(0, |value| value.len());
        assert_eq!(seen, round);
        transaction.put("a", vec![b'x'; round + 1]).unwrap();
        transaction.commit().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_leaves_time_before_the_deadline_to_learn_its_outcome() {
    let (cluster, client) = setup().await;
    let deadline = cluster.runtime.now() + Duration::from_millis(2900);
    client.set_deadline(Some(deadline));
    let transaction = client.begin().await.unwrap();
    transaction.put("a", "1").unwrap();
    cluster.fail_next("Prewrite", Fault::Hang);
    let error = transaction.commit().await.unwrap_err();
    assert!(!matches!(error, ClientError::Unknown { .. }), "{error}");
    assert!(cluster.runtime.now() < deadline, "{:?}", cluster.runtime.now());
}

#[tokio::test(start_paused = true)]
async fn an_async_commit_is_above_a_read_between_its_prewrites() {
    let (cluster, client) = setup().await;
    cluster.fail_next("Prewrite", Fault::Skip);
    cluster.refuse_next("Prewrite", errorpb::Error::default());
    let transaction = client.begin().await.unwrap();
    transaction.put("a", "1").unwrap();
    transaction.put("z", "1").unwrap();
    let read_ts = client.timestamp().await.unwrap();
    let read = async {
        assert!(cluster.until(|| cluster.sent("Prewrite") == 2).await);
        assert_eq!(client.snapshot(read_ts).get("z").await, Ok(None));
    };
    let (committed, ()) = tokio::join!(transaction.commit(), read);
    assert!(
        committed.unwrap() > read_ts,
        "a transaction committed into a snapshot that was read without it"
    );
}

#[tokio::test(start_paused = true)]
async fn no_secondary_commits_if_the_primary_cannot() {
    let (cluster, client) = setup().await;
    cluster.data.lock().declines = Some(KeyRange::all());
    cluster.tso_delay_ms.store(10, Ordering::Relaxed);
    let transaction = client.begin().await.unwrap();
    transaction.put("a", "1").unwrap();
    transaction.put("z", "1").unwrap();
    // The primary loses its lock while the client waits for the commit timestamp.
    let expire = async {
        assert!(cluster.until(|| cluster.sent("Prewrite") == 2).await);
        cluster.data.lock().locks.remove(&bytes("a")).unwrap();
    };
    let (outcome, ()) = tokio::join!(transaction.commit(), expire);
    assert!(outcome.is_err(), "{outcome:?}");
    assert_eq!(get(&client, "z").await, None, "a secondary committed without its primary");
}
