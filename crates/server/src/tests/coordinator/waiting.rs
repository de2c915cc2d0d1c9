//! The races of waiters and deadlines, which need single requests.

use cribwork_client::{Command, CommandResponse};
use cribwork_proto::kvrpcpb::wake_up::Cause;
use cribwork_proto::kvrpcpb::{BatchGetRequest, BatchGetResponse, Poll, ReadCheck, Waiter};
use cribwork_proto::tikvpb::{BatchCommandsRequest, batch_commands_request};
use futures::{StreamExt, stream};

use super::*;

const SUBSCRIBER: u64 = 7;

/// Sends `request` on a stream, because only streams serve waiters.
fn batch_get(client: &mut Client<'_>, request: BatchGetRequest) -> BatchGetResponse {
    let requests = vec![batch_commands_request::Request { cmd: Some(Command::BatchGet(request)) }];
    let batch = BatchCommandsRequest { requests, request_ids: vec![1] };
    let sent = stream::iter([batch]).chain(stream::pending());
    let batch = client.node.wait(async {
        let mut responses = client.tikv.batch_commands(sent).await.unwrap().into_inner();
        responses.message().await.unwrap()
    });
    match batch.unwrap().responses.remove(0).cmd {
        Some(CommandResponse::BatchGet(response)) => response,
        other => panic!("{other:?}"),
    }
}

/// Registers a waiter that has read `a` at `read_ts`, and has taken the timestamp `now` since.
fn register(client: &mut Client<'_>, read_ts: u64, now: u64) -> BatchGetResponse {
    let waiter = Some(Waiter { subscriber: SUBSCRIBER, id: 1, futile_runs: 0 });
    let check = ReadCheck { read_ts, keys: vec!["a".into()], waiter, ..Default::default() };
    let request = BatchGetRequest {
        context: client.context("a"),
        check: Some(Box::new(check)),
        version: now,
        ..Default::default()
    };
    batch_get(client, request)
}

#[test]
fn a_registration_finds_a_commit_that_has_overtaken_it() {
    let f = Fixture::new(&[]);
    let client = &mut Client::of(&f.node);
    let read_ts = client.now();
    let now = client.now();
    client.put("a", "1");
    let conflict = register(client, read_ts, now).error.and_then(|error| error.conflict);
    assert!(conflict.is_some(), "a waiter sleeps although its key has changed");
}

#[test]
fn a_waiter_registers_again_once_its_range_has_changed() {
    let f = Fixture::new(&[]);
    let client = &mut Client::of(&f.node);
    let now = client.now();
    let token = register(client, now, now).subscription.unwrap().token;
    f.node.wait(f.sdk.split(["a"])).unwrap();
    let poll = Some(Box::new(Poll { subscriber: SUBSCRIBER, token, ended: Vec::new() }));
    let request = BatchGetRequest { context: client.context("a"), poll, ..Default::default() };
    let wake_ups = batch_get(client, request).subscription.unwrap().wake_ups;
    let causes: Vec<Cause> = wake_ups.iter().map(|it| it.cause()).collect();
    assert_eq!(causes, [Cause::Lost], "a waiter stayed at a store that may not lead its key");
}

#[test]
fn a_wait_vouches_for_no_timestamp_at_which_a_lock_may_still_commit() {
    let f = Fixture::new(&[]);
    let client = &mut Client::of(&f.node);
    let read_ts = client.now();
    let start_ts = client.now();
    client.prewrite(start_ts, "a", "1", "a");
    let commit_ts = client.now();
    let request =
        WaitRequest { read_ts, read_keys: vec!["a".into()], timeout_ms: 1, ..Default::default() };
    let response = f.node.wait(f.coordinator.clone().wait(request)).unwrap().into_inner();
    assert!(response.read_ts < commit_ts, "a wait passed a commit that was under way");
}

#[test]
fn a_value_that_expires_between_the_phases_of_an_addition_counts_as_absent() {
    let f = Fixture::new(&["m"]);
    let client = &mut Client::of(&f.node);
    // An attempt keeps its locks only during a short wait.
    for ttl_ms in [5, 10, 20, 30, 50, 70, 100, 150].repeat(3) {
        let expiring = OneShot::new().put("a", "10").expires_in(Duration::from_millis(ttl_ms));
        f.node.wait(f.sdk.apply(&expiring)).unwrap().unwrap();
        // The addition waits for this lock after it has seen `a`.
        let request = PrewriteRequest {
            context: client.context("x"),
            mutations: vec![Mutation { key: "x".into(), value: "1".into(), ..Default::default() }],
            primary_lock: "x".into(),
            start_version: client.now(),
            lock_ttl: ttl_ms,
            ..Default::default()
        };
        f.node.wait(client.tikv.kv_prewrite(request)).unwrap();
        // With a read in a span, its first attempt has two phases.
        f.commit_ts(&f.begin(vec![add("a"), add("x")], vec![span("y", "z")]));
        assert_eq!(f.get("a").value, Some("1".into()), "a transaction added to an expired value");
    }
}
