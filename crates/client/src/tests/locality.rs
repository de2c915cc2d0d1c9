//! Stale reads from the nearest replica.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use cribwork_types::{ReplicaDescriptor, ReplicaId, ReplicaRole, StoreId};

use crate::testing::Cluster;
use crate::{Client, ClientError};

const AGE: Duration = Duration::from_secs(2);

/// The stores that get a series of stale reads.
async fn readers(cluster: &Cluster, client: &Client) -> Vec<u64> {
    cluster.log.lock().clear();
    for _ in 0..30 {
        client.stale_snapshot(AGE).await.unwrap().get("a").await.unwrap();
    }
    let stores: BTreeSet<u64> = cluster.log.lock().iter().map(|(store, _)| *store).collect();
    stores.into_iter().collect()
}

#[tokio::test(start_paused = true)]
async fn a_stale_read_goes_to_the_zone_then_the_region_then_the_leader() {
    let cluster = Cluster::new(&[]);
    let client = cluster.client().await;
    for (zone, stores) in [("us/b", &[3][..]), ("us/c", &[2, 3]), ("us", &[2, 3]), ("ap", &[1])] {
        client.set_zone(zone).await.unwrap();
        assert_eq!(readers(&cluster, &client).await, stores, "{zone}");
    }
    assert!(matches!(client.set_zone("u").await, Err(ClientError::Invalid { .. })));
    client.set_zone("us/b").await.unwrap();
    cluster.dead.lock().push(3);
    readers(&cluster, &client).await;
    assert_eq!(readers(&cluster, &client).await, [2]);
}

#[tokio::test(start_paused = true)]
async fn a_client_finds_a_new_non_voter_in_its_region() {
    let cluster = Cluster::new(&[]);
    let client = cluster.client().await;
    client.set_zone("ap/a").await.unwrap();
    assert_eq!(readers(&cluster, &client).await, [1]);
    let (id, store, role) = (ReplicaId(99), StoreId(4), ReplicaRole::Learner);
    cluster.ranges.lock()[0].range.replicas.push(ReplicaDescriptor { id, store, role });
    cluster.ranges.lock()[0].range.epoch.conf_ver += 1;
    for _ in 0..2 {
        readers(&cluster, &client).await;
        tokio::time::sleep(Duration::from_secs(11)).await;
    }
    assert_eq!(readers(&cluster, &client).await, [4]);
}

#[tokio::test(start_paused = true)]
async fn only_the_first_stale_snapshot_waits_for_a_timestamp() {
    let cluster = Cluster::new(&[]);
    cluster.tso_delay_ms.store(150, Relaxed);
    let client = cluster.client().await;
    let present = client.timestamp().await.unwrap();
    let first = client.stale_snapshot(AGE).await.unwrap().ts();
    assert!((1500..=2000).contains(&(present.physical_ms() - first.physical_ms())));
    for _ in 0..100 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let began = client.now();
        let ts = client.stale_snapshot(AGE).await.unwrap().ts();
        assert_eq!(client.now(), began);
        assert!(ts.get() <= cluster.tso.load(Relaxed), "a snapshot is ahead of the oracle");
    }
    assert!(cluster.tso_requests.load(Relaxed) < 15);
    let present = client.timestamp().await.unwrap();
    assert!(client.stale_snapshot(Duration::ZERO).await.unwrap().ts() > present);
}
