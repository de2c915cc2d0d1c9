//! How long a commit takes to reach a feed, on a paused clock.

use std::time::Duration;

use cribwork_client::Client;
use cribwork_client::feed::{Feed, FeedOptions};
use cribwork_proto::kvrpcpb::{Mutation, PrewriteRequest};
use tokio::time::Instant;

use super::client::Client as Wire;
use super::sdk::{next_key, start};

/// Commits a key, and returns how much later the feed delivers it.
async fn delay(client: &Client, feed: &mut Feed) -> Duration {
    let transaction = client.begin().await.unwrap();
    transaction.put("b", "v").unwrap();
    transaction.commit().await.unwrap();
    let committed = Instant::now();
    assert_eq!(next_key(feed).await.unwrap(), "b");
    committed.elapsed()
}

/// A feed that was not notified of commits would find them once a second.
#[test]
fn a_commit_reaches_a_feed_at_once() {
    let (_dir, node, client) = start();
    let mut feed = node.wait(client.feed(FeedOptions::default())).unwrap();
    for _ in 0..20 {
        let delay = node.wait(Box::pin(delay(&client, &mut feed)));
        assert!(delay < Duration::from_millis(100), "{delay:?}");
    }
}

#[test]
fn a_long_transaction_delays_a_feed_by_seconds() {
    let (_dir, node, client) = start();
    let mut feed = node.wait(client.feed(FeedOptions::default())).unwrap();
    let mut wire = Wire::of(&node);
    let start_version = wire.now();
    let request = PrewriteRequest {
        context: wire.context("a"),
        mutations: vec![Mutation { key: "a".into(), value: "slow".into(), ..Mutation::default() }],
        primary_lock: "a".into(),
        start_version,
        min_commit_ts: start_version + 1,
        lock_ttl: 3_600_000,
        ..PrewriteRequest::default()
    };
    let response = node.wait(wire.tikv.kv_prewrite(request)).unwrap().into_inner();
    assert!(response.errors.is_empty() && response.region_error.is_none(), "{response:?}");
    // The delay grows with the age of the lock, up to a limit.
    let delays = [(); 20].map(|()| node.wait(Box::pin(delay(&client, &mut feed))));
    let longest = delays.iter().max().unwrap();
    assert!((3..5).contains(&longest.as_secs()), "{delays:?}");
}
