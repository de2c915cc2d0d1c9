//! Pessimistic transactions, which are this client's default.

use std::time::Duration;

use cribwork_tests::{Cluster, Load, wait_until_async};
use tikv_client::{KvPair, Transaction, TransactionClient};

use super::{key, numbers, txn_client};

/// `get_for_update` with its intended semantics: locks the key and returns the newest value. Retries on the write
/// conflict that a commit after the client's timestamp causes.
pub(super) async fn locked(
    txn: &mut Transaction,
    key: Vec<u8>,
) -> tikv_client::Result<Option<Vec<u8>>> {
    loop {
        match txn.get_for_update(key.clone()).await {
            Err(error) if format!("{error:?}").contains("reason: PessimisticRetry") => {}
            result => return result,
        }
    }
}

#[test]
fn pessimistic_transactions_work_with_default_options() {
    let mut cluster = Cluster::with_ranges(3, 8);
    let http: Vec<String> = cluster.nodes().iter().map(|node| node.flags().http.clone()).collect();
    let clients = Load::new();
    clients.block_on(async {
        let client = txn_client(cluster.endpoints()).await;
        every_call(&client).await;
        let waits = || -> u64 { http.iter().map(|http| waits(http)).sum() };
        waiting(&client, &waits).await;
        deadlock(&client, &waits).await;
    });
    let told = |http: &String| {
        let (_, text) = cribwork_tests::http_get(http, "/metrics").unwrap();
        let line = |line: &&str| line.starts_with("cribwork_kv_contention_total{range=\"");
        text.lines().filter(line).any(|line| line.ends_with("kind=\"deadlock\"} 1"))
    };
    assert!(http.iter().any(told), "some range has had a deadlock");
}

async fn every_call(client: &TransactionClient) {
    let mut txn = client.begin_pessimistic().await.unwrap();
    assert_eq!(txn.get_for_update(key(0)).await.unwrap(), None);
    for n in 0..8 {
        txn.put(key(n), vec![n]).await.unwrap();
    }
    txn.insert(b"empty".to_vec(), "").await.unwrap();
    txn.commit().await.unwrap().expect("it wrote something");

    let mut txn = client.begin_pessimistic().await.unwrap();
    let all = (0..8).rev().map(key).chain([b"absent".to_vec()]);
    let pairs: Vec<KvPair> = txn.batch_get_for_update(all).await.unwrap();
    let mut found = numbers(pairs);
    found.sort_unstable();
    assert_eq!(found, [0, 1, 2, 3, 4, 5, 6, 7], "an absent key is none");
    let empty = txn.get_for_update(b"empty".to_vec()).await.unwrap();
    assert_eq!(empty.as_deref(), Some(&b""[..]), "an empty value is a value");
    let exists = txn.insert(key(3), "x").await.unwrap_err();
    assert!(format!("{exists:?}").contains("already_exist: Some"), "{exists:?}");
    txn.delete(key(1)).await.unwrap();
    txn.lock_keys([key(2)]).await.unwrap();
    txn.put(key(4), "changed").await.unwrap();
    txn.commit().await.unwrap();

    let mut txn = client.begin_pessimistic().await.unwrap();
    assert_eq!(txn.get(key(1)).await.unwrap(), None);
    assert_eq!(txn.get(key(4)).await.unwrap().as_deref(), Some(&b"changed"[..]));
    txn.put(key(2), "never").await.unwrap();
    txn.rollback().await.unwrap();
    let mut txn = client.begin_pessimistic().await.unwrap();
    assert_eq!(txn.get_for_update(key(2)).await.unwrap(), Some(vec![2]), "rolled back");
    txn.rollback().await.unwrap();
}

/// The number of lock waits that a node has started.
fn waits(http: &str) -> u64 {
    let (_, text) = cribwork_tests::http_get(http, "/metrics").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("cribwork_kv_lock_waits_total "));
    line.unwrap().parse().unwrap()
}

/// A transaction waits for a locked key for longer than one call's timeout.
async fn waiting(client: &TransactionClient, waits: &(dyn Fn() -> u64 + Sync)) {
    let before = waits();
    let mut first = client.begin_pessimistic().await.unwrap();
    first.put(key(5), "first").await.unwrap();
    let mut second = client.begin_pessimistic().await.unwrap();
    let commit = async {
        wait_until_async("a second call that waits", Duration::from_secs(20), async || {
            let begun = waits() - before;
            if begun >= 2 { Ok(()) } else { Err(format!("{begun} waits")) }
        })
        .await;
        first.commit().await.unwrap();
    };
    let ((), value) = tokio::join!(commit, locked(&mut second, key(5)));
    assert_eq!(value.unwrap().as_deref(), Some(&b"first"[..]), "it has waited for the commit");
    second.rollback().await.unwrap();
}

/// Two transactions deadlock on keys in ranges with different leaders. The younger one fails, although the
/// older one closes the cycle.
async fn deadlock(client: &TransactionClient, waits: &(dyn Fn() -> u64 + Sync)) {
    let before = waits();
    let mut older = client.begin_pessimistic().await.unwrap();
    let mut younger = client.begin_pessimistic().await.unwrap();
    older.put(key(2), "older").await.unwrap();
    younger.put(key(6), "younger").await.unwrap();
    let refusal = async {
        let result = younger.put(key(2), "crossed").await;
        younger.rollback().await.unwrap();
        result.expect_err("it gives way")
    };
    let closing = async {
        wait_until_async("the younger one waits", Duration::from_secs(20), async || {
            let begun = waits() - before;
            if begun >= 1 { Ok(()) } else { Err(format!("{begun} waits")) }
        })
        .await;
        older.put(key(6), "crossed").await.expect("it goes on");
    };
    let (refused, ()) = tokio::join!(refusal, closing);
    let words = format!("{refused:?}");
    assert!(words.contains("deadlock: Some") && words.contains("WaitForEntry"), "{words}");
    older.commit().await.unwrap();
}
