//! One-shot transactions: round trips, lost messages, locks, failures and receipts.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_proto::errorpb;
use cribwork_types::limits::{ONE_SHOT_BYTES_MAX, ONE_SHOT_KEYS_MAX, ONE_SHOT_OPERATIONS_MAX};
use cribwork_types::{Runtime, Timestamp};
use futures::FutureExt;
use futures::future::join_all;

use super::txn::{abandon, get, put, setup, unlocked};
use crate::routing::key_queues::RUNNING_MAX;
use crate::testing::{Cluster, Fault, bytes};
use crate::{Applied, Client, ClientError, Database, OneShot};

/// Keys in one range, and in two.
const PAIRS: [[&str; 2]; 2] = [["a", "b"], ["a", "z"]];

fn add_to([first, second]: [&'static str; 2]) -> OneShot {
    OneShot::new().add(first, 1).add(second, 2)
}

async fn applied(client: &Client, one_shot: &OneShot) -> Applied {
    client.apply(one_shot).await.unwrap().unwrap()
}

async fn assert_added_once(cluster: &Cluster, client: &Client, [first, second]: [&'static str; 2]) {
    unlocked(cluster).await;
    let values = [get(client, first).await, get(client, second).await];
    assert_eq!(values, [Some(bytes("1")), Some(bytes("2"))]);
}

fn disk_full() -> Fault {
    let disk_full = Some(Default::default());
    Fault::Region(Box::new(errorpb::Error { disk_full, ..Default::default() }))
}

fn server_code(error: ClientError) -> String {
    let ClientError::Refused { server_code, .. } = error else { panic!("{error:?}") };
    server_code
}

#[tokio::test(start_paused = true)]
async fn each_range_gets_one_request_and_nothing_is_read() {
    for (keys, requests) in PAIRS.into_iter().zip([1, 2]) {
        let (cluster, client) = setup().await;
        let done = applied(&client, &add_to(keys)).await;
        let sent: Vec<_> = cluster.log.lock().iter().map(|(_, name)| *name).collect();
        assert_eq!(sent, vec!["Prewrite"; requests]);
        assert_eq!(cluster.tso_requests.load(Ordering::Relaxed), 1);
        assert_eq!(keys.map(|key| done.integer(key)), [Some(1), Some(2)]);
        assert_added_once(&cluster, &client, keys).await;
        assert_eq!(client.snapshot(done.commit_ts).get(keys[1]).await, Ok(Some(bytes("2"))));
        assert_eq!(client.snapshot(done.commit_ts.prev()).get(keys[1]).await, Ok(None));
    }
}

#[tokio::test(start_paused = true)]
async fn versions_are_returned_and_checked() {
    let (_cluster, client) = setup().await;
    let old = put(&client, &[("a", "x"), ("e", "y")]).await;
    let one_shot = OneShot::new().get("z").get("a").put("z", "new").delete("e").get("e");
    let done = applied(&client, &one_shot.expect_version("a", old)).await;
    let versions: Vec<_> = done.keys.iter().map(|state| state.version).collect();
    assert_eq!(versions, [old, Timestamp::ZERO, done.commit_ts]);
    let stale = OneShot::new().expect_version("z", old).delete("a");
    assert_eq!(client.apply(&stale).await.unwrap().unwrap_err().found.version, done.commit_ts);
}

#[tokio::test(start_paused = true)]
async fn an_unmet_condition_is_named_and_leaves_nothing_behind() {
    let (cluster, client) = setup().await;
    put(&client, &[("z", "5"), ("e", "text")]).await;
    let one_shot = OneShot::new().expect_at_least("z", 5).expect_absent("a").expect_at_most("z", 4);
    let unmet = client.apply(&one_shot.add("a", 1).add("e", 1)).await.unwrap().unwrap_err();
    assert_eq!((unmet.condition, unmet.found.value), (2, Some(bytes("5"))));
    unlocked(&cluster).await;
    assert_eq!(get(&client, "a").await, None);
    assert_eq!(cluster.runtime.now(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn bad_integers_are_refused_and_change_nothing() {
    let (cluster, client) = setup().await;
    put(&client, &[("y", "text"), ("z", "9223372036854775807")]).await;
    for (key, code) in [("y", "CW-ONESHOT-NOT-INTEGER"), ("z", "CW-ONESHOT-OVERFLOW")] {
        assert_eq!(server_code(client.apply(&add_to(["a", key])).await.unwrap_err()), code);
    }
    unlocked(&cluster).await;
    assert_eq!(get(&client, "a").await, None);
}

#[tokio::test(start_paused = true)]
async fn a_request_past_a_limit_is_not_sent() {
    let (cluster, client) = setup().await;
    let many = |count, key: fn(usize) -> String| {
        (0..count).fold(OneShot::new(), |one_shot, at| one_shot.add(key(at), 1))
    };
    for one_shot in [
        OneShot::new(),
        OneShot::new().get(""),
        OneShot::new().put("a", vec![0; ONE_SHOT_BYTES_MAX]),
        OneShot::new().add("a", 1).receipt("a"),
        many(ONE_SHOT_KEYS_MAX + 1, |at| at.to_string()),
        many(ONE_SHOT_OPERATIONS_MAX + 1, |_| "a".to_owned()),
    ] {
        assert!(matches!(client.apply(&one_shot).await, Err(ClientError::Invalid { .. })));
    }
    assert_eq!(cluster.sent("Prewrite"), 0);
    applied(&client, &many(ONE_SHOT_KEYS_MAX, |at| at.to_string())).await;
}

#[tokio::test(start_paused = true)]
async fn lost_messages_and_a_split_do_not_add_twice() {
    for keys in PAIRS {
        for fault in [|| Fault::LostRequest, || Fault::LostResponse] {
            let (cluster, client) = setup().await;
            cluster.fail_next("Prewrite", fault());
            let split = async {
                cluster.until_sent("Prewrite").await;
                cluster.split("b", 4);
            };
            let one_shot = add_to(keys);
            let (done, ()) = tokio::join!(applied(&client, &one_shot), split);
            assert_eq!(keys.map(|key| done.integer(key)), [Some(1), Some(2)]);
            assert_added_once(&cluster, &client, keys).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_error_after_a_lost_response_does_not_hide_the_commit() {
    for (keys, answered) in PAIRS.into_iter().zip([0, 1]) {
        let (cluster, client) = setup().await;
        (0..answered).for_each(|_| cluster.fail_next("Prewrite", Fault::Skip));
        cluster.fail_next("Prewrite", Fault::LostResponse);
        cluster.fail_next("Prewrite", disk_full());
        let outcome = client.apply(&add_to(keys)).await;
        let done = outcome.expect("a committed transaction was reported as failed").unwrap();
        assert_eq!(keys.map(|key| done.integer(key)), [Some(1), Some(2)]);
        assert_added_once(&cluster, &client, keys).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_error_after_a_lost_request_is_final() {
    let (cluster, client) = setup().await;
    cluster.fail_next("Prewrite", Fault::LostRequest);
    cluster.fail_next("Prewrite", Fault::Skip);
    cluster.fail_next("Prewrite", disk_full());
    let outcome = client.apply(&add_to(["a", "z"])).await;
    assert!(matches!(outcome, Err(ClientError::DiskFull { .. })), "{outcome:?}");
    unlocked(&cluster).await;
    assert_eq!(get(&client, "z").await, None);
}

#[tokio::test(start_paused = true)]
async fn an_outcome_that_cannot_be_learnt_is_unknown_and_a_receipt_recovers_it() {
    let (cluster, client) = setup().await;
    let one_shot = add_to(["a", "b"]).receipt("c");
    cluster.fail_next("Prewrite", Fault::LostResponse);
    let die = async {
        cluster.until_sent("Prewrite").await;
        *cluster.dead.lock() = vec![1, 2, 3];
    };
    let (outcome, ()) = tokio::join!(client.apply(&one_shot), die);
    assert!(matches!(outcome, Err(ClientError::Unknown { .. })), "{outcome:?}");
    cluster.dead.lock().clear();
    let again = applied(&cluster.client().await, &one_shot).await;
    assert!(again.repeated);
    assert_added_once(&cluster, &client, ["a", "b"]).await;
    assert_eq!(client.snapshot(again.commit_ts.prev()).get("a").await, Ok(None));
    assert_eq!(client.snapshot(again.commit_ts).get("a").await, Ok(Some(bytes("1"))));
}

#[tokio::test(start_paused = true)]
async fn a_receipt_outranks_a_condition_that_the_first_call_made_false() {
    let (_cluster, client) = setup().await;
    let one_shot = OneShot::new().expect_absent("a").add("a", 1).receipt("z");
    let first = applied(&client, &one_shot).await;
    let again = applied(&client, &one_shot).await;
    assert_eq!((first.repeated, again.repeated, again.commit_ts), (false, true, first.commit_ts));
    let foreign = client.apply(&OneShot::new().add("b", 1).receipt("a")).await;
    assert!(matches!(foreign, Err(ClientError::Invalid { what: "receipt", .. })), "{foreign:?}");
}

#[tokio::test(start_paused = true)]
async fn a_repeat_that_meets_a_lock_reports_the_recorded_outcome() {
    for keys in PAIRS {
        let (cluster, client) = setup().await;
        let one_shot = add_to(keys).receipt("c");
        let first = applied(&client, &one_shot).await;
        unlocked(&cluster).await;
        abandon(&cluster, &client, &["a"]).await;
        cluster.data.lock().locks.values_mut().for_each(|(lock, _)| lock.lock_ttl = u64::MAX);
        let again = client.apply(&one_shot).await.expect("an applied transaction was denied");
        assert_eq!(again.map(|it| (it.repeated, it.commit_ts)), Ok((true, first.commit_ts)));
        let hurried = Database::from(client.clone()).with_timeout(Duration::from_secs(1));
        assert_eq!(hurried.apply(&one_shot).await.unwrap().map(|it| it.repeated), Ok(true));
        let new = client.apply(&add_to(keys).receipt("cc")).await;
        assert!(matches!(new, Err(ClientError::Locked { .. })), "{new:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeat_that_cannot_read_its_receipt_has_an_unknown_outcome() {
    let (cluster, client) = setup().await;
    let one_shot = add_to(["a", "b"]).receipt("c");
    applied(&client, &one_shot).await;
    *cluster.dead.lock() = vec![1, 2, 3];
    let again = client.apply(&one_shot).await;
    assert!(matches!(again, Err(ClientError::Unknown { .. })), "{again:?}");
}

#[tokio::test(start_paused = true)]
async fn a_receipt_makes_a_failure_final() {
    let (_cluster, client) = setup().await;
    put(&client, &[("b", "text")]).await;
    let unmet = OneShot::new().expect_absent("z").expect_at_least("a", 1).add("a", -1).receipt("r");
    let refused = OneShot::new().add("b", 1).receipt("s");
    assert!(!client.apply(&unmet).await.unwrap().unwrap_err().repeated);
    let error = client.apply(&refused).await.unwrap_err();
    put(&client, &[("a", "1"), ("b", "1")]).await;
    let again = client.apply(&unmet).await.unwrap();
    let again = again.expect_err("a transaction was applied after it was reported as failed");
    assert_eq!((again.condition, again.found.key, again.repeated), (1, bytes("a"), true));
    assert_eq!(client.apply(&refused).await, Err(error));
}

#[tokio::test(start_paused = true)]
async fn locks_of_a_dead_client_are_waited_out() {
    for (keys, held) in [(PAIRS[0], "b"), (PAIRS[1], "a"), (PAIRS[1], "z")] {
        let (cluster, client) = setup().await;
        abandon(&cluster, &client, &[held]).await;
        applied(&client, &add_to(keys)).await;
        assert_added_once(&cluster, &client, keys).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_transaction_holds_up_no_reader_and_times_out_cleanly() {
    for (held, other) in [("a", "z"), ("z", "a")] {
        let (cluster, client) = setup().await;
        abandon(&cluster, &client, &[held]).await;
        cluster.data.lock().locks.get_mut(&bytes(held)).unwrap().0.lock_ttl = u64::MAX;
        let read = async {
            cluster.until_sent("Prewrite").await;
            assert_eq!(get(&client, other).await, None);
            assert!(cluster.runtime.now() < Duration::from_secs(1));
        };
        let one_shot = add_to(["a", "z"]);
        let (outcome, ()) = tokio::join!(client.apply(&one_shot), read);
        let error = outcome.unwrap_err();
        assert!(matches!(error, ClientError::Locked { .. } | ClientError::Timeout { .. }));
        client.wait_for_cleanup().await;
        assert_eq!(cluster.data.lock().locks.keys().collect::<Vec<_>>(), [held]);
    }
}

#[tokio::test(start_paused = true)]
async fn keys_that_are_never_free_together_are_taken_one_at_a_time() {
    let (cluster, client) = setup().await;
    abandon(&cluster, &client, &["a"]).await;
    let other = abandon(&cluster, &client, &["b"]).await;
    let take_turns = async {
        cluster.until_sent("CheckTxnStatus").await;
        cluster.data.lock().locks.remove(&bytes("a"));
        let is_locked = |key| cluster.data.lock().locks.contains_key(&bytes(key));
        assert!(cluster.until(|| is_locked("a")).await, "it waits for both keys at once");
        assert_eq!(cluster.data.lock().locks[&bytes("b")].0.lock_version, other.get());
        cluster.data.lock().locks.remove(&bytes("b"));
    };
    let one_shot = add_to(["a", "b"]);
    tokio::join!(applied(&client, &one_shot), take_turns);
    assert_added_once(&cluster, &client, ["a", "b"]).await;
}

#[tokio::test(start_paused = true)]
async fn calls_that_wait_for_their_turn_send_nothing() {
    let (cluster, client) = setup().await;
    abandon(&cluster, &client, &["a"]).await;
    let calls: Vec<_> = (0..4 * RUNNING_MAX)
        .map(|at| OneShot::new().add("a", 1).receipt(format!("r{at}")))
        .collect();
    let release = async {
        cluster.until_sent("CheckTxnStatus").await;
        assert!(cluster.sent("Prewrite") < 2 * calls.len(), "every call has sent its two parts");
        cluster.data.lock().locks.remove(&bytes("a"));
    };
    let all = join_all(calls.iter().map(|call| applied(&client, call)));
    let (done, ()) = tokio::join!(all, release);
    assert_eq!(done.iter().filter_map(|it| it.integer("a")).max(), Some(calls.len() as i64));
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_is_waited_for_and_an_old_one_is_named() {
    const LEVEL: &str = "one-shot transactions need feature level 9, and the cluster has 0";
    let (cluster, client) = setup().await;
    let one_shot = add_to(["a", "z"]);
    for refusal in ["assertion level 1000 is not supported", LEVEL] {
        assert_eq!(cluster.runtime.now(), Duration::ZERO, "an older node is reported at once");
        cluster.data.lock().refusal = Some(refusal);
        let error = client.apply(&one_shot).await.unwrap_err();
        assert_eq!(server_code(error), "CW-ONESHOT-UNSUPPORTED");
    }
    cluster.log.lock().clear();
    let raise = async {
        cluster.until_sent("Prewrite").await;
        cluster.data.lock().refusal = None;
    };
    tokio::join!(applied(&client, &one_shot), raise);
    assert_added_once(&cluster, &client, ["a", "z"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_dropped_call_runs_to_its_end() {
    let (cluster, client) = setup().await;
    assert!(client.apply(&add_to(["a", "z"])).now_or_never().is_none());
    client.wait_for_cleanup().await;
    assert_added_once(&cluster, &client, ["a", "z"]).await;
}
