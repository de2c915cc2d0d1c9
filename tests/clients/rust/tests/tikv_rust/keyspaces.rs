//! API V2, beside V1.

use cribwork_tests::{Cluster, Load};
use tikv_client::{RawClient, TransactionClient};

use super::{begin, config, every_call, key, numbers, raw_client, txn_client};

fn split(cluster: &Cluster, keyspace: &str) {
    for number in 1..8 {
        let at = format!("0x{:02x}", number * 0x20);
        cluster.json(&["split", &at, "--keyspace", keyspace]);
        cluster.json(&["split", &at, "--keyspace", keyspace, "--raw"]);
    }
}

/// Each pass expects to find none of the keys that the one before has left.
#[test]
fn every_call_works_in_keyspaces_and_outside() {
    let (cluster, clients) = (Cluster::with_ranges(1, 8), Load::new());
    cluster.json(&["keyspace", "create", "shop"]);
    for name in ["DEFAULT", "shop"] {
        split(&cluster, name);
        clients.block_on(every_call(cluster.endpoints(), config().with_keyspace(name)));
    }
    clients.block_on(every_call(cluster.endpoints(), config()));
    let unknown = RawClient::new_with_config(cluster.endpoints(), config().with_keyspace("absent"));
    assert!(clients.block_on(unknown).is_err());
}

#[test]
fn open_spans_end_with_the_keyspace_also_after_splits() {
    let (cluster, clients) = (Cluster::with_ranges(1, 1), Load::new());
    let (endpoints, v2) = (|| cluster.endpoints(), || config().with_default_keyspace());
    let all = clients.block_on(async {
        let raw = RawClient::new_with_config(endpoints(), v2()).await.unwrap();
        let txn = TransactionClient::new_with_config(endpoints(), v2()).await.unwrap();
        let all = [(raw, txn), (raw_client(endpoints()).await, txn_client(endpoints()).await)];
        for (raw, txn) in &all {
            raw.batch_put((0..8).map(|n| (key(n), vec![n]))).await.unwrap();
            let mut writer = begin(txn).await;
            for n in 0..8 {
                writer.put(key(n), vec![n]).await.unwrap();
            }
            writer.commit().await.unwrap();
        }
        all
    });
    split(&cluster, "DEFAULT");
    let ([(raw, txn), (v1_raw, v1_txn)], rows) = (all, [0, 1, 2, 3, 4, 5, 6, 7]);
    clients.block_on(async {
        assert_eq!(numbers(raw.scan(.., 100).await.unwrap()), rows);
        assert_eq!(numbers(begin(&txn).await.scan(.., 100).await.unwrap()), rows);
        raw.delete_range(..).await.unwrap();
        txn.unsafe_destroy_range(..).await.unwrap();
        assert_eq!(raw.scan(.., 100).await.unwrap(), []);
        assert_eq!(begin(&txn).await.scan(.., 100).await.unwrap().count(), 0);
        assert_eq!(numbers(v1_raw.scan(key(0)..=key(7), 100).await.unwrap()), rows);
        assert_eq!(numbers(begin(&v1_txn).await.scan(key(0)..=key(7), 100).await.unwrap()), rows);
    });
}
