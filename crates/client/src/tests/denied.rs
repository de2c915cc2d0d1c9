//! Refusals for lack of a right: they end a call at once, and never hide an unknown outcome.

use std::fmt::Debug;
use std::time::Duration;

use cribwork_proto::errorpb;
use cribwork_types::{CodedError, KeyRange, Runtime, Timestamp};

use super::txn::{abandon, get, setup, unlocked};
use crate::testing::{Cluster, Fault, bytes};
use crate::{Client, ClientError, TransactOptions, TransactionOptions};

/// Asserts that the call was denied without any backoff.
#[track_caller]
fn assert_denied<T: Debug>(cluster: &Cluster, outcome: Result<T, ClientError>) {
    let error = outcome.unwrap_err();
    assert_eq!(error.code(), "CW-AUTH-DENIED", "{error:?}");
    assert!(error.is_denied() && !error.is_retryable(), "{error:?}");
    assert!(error.hint().contains("whoami"), "{}", error.hint());
    assert!(error.to_string().starts_with("CW-AUTH-DENIED: user"), "{error}");
    assert_eq!(cluster.runtime.now(), Duration::ZERO);
}

async fn commit_a(client: &Client) -> Result<Timestamp, ClientError> {
    let transaction = client.begin().await.unwrap();
    transaction.put("a", "1").unwrap();
    transaction.commit().await
}

#[tokio::test(start_paused = true)]
async fn every_form_of_a_denial_ends_the_call_at_once() {
    let (cluster, client) = setup().await;
    let (raw, snapshot) = (client.raw(), client.snapshot(client.timestamp().await.unwrap()));
    for name in ["RawPut", "RawScan", "Get", "SplitRegion", "Tso"] {
        cluster.fail_next(name, Fault::Denied);
    }
    assert_denied(&cluster, raw.put("a", "1").await);
    assert_denied(&cluster, raw.scan(KeyRange::all(), 1).await);
    assert_denied(&cluster, snapshot.get("a").await);
    assert_denied(&cluster, client.split(["b"]).await);
    assert_denied(&cluster, client.timestamp().await);

    let too_large = |message: &str| errorpb::Error {
        message: message.to_owned(),
        raft_entry_too_large: Some(Default::default()),
        ..Default::default()
    };
    cluster.refuse_next("RawGet", too_large("refused: CW-AUTH-DENIED: user \"alice\""));
    assert_denied(&cluster, raw.get("a").await);
    cluster.refuse_next("RawGet", too_large("too large"));
    assert_eq!(raw.get("a").await.unwrap_err().code(), "CW-CLIENT-INVALID");
}

#[tokio::test(start_paused = true)]
async fn a_denied_transaction_is_not_run_again() {
    let (cluster, client) = setup().await;
    cluster.fail_next("Prewrite", Fault::Denied);
    let outcome =
        client.transact(TransactOptions::default(), |txn| async move { txn.put("a", "1") });
    assert_denied(&cluster, outcome.await.map(drop));
    assert_eq!(cluster.sent("Prewrite"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_denied_status_check_is_not_reported_as_an_abort() {
    let (cluster, client) = setup().await;
    abandon(&cluster, &client, &["a"]).await;
    cluster.fail_next("CheckTxnStatus", Fault::Denied);
    let snapshot = client.snapshot(client.timestamp().await.unwrap());
    let error = snapshot.get("a").await.unwrap_err();
    assert!(error.is_denied() && cluster.sent("CheckTxnStatus") == 1, "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn a_denied_first_commit_of_the_primary_is_definite() {
    let (cluster, client) = setup().await;
    cluster.data.lock().declines = Some(KeyRange::all());
    cluster.fail_next("Commit", Fault::Denied);
    assert_denied(&cluster, commit_a(&client).await);
    unlocked(&cluster).await;
    assert_eq!(get(&client, "a").await, None);
}

#[tokio::test(start_paused = true)]
async fn a_denial_after_a_lost_response_leaves_the_outcome_unknown() {
    for (lost, denied, is_two_phase) in
        [("Commit", "Commit", true), ("Prewrite", "Prewrite", false), ("Prewrite", "Commit", true)]
    {
        let (cluster, client) = setup().await;
        cluster.data.lock().declines = is_two_phase.then(KeyRange::all);
        cluster.fail_next(lost, Fault::LostResponse);
        for name in [denied, "CheckTxnStatus", "CheckSecondaryLocks"] {
            cluster.fail_next(name, Fault::Denied);
        }
        let outcome = commit_a(&client).await;
        assert!(
            matches!(outcome, Err(ClientError::Unknown { .. })),
            "{lost} {denied}: {outcome:?}"
        );
        client.wait_for_cleanup().await;
        assert_eq!(cluster.sent("BatchRollback"), 0, "{lost} {denied}");
        if lost == denied {
            cluster.heal();
            assert_eq!(get(&client, "a").await, Some(bytes("1")), "{lost}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_transaction_begins_without_the_right_to_hold() {
    let (cluster, client) = setup().await;
    let hour = Duration::from_secs(3600);
    cluster.fail_next("Hold", Fault::Denied);
    let options = TransactionOptions { lives_for: Some(hour), ..Default::default() };
    let transaction = client.begin_with(options).await.unwrap();
    assert!(cluster.kept().is_empty());
    transaction.put("a", "1").unwrap();
    let commit_ts = transaction.commit().await.unwrap();
    cluster.fail_next("Hold", Fault::Denied);
    assert_denied(&cluster, client.keep_versions(commit_ts, hour).await);
}
