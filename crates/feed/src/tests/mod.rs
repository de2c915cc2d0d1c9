//! How far a feed may advance, on stores in memory and a paused clock.

pub(crate) mod harness;

use cribwork_proto::cribwork::feed::cursors_server::Cursors;
use cribwork_proto::cribwork::feed::{CheckRequest, RecordRestoreRequest};
use cribwork_rpc::ServerError;
use cribwork_testkit::wait_for;
use cribwork_types::feed::{DESTROYED_CODE, Position, TOO_OLD_CODE};
use cribwork_types::{Cf, KeyRange, SpanSet, Timestamp, WriteBatch, key};
use tokio::sync::mpsc;
use tonic::Request;

use self::harness::Cluster;
use crate::aggregator::follow::Follower;
use crate::aggregator::round::Rounds;
use crate::aggregator::stores::Stores;

fn fails_with<T>(result: Result<T, ServerError>, wanted: &str) -> bool {
    matches!(result, Err(ServerError::Remote { code, .. }) if code == wanted)
}

#[tokio::test(start_paused = true)]
async fn a_one_phase_commit_lands_above_the_resolved_timestamp() {
    let cluster = Cluster::start().await;
    // A leader's first such commit raises `max_ts` by itself.
    cluster.prewrite("a", cluster.now().await, true).await;
    let start = cluster.now().await;
    let resolved = cluster.resolve(start).await.unwrap().resolved;
    let commit_ts = cluster.prewrite("b", start, true).await;
    assert!(commit_ts > resolved, "a transaction committed at a resolved timestamp");
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_resolves_nothing() {
    let cluster = Cluster::start().await;
    let from = cluster.now().await;
    assert_eq!(cluster.resolve(from).await.unwrap().covered.len(), 1);
    cluster.fail_over().await;
    let covered = cluster.resolve(from).await.unwrap().covered;
    assert!(covered.is_empty(), "a deposed leader resolved its range");
}

#[tokio::test(start_paused = true)]
async fn a_feed_ends_without_a_checkpoint_if_a_range_does_not_respond() {
    let cluster = Cluster::start().await;
    cluster.raise_feature_level().await;
    cluster.fail_over().await;
    let rounds =
        Rounds::new(Stores(cluster.source.clone()), &SpanSet::from_iter([KeyRange::all()]));
    let (sender, mut responses) = mpsc::channel(1);
    let feed = Follower::new(rounds, false, sender).run(None);
    cluster.source.parts.runtime.spawn(Box::pin(async { drop(feed.await) }));
    let first = wait_for("the end of the feed", async || Some(responses.recv().await)).await;
    assert!(first.is_none(), "a checkpoint covered keys without a response: {first:?}");
}

#[tokio::test(start_paused = true)]
async fn changes_below_the_safe_point_are_refused() {
    let cluster = Cluster::start().await;
    let (leader, before, safe_point) =
        (&cluster.replicas[0], cluster.now().await, cluster.now().await);
    leader.raise_safe_point(&leader.token().await.unwrap(), safe_point).await.unwrap();
    let read = cluster.resolve(before).await;
    assert!(fails_with(read, TOO_OLD_CODE), "a feed read below the GC safe point");
    cluster.resolve(safe_point).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn destroyed_changes_are_refused() {
    let cluster = Cluster::start().await;
    let (leader, before) = (&cluster.replicas[0], cluster.now().await);
    cluster.prewrite("a", before, true).await;
    let (mut batch, destroyed_at) = (WriteBatch::new(), cluster.now().await);
    batch.delete_range(Cf::Write, KeyRange::new(key::encode(b"a"), key::encode(b"b")));
    leader.propose_destroy(&leader.token().await.unwrap(), batch, destroyed_at).await.unwrap();
    let read = cluster.resolve(before).await;
    assert!(fails_with(read, DESTROYED_CODE), "a feed passed over destroyed history");
    cluster.resolve(destroyed_at).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_open_feed_ends_before_it_passes_a_restore() {
    let cluster = Cluster::start().await;
    cluster.raise_feature_level().await;
    let (parts, start) = (&cluster.source.parts, Position::at(cluster.now().await));
    let check = CheckRequest { after: Some(start.clone().into()), ..Default::default() };
    let rounds =
        Rounds::new(Stores(cluster.source.clone()), &SpanSet::from_iter([KeyRange::all()]));
    let (sender, mut responses) = mpsc::channel(1);
    let feed = Follower::new(rounds, false, sender).checking(check.clone()).run(Some(start));
    parts.runtime.spawn(Box::pin(async { drop(feed.await) }));
    let mut next = async || wait_for("a response", async || Some(responses.recv().await)).await;
    next().await.expect("a checkpoint").unwrap();

    parts.cursors.record_restore(Request::new(RecordRestoreRequest::default())).await.unwrap();
    while let Some(response) = next().await {
        let ts = response.unwrap().checkpoint;
        let after = Some(Position::at(Timestamp(ts)).into());
        let resumed = parts.cursors.check(Request::new(CheckRequest { after, ..check.clone() }));
        assert!(resumed.await.is_err(), "an open feed passed a restore");
    }
}
