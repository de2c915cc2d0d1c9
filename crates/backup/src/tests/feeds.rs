//! Backups beside the feeds of applications.

use cribwork_client::Client;
use cribwork_client::feed::{Feed, FeedOptions};
use cribwork_engine::MemoryEngine;
use tokio::sync::Notify;

use super::interruptions::write;
use super::*;

/// Opens feeds until the node refuses one.
async fn fill_with_feeds(client: &Client) -> Vec<Feed> {
    let mut feeds = Vec::new();
    while let Ok(feed) = client.feed(FeedOptions::default()).await {
        feeds.push(feed);
    }
    feeds
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_full_of_feeds_serves_every_kind_of_backup() {
    let runtime = node::runtime();
    let (_node, client) = node::start_on(MemoryEngine::new(), runtime.clone(), None).await;
    let feeds = fill_with_feeds(&client).await;
    assert_eq!(feeds.len(), 64);
    // A node recognises a backup of all keys by its scope, and any other only by the field in its requests.
    for span in [KeyRange::all(), KeyRange::prefix("a")] {
        let storage = Arc::new(MemoryStorage::new(runtime.clone()));
        let repository = Repository::new(storage, runtime.clone());
        let create = CreateOptions { spans: vec![span], ..CreateOptions::default() };
        for is_increment in [false, true] {
            write(&client, &["a"], Some("created")).await;
            let (_, backup) = Box::pin(repository.append(&client, &create)).await.unwrap();
            assert_eq!(backup.created.manifest.increment.is_some(), is_increment);
        }

        write(&client, &["a"], Some("followed")).await;
        let options = FollowOptions { create, interval: Duration::from_secs(1), full_every: None };
        let has_created = Notify::new();
        let report = |backup: Result<&Backup, &BackupError>| {
            assert!(backup.unwrap().created.manifest.increment.is_some());
            has_created.notify_one();
        };
        Box::pin(repository.append_until(&client, &options, has_created.notified(), report))
            .await
            .unwrap();
    }
}
