//! What a watcher receives. A stream works only while it is polled, so a test decides how far it falls behind.

use std::time::Duration;

use cribwork_namespace::Request;
use cribwork_proto::cribwork::namespaces::import_request::Step;
use cribwork_proto::cribwork::namespaces::{Clear, ImportRequest};
use cribwork_proto::etcd::etcdserverpb::watch_request::RequestUnion;
use cribwork_proto::etcd::etcdserverpb::{
    DeleteRangeRequest, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    WatchResponse,
};
use cribwork_testkit::wait_for;
use cribwork_types::RuntimeExt;
use futures::{StreamExt, stream};

use super::harness::{Cluster, pairs, put, transfer_leadership};
use crate::client::Client;
use crate::watch::{COUNTED, Responses, open};

/// Watches all keys from now on. The stream handles the request `then` when it is next polled.
pub(super) async fn watch(client: &Client, then: Option<RequestUnion>) -> Responses {
    let all = WatchCreateRequest { range_end: "\0".into(), ..Default::default() };
    let requests = stream::iter([Some(RequestUnion::CreateRequest(all)), then]);
    let requests = requests.map(|request_union| WatchRequest { request_union }).map(Ok);
    let mut responses = open(client.clone(), requests.boxed());
    assert!(next(&mut responses).await.created);
    responses
}

pub(super) async fn next(responses: &mut Responses) -> WatchResponse {
    wait_for("a watch response", async || responses.next().await).await.unwrap()
}

fn revisions(response: &WatchResponse) -> Vec<i64> {
    response.events.iter().flat_map(|event| &event.kv).map(|pair| pair.mod_revision).collect()
}

#[tokio::test(start_paused = true)]
async fn a_revision_arrives_in_one_response() {
    let cluster = Cluster::start().await;
    let client = &cluster.clients[0];
    client.call(put("a")).await.unwrap();
    client.call(put("b")).await.unwrap();
    let mut responses = watch(client, None).await;
    let both = DeleteRangeRequest { key: "a".into(), range_end: "c".into(), prev_kv: false };
    client.call(Request::Delete(both)).await.unwrap();
    assert_eq!(
        revisions(&next(&mut responses).await),
        [4, 4],
        "a response ended within a revision"
    );
}

#[tokio::test(start_paused = true)]
async fn progress_follows_the_events_that_it_covers() {
    let cluster = Cluster::start().await;
    let client = &cluster.clients[0];
    let mut responses =
        watch(client, Some(RequestUnion::ProgressRequest(WatchProgressRequest {}))).await;
    client.call(put("a")).await.unwrap();
    assert_eq!(
        revisions(&next(&mut responses).await),
        [2],
        "progress was reported before its events"
    );
    let progress = next(&mut responses).await;
    assert_eq!((progress.events.len(), progress.header.unwrap().revision), (0, 2));
}

#[tokio::test(start_paused = true)]
async fn a_watcher_costs_the_same_however_many_others_its_stream_has() {
    const WATCHERS: i64 = 500;
    let cluster = Cluster::start().await;
    let client = &cluster.clients[0];
    // The first write starts the ring, which concerns every watcher.
    client.call(put("a")).await.unwrap();
    let (sender, requests) = futures::channel::mpsc::unbounded();
    let send = |it| sender.unbounded_send(Ok(WatchRequest { request_union: Some(it) })).unwrap();
    let mut responses = open(client.clone(), requests.boxed());
    for id in 0..WATCHERS {
        let (key, range_end) = (format!("{id}/").into(), format!("{id}0").into());
        let request = WatchCreateRequest { key, range_end, ..Default::default() };
        send(RequestUnion::CreateRequest(request));
        assert!(next(&mut responses).await.created);
    }
    let work = COUNTED.take();
    assert!(work <= 4 * WATCHERS as usize, "creating the watchers took {work} steps");

    for (revision, key, id) in [(3, "7/a", 7), (4, "499/a", 499), (5, "7/b", 7)] {
        client.call(put(key)).await.unwrap();
        let response = next(&mut responses).await;
        assert_eq!((response.watch_id, revisions(&response)), (id, vec![revision]));
    }
    let work = COUNTED.take();
    assert!((3..=15).contains(&work), "three events took {work} steps");

    send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    assert_eq!(next(&mut responses).await.header.unwrap().revision, 5, "idle watchers keep up");
    for watch_id in 0..WATCHERS {
        send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
        assert!(next(&mut responses).await.canceled);
    }
    let work = COUNTED.take();
    assert!(work <= 4 * WATCHERS as usize, "cancelling the watchers took {work} steps");
}

/// The next response to a watcher whose node has missed revisions 3 to 5, which another leader wrote.
async fn response_after_gap(is_purged: bool) -> WatchResponse {
    let cluster = Cluster::start().await;
    let (own, other) = (&cluster.clients[0], &cluster.clients[1]);
    own.call(put("a")).await.unwrap();
    let mut responses = watch(own, None).await;
    transfer_leadership(own, other).await;
    for _ in 3..=5 {
        other.call(put("a")).await.unwrap();
    }
    if is_purged {
        other.call(Request::Compact(5)).await.unwrap();
        wait_for("the purge", async || other.state().await.ok().filter(|it| it.purged == 5)).await;
    }
    transfer_leadership(other, own).await;
    own.call(put("a")).await.unwrap();
    next(&mut responses).await
}

#[tokio::test(start_paused = true)]
async fn revisions_that_the_node_missed_come_from_the_log() {
    let response = response_after_gap(false).await;
    assert_eq!(
        revisions(&response),
        [3, 4, 5],
        "the watcher skipped revisions that its node missed"
    );
}

#[tokio::test(start_paused = true)]
async fn a_watcher_that_needs_purged_revisions_is_cancelled() {
    let response = response_after_gap(true).await;
    assert!(response.canceled, "the watcher skipped purged revisions: {:?}", revisions(&response));
    assert_eq!(response.compact_revision, 5);
}

fn import(step: Step) -> Request {
    Request::Import(ImportRequest { id: "id".into(), step: Some(step), ..Default::default() })
}

#[tokio::test(start_paused = true)]
async fn a_deletion_cancels_watchers_at_once_and_continues_under_the_next_leader() {
    let cluster = Cluster::start().await;
    let old = &cluster.clients[0];
    old.call(put("a")).await.unwrap();
    let mut responses = watch(old, None).await;
    old.call(import(Step::Clear(Clear::default()))).await.unwrap();
    let told = old.parts().runtime.timeout(Duration::from_secs(5), responses.next()).await;
    let told = told.expect("a watcher did not learn that its keys are gone").unwrap().unwrap();
    assert!(told.canceled && told.compact_revision > 3, "{told:?}");

    let new = cluster.fail_over().await;
    wait_for("the purge", async || {
        new.call(import(Step::Begin(true))).await.ok()?;
        new.status().await.ok().filter(|(state, _)| state.clearing.is_none())
    })
    .await;
    let opened = new.call(import(Step::Finish(2))).await.unwrap().revision;
    assert!(opened >= told.compact_revision && pairs(new).await.is_empty());
    assert_eq!(new.state().await.unwrap().index_bytes, 0);
}

#[tokio::test(start_paused = true)]
async fn an_event_outlives_the_defragmentation_of_its_previous_value() {
    let cluster = Cluster::start().await;
    let (first, second) = (&cluster.clients[0], &cluster.clients[1]);
    first.call(put("a")).await.unwrap();
    // The next leader's ring lacks that value.
    transfer_leadership(first, second).await;
    let create = WatchCreateRequest { key: "a".into(), prev_kv: true, ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut responses = open(second.clone(), stream::iter([Ok(create)]).boxed());
    assert!(next(&mut responses).await.created);
    second.call(put("a")).await.unwrap();
    second.call(Request::Compact(3)).await.unwrap();
    second.defragment().await.unwrap();
    let response = next(&mut responses).await;
    assert_eq!((revisions(&response), &response.events[0].prev_kv), (vec![3], &None));
}
