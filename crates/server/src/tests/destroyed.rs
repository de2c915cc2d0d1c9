//! Snapshots and transactions of the Rust client that began before a range deletion.

use std::fmt::Debug;

use cribwork_client::{Client, ClientError, Isolation, Mode, OneShot, TransactionOptions};
use cribwork_proto::kvrpcpb::CommitRequest;
use cribwork_types::KeyRange;

use super::client::Client as Wire;
use super::sdk::start;

async fn fill(client: &Client) {
    let puts = OneShot::new().put("a", "1").put("m/1", "1").put("z", "1");
    client.apply(&puts).await.unwrap().unwrap();
}

async fn destroy(client: &Client) {
    client.unsafe_destroy_range(KeyRange::prefix("m/")).await.unwrap();
}

#[track_caller]
fn assert_too_old<T: Debug>(result: Result<T, ClientError>, otherwise: &str) {
    let error = result.expect_err(otherwise);
    assert!(error.to_string().contains("CW-TXN-TOO-OLD"), "{otherwise}: {error}");
    assert!(error.is_transaction_retryable());
}

#[test]
fn an_older_snapshot_fails_on_destroyed_keys_and_reads_all_others() {
    let (_dir, node, client) = start();
    node.wait(Box::pin(async {
        fill(&client).await;
        let old = client.snapshot(client.timestamp().await.unwrap());
        destroy(&client).await;
        for _ in 0..2 {
            assert_too_old(old.get("m/1").await, "a get found a destroyed key absent");
            assert_too_old(old.batch_get(["a", "m/1"]).await, "a batch left out a destroyed key");
            let all = KeyRange::all;
            assert_too_old(old.scan(all(), 2).await, "a scan left out a destroyed key");
            assert_too_old(old.reverse_scan(all(), 2).await, "a scan left out a destroyed key");
            assert_eq!(old.batch_get(["a", "m", "m0"]).await.unwrap().len(), 1);
            assert_eq!(old.scan(all(), 1).await.unwrap()[0].0, "a");
            assert_eq!(old.reverse_scan(all(), 1).await.unwrap()[0].0, "z");
            client.split(["m"]).await.unwrap();
        }
        let new = client.snapshot(client.timestamp().await.unwrap());
        assert_eq!(new.scan(KeyRange::all(), 9).await.unwrap().len(), 2);
    }));
}

#[test]
fn a_transaction_does_not_commit_on_a_destroyed_key() {
    let (_dir, node, client) = start();
    node.wait(Box::pin(async {
        for written in ["m/1", "order"] {
            fill(&client).await;
            let isolation = Isolation::Serializable;
            let options = TransactionOptions { isolation, ..Default::default() };
            let transaction = client.begin_with(options).await.unwrap();
            transaction.get("m/1").await.unwrap().unwrap();
            transaction.put(written, "2").unwrap();
            destroy(&client).await;
            assert_too_old(transaction.commit().await, "it committed on a destroyed key");
            assert_eq!(client.begin().await.unwrap().get(written).await, Ok(None));
        }
    }));
}

#[test]
fn a_transaction_does_not_lock_a_destroyed_key() {
    let (_dir, node, client) = start();
    node.wait(Box::pin(async {
        fill(&client).await;
        let options = TransactionOptions { mode: Mode::Pessimistic, ..Default::default() };
        let transaction = client.begin_with(options).await.unwrap();
        transaction.get("m/1").await.unwrap().unwrap();
        destroy(&client).await;
        assert_too_old(transaction.get_for_update("m/1").await, "it locked a destroyed key");
    }));
}

#[test]
fn a_repeated_commit_of_a_destroyed_key_is_undetermined() {
    let (_dir, node, client) = start();
    let mut wire = Wire::of(&node);
    let start_version = wire.now();
    assert_eq!(wire.prewrite(start_version, "m/1", "v", "m/1").errors, []);
    let commit = CommitRequest {
        context: wire.context("m/1"),
        start_version,
        keys: vec!["m/1".into()],
        commit_version: wire.now(),
    };
    let mut send = || node.wait(wire.tikv.kv_commit(commit.clone())).map(|it| it.into_inner());
    assert_eq!(send().unwrap().error, None);
    node.wait(destroy(&client));
    let repeat = format!("{:?}", send());
    assert!(repeat.contains("undetermined"), "a commit was reported as rolled back: {repeat}");
}

#[test]
fn a_v1_snapshot_outlives_the_destruction_of_a_keyspace() {
    let (_dir, node, v1) = start();
    node.wait(Box::pin(async {
        v1.create_keyspace("shop").await.unwrap();
        fill(&v1.in_keyspace("shop").await.unwrap()).await;
        fill(&v1).await;
        let old = v1.snapshot(v1.timestamp().await.unwrap());
        v1.delete_keyspace("shop").await.unwrap();
        let rows = old.scan(KeyRange::all(), 9).await.expect("V1 noticed a keyspace's deletion");
        assert_eq!(rows.len(), 3);
    }));
}
