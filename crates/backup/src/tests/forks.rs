//! Clusters that run on copies of one disk.

use cribwork_client::feed::{FeedError, FeedOptions, Position};
use cribwork_client::{Client, ClientError};
use cribwork_engine::MemoryEngine;
use cribwork_testkit::{TestRuntime, TestRuntimeOptions, wait_for};
use cribwork_types::Runtime;

use super::interruptions::{create, write};
use super::*;

/// Extends the chain, whose newest backup must then equal the cluster. Returns true for an increment.
async fn extends(repository: &Repository, client: &Client) -> bool {
    // The oracle of a node that has just restarted is a few seconds ahead of the other's.
    repository.runtime.sleep(Duration::from_secs(10)).await;
    let manifest = create(repository, client).await.unwrap();
    let selection = repository.select(RestorePoint::Latest).await.unwrap();
    let compared = repository.verify_against(&selection, client).await;
    assert_eq!(compared, Ok(()), "a backup has a state that no cluster had");
    manifest.increment.is_some()
}

#[tokio::test(start_paused = true)]
async fn a_clone_does_not_continue_the_chain_of_its_original() {
    let runtime = node::runtime();
    let storage = Arc::new(MemoryStorage::new(runtime.clone()));
    let repository = Repository::new(storage, runtime.clone());
    let disk = MemoryEngine::new();
    let (_original, original) = node::start_on(disk.clone(), runtime.clone(), None).await;
    write(&original, &["a"], Some("of both")).await;
    assert!(!extends(&repository, &original).await);
    let (_clone, clone) = node::start_on(disk.crash(), runtime, None).await;
    write(&original, &["b"], Some("of the original")).await;
    write(&clone, &["c"], Some("of the clone")).await;
    assert!(extends(&repository, &original).await);
    assert!(!extends(&repository, &clone).await);
    assert!(extends(&repository, &clone).await);
    assert!(!extends(&repository, &original).await);
}

#[tokio::test(start_paused = true)]
async fn a_position_of_a_lost_history_is_refused_however_quick_the_rollback_was() {
    let (runtime, disk) = (node::runtime(), MemoryEngine::new());
    // The oracle stays ahead of the clock for longer than a restart takes, as after several failovers.
    let wall_ms = runtime.wall_ms() + 20_000;
    let ahead = TestRuntime::with_options(TestRuntimeOptions { wall_ms, ..Default::default() });
    let (_original, original) = node::start_on(disk.clone(), ahead, None).await;
    let kept = original.timestamp().await.unwrap();
    let disk = disk.crash();
    let _restarted = node::start_on(disk.clone(), runtime.clone(), None).await;
    let copy = disk.crash();
    let (_lost, lost) = node::start_on(copy.crash(), runtime.clone(), None).await;
    let undone = lost.timestamp().await.unwrap();

    let (_node, client) = node::start_on(copy, runtime, None).await;
    let has_passed = async || (client.timestamp().await.unwrap() > undone).then_some(());
    wait_for("the position to be in the past", has_passed).await;
    let cluster = client.cluster_id().await.unwrap();
    let after = |ts| FeedOptions { after: Some(Position::at(ts)), ..Default::default() };
    client.resume_feed(cluster, after(kept)).await.unwrap();
    let refusal = client.resume_feed(cluster, after(undone)).await.err();
    let refusal = refusal.expect("a consumer went on with changes that were undone");
    assert_eq!(FeedError::of(&refusal), Some(FeedError::HistoryDestroyed));
}

#[tokio::test(start_paused = true)]
async fn a_transaction_does_not_commit_on_an_undone_write() {
    let runtime = node::runtime();
    let pipes = Arc::<node::Pipes>::default();
    let disk = MemoryEngine::new();
    let (lost, client) = node::start_in(pipes.clone(), disk.clone(), runtime.clone(), None).await;
    let earlier = client.begin().await.unwrap();
    let copy = disk.crash();
    // The copy counts the timestamps that the oracle has reserved as its own.
    runtime.sleep(Duration::from_secs(10)).await;
    write(&client, &["paid"], Some("yes")).await;
    let later = client.begin().await.unwrap();
    assert!(later.get("paid").await.unwrap().is_some());
    lost.shutdown().await.unwrap();
    runtime.sleep(Duration::from_secs(10)).await;

    let _restarted = node::start_in(pipes, copy, runtime, None).await;
    later.put("shipped", "yes").unwrap();
    let outcome = later.commit().await;
    assert!(
        matches!(&outcome, Err(ClientError::Aborted { why }) if why.contains("rolled back")),
        "it committed on an undone write: {outcome:?}"
    );
    earlier.put("ordered", "yes").unwrap();
    earlier.commit().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_times_of_a_chain_do_not_go_back() {
    let (runtime, disk) = (node::runtime(), MemoryEngine::new());
    let storage = Arc::new(MemoryStorage::new(runtime.clone()));
    let repository = Repository::new(storage, runtime.clone());
    let (_original, original) = node::start_on(disk.clone(), runtime.clone(), None).await;
    let wall_ms = runtime.wall_ms() + HOUR_MS;
    let ahead = TestRuntime::with_options(TestRuntimeOptions { wall_ms, ..Default::default() });
    let (_clone, clone) = node::start_on(disk.crash(), ahead, None).await;
    create(&repository, &clone).await.unwrap();
    let refused = create(&repository, &original).await;
    assert!(matches!(refused, Err(BackupError::OtherSource(_))), "{refused:?}");
}
