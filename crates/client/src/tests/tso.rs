//! Timestamps share round trips.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use crate::testing::{Cluster, Fault};

#[tokio::test(start_paused = true)]
async fn concurrent_callers_share_requests_and_get_distinct_timestamps() {
    let cluster = Cluster::new(&[]);
    let client = cluster.client().await;
    let before = client.timestamp().await.unwrap();
    cluster.tso_requests.store(0, Ordering::Relaxed);
    let asked = (0..100).map(|_| client.timestamp());
    let stamps = futures::future::try_join_all(asked).await.unwrap();
    let distinct: BTreeSet<_> = stamps.iter().copied().collect();
    assert_eq!(distinct.len(), 100);
    assert!(distinct.first().unwrap() > &before);
    assert!(cluster.tso_requests.load(Ordering::Relaxed) <= 2);
    assert!(client.timestamp().await.unwrap() > *distinct.last().unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_failed_request_is_repeated() {
    let cluster = Cluster::new(&[]);
    let client = cluster.client().await;
    cluster.fail_next("Tso", Fault::Unsent);
    client.timestamp().await.unwrap();
    assert_eq!(cluster.tso_requests.load(Ordering::Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn requests_to_a_distant_placement_driver_overlap() {
    const ROUND_TRIP: Duration = Duration::from_millis(30);
    let cluster = Cluster::new(&[]);
    let client = cluster.client().await;
    cluster.tso_delay_ms.store(ROUND_TRIP.as_millis() as u64, Ordering::Relaxed);
    let second_caller = async || {
        let later = async {
            tokio::time::sleep(ROUND_TRIP / 3).await;
            let begun = Instant::now();
            (client.timestamp().await.unwrap(), begun.elapsed())
        };
        let (first, (second, took)) = tokio::join!(client.timestamp(), later);
        assert!(first.unwrap() < second);
        took
    };
    assert_eq!(second_caller().await, ROUND_TRIP * 5 / 3, "the distance is not known yet");
    for _ in 0..64 {
        client.timestamp().await.unwrap();
    }
    assert_eq!(second_caller().await, ROUND_TRIP);
}
