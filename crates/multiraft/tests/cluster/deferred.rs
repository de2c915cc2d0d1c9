//! Deferred writes, deferred apply and deferred followers.

use std::pin::pin;
use std::time::Duration;

use cribwork_testkit::wait_until;
use tokio::time::Instant;

use crate::harness::{Cluster, RANGE, one_put, put, stores};

/// Options under which no timer flushes anything during a test.
const NEVER: Duration = Duration::from_secs(24 * 3600);

#[tokio::test(start_paused = true)]
async fn a_deferred_write_joins_the_next_write() {
    let cluster = Cluster::start_tuned(|options| options.lazy_write = NEVER).await;
    cluster.put(RANGE, "first", "1").await;
    let leader = cluster.leader(RANGE).await;
    let token = leader.token().await.unwrap();
    let mut lazy = pin!(leader.propose_deferred(&token, one_put("lazy", "1"), || false));
    assert!(futures::poll!(lazy.as_mut()).is_pending());
    let (lazy, next) = tokio::join!(lazy, put(&leader, "next", "1"));
    assert_eq!(lazy.unwrap(), next.unwrap(), "one entry");
    assert_eq!(cluster.get(RANGE, "lazy").await.as_deref(), Some(&b"1"[..]));
}

#[tokio::test(start_paused = true)]
async fn deferred_writes_are_flushed_together_on_timeout() {
    const LIMIT: Duration = Duration::from_millis(50);
    let cluster = Cluster::start_tuned(|options| options.lazy_write = LIMIT).await;
    cluster.put(RANGE, "first", "1").await;
    let leader = cluster.leader(RANGE).await;
    let token = leader.token().await.unwrap();
    // The second pass follows an idle period, when no timer is running.
    for round in ["1", "2"] {
        let begun = Instant::now();
        let (one, other) = tokio::join!(
            leader.propose_deferred(&token, one_put("one", round), || false),
            leader.propose_deferred(&token, one_put("other", round), || false),
        );
        assert_eq!(one.unwrap(), other.unwrap(), "one entry");
        assert!(begun.elapsed() >= LIMIT);
    }
}

#[tokio::test(start_paused = true)]
async fn a_deferred_write_is_flushed_on_demand() {
    let cluster = Cluster::start_tuned(|options| options.lazy_write = NEVER).await;
    cluster.put(RANGE, "first", "1").await;
    let leader = cluster.leader(RANGE).await;
    let token = leader.token().await.unwrap();
    let mut lazy = pin!(leader.propose_deferred(&token, one_put("a", "1"), || false));
    assert!(futures::poll!(lazy.as_mut()).is_pending());
    leader.flush_proposals();
    lazy.await.unwrap();
    leader.propose_deferred(&token, one_put("b", "1"), || true).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn followers_defer_applying_until_flushed() {
    let cluster = Cluster::start_tuned(|options| {
        options.lazy_apply = NEVER;
        options.lazy_append = Duration::from_millis(1);
    })
    .await;
    let leader = cluster.leader(RANGE).await;
    let replicas = stores().map(|store| cluster.replica(store, RANGE).unwrap());
    let followers = replicas.iter().filter(|it| it.replica_id() != leader.replica_id());
    let applied = || followers.clone().map(|it| it.applied_index()).collect::<Vec<_>>();
    let (begun, mut before) = (Instant::now(), applied());
    // A new stream announces the commit index, and so does a new leader.
    loop {
        for _ in 0..100 {
            put(&leader, "k", "old").await.unwrap();
        }
        let now = applied();
        if now == before {
            break;
        }
        assert!(begun.elapsed() < Duration::from_secs(10), "they go on applying: {now:?}");
        before = now;
    }
    leader.flush_followers();
    put(&leader, "k", "new").await.unwrap();
    cluster.settle(RANGE).await;
}

/// One follower gets entries at once, and the other at the next flush. If either stops responding, the next commit
/// waits for at most one flush, and later ones do not wait.
#[tokio::test(start_paused = true)]
async fn a_silent_follower_delays_one_commit_and_no_more() {
    const BEAT: Duration = Duration::from_millis(500);
    const WRITES: u32 = 20;
    for silent in [0, 1] {
        let cluster = Cluster::start_tuned(|options| {
            options.lazy_append = BEAT;
            // No store is considered dead, so the leader must notice from the acknowledgements.
            options.liveness_timeout = NEVER;
        })
        .await;
        let leader = cluster.leader(RANGE).await;
        let home = leader.leader().leader.unwrap().store;
        let followers = stores().into_iter().filter(|store| *store != home).collect::<Vec<_>>();
        wait_until("liveness", || {
            followers.iter().all(|store| cluster.nodes[&home].multi.store_is_live(*store))
        })
        .await;
        for _ in 0..10 {
            put(&leader, "k", "before").await.unwrap();
        }
        cluster.wire.isolate(followers[silent]);
        let begun = Instant::now();
        for _ in 0..WRITES {
            put(&leader, "k", "behind").await.unwrap();
        }
        assert!(begun.elapsed() < BEAT * WRITES / 2, "{:?}", begun.elapsed());
    }
}
