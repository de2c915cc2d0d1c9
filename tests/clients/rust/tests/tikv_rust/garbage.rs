//! Garbage collection and the deletion of whole intervals, as TiKV's Rust client asks for them.

use std::time::Duration;

use cribwork_tests::{Cluster, Load, wait_until};
use tikv_client::TransactionOptions;

use super::{begin, key, numbers, txn_client};

#[test]
fn old_snapshots_end_and_intervals_go() {
    let cluster = Cluster::with_ranges(3, 8);
    let clients = Load::new();
    let client = clients.block_on(txn_client(cluster.endpoints()));
    let write = async |offset: u8| {
        let mut txn = begin(&client).await;
        for n in 0..8 {
            txn.put(key(n), vec![n + offset]).await.unwrap();
        }
        txn.commit().await.unwrap();
    };
    clients.block_on(write(0));
    let old = clients.block_on(client.current_timestamp()).unwrap();
    clients.block_on(write(10));
    let now = clients.block_on(client.current_timestamp()).unwrap();
    assert!(clients.block_on(client.gc(now.clone())).unwrap(), "nothing holds it back");

    let read = async |at| {
        let mut snapshot = client.snapshot(at, TransactionOptions::new_optimistic());
        snapshot.get(key(3)).await
    };
    wait_until("the old version is gone", Duration::from_secs(30), || {
        let answer = format!("{:?}", clients.block_on(read(old.clone())));
        if answer.contains("GC life time") { Ok(()) } else { Err(answer) }
    });
    assert_eq!(clients.block_on(read(now)).unwrap(), Some(vec![13]), "the newest one then stays");

    clients.block_on(client.unsafe_destroy_range(key(2)..key(6))).unwrap();
    let left = clients.block_on(async {
        let mut txn = begin(&client).await;
        numbers(txn.scan(key(0)..b"\xFF\xFF".to_vec(), 100).await.unwrap())
    });
    assert_eq!(left, [10, 11, 16, 17]);
}
