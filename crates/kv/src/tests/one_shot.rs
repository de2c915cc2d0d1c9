//! One-shot transactions.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cribwork_proto::cribwork::steps::failure::Reason;
use cribwork_proto::cribwork::steps::{Change, Condition, Part, Step, change, condition};
use cribwork_proto::kvrpcpb::*;
use cribwork_proto::one_shot::{is_unknown_to_node, prewrite};
use cribwork_testkit::wait_for;
use cribwork_types::limits::{
    ONE_SHOT_BYTES_MAX, ONE_SHOT_KEYS_MAX, ONE_SHOT_OPERATIONS_MAX, RECORD_GONE, REFUSED,
};
use cribwork_types::{Cf, Timestamp, key};
use futures::future::{join, join_all};

use crate::commands::one_shot::AHEAD_MAX;
use crate::concurrency::latches::slot;
use crate::request::failure::Failure;
use crate::request::one_shot::OneShotRequest;
use crate::request::origin::Origin;
use crate::testing::{HIGH, LOW, Network, Node};

/// The test oracle's timestamps are far behind the clock, so a lock needs this TTL to be alive.
const ALIVE_MS: u64 = u64::MAX / 2;

pub(super) fn add(key: &'static str, delta: i64) -> Step {
    let changes = vec![Change { kind: Some(change::Kind::Add(delta)) }];
    Step { key: key.into(), changes, returns: true, ..Default::default() }
}

/// Subtracts `amount` if the key has that much.
fn take(key: &'static str, amount: i64) -> Step {
    let conditions = vec![Condition { kind: Some(condition::Kind::AtLeast(amount)) }];
    Step { conditions, ..add(key, -amount) }
}

async fn now(node: &Node) -> u64 {
    node.service.scheduler.ranges.tso(1).await.unwrap().get()
}

pub(super) fn one_phase(node: &Node, start_version: u64, steps: Vec<Step>) -> PrewriteRequest {
    let context = node.context(if steps.iter().all(|it| it.key < "m") { LOW } else { HIGH });
    let part = Part { steps, wait_ms: 1000, ..Default::default() };
    PrewriteRequest { context, start_version, try_one_pc: true, ..prewrite(part) }
}

/// A part of an async commit of the keys `a` and `z`.
fn part(node: &Node, start: u64, step: Step, in_key_order: bool) -> PrewriteRequest {
    PrewriteRequest {
        try_one_pc: false,
        use_async_commit: true,
        primary_lock: "a".into(),
        secondaries: vec!["z".into()],
        lock_ttl: ALIVE_MS,
        one_shot: Some(Part {
            steps: vec![step.clone()],
            wait_ms: 1000,
            in_key_order,
            ..Default::default()
        }),
        ..one_phase(node, start, vec![step])
    }
}

async fn send(node: &Node, request: PrewriteRequest) -> PrewriteResponse {
    node.call(OneShotRequest(request)).await
}

async fn apply(node: &Node, steps: Vec<Step>) -> PrewriteResponse {
    send(node, one_phase(node, now(node).await, steps)).await
}

/// The first value that a response returns.
fn integer(response: &PrewriteResponse) -> i64 {
    let state = response.one_shot.as_ref().and_then(|outcome| outcome.states.first());
    let value = state.unwrap_or_else(|| panic!("{response:?}")).value.as_ref().unwrap();
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

fn failure(response: &PrewriteResponse) -> Option<Reason> {
    Some(response.one_shot.as_ref()?.failure.as_ref()?.reason())
}

async fn get(node: &Node, key: &'static str, version: u64) -> GetResponse {
    let context = node.context(if key < "m" { LOW } else { HIGH });
    node.call(GetRequest { context, key: key.into(), version, ..Default::default() }).await
}

async fn commit(node: &Node, key: &'static str, start_version: u64, commit_version: u64) {
    let (context, keys) = (node.context(if key < "m" { LOW } else { HIGH }), vec![key.into()]);
    let request = CommitRequest { context, start_version, commit_version, keys };
    assert_eq!(node.call(request).await.error, None);
}

/// Three stores whose first has served a one-shot transaction.
async fn three(fate_timeout: Duration) -> (Vec<Node>, Arc<Network>) {
    let (nodes, network) = Node::three(fate_timeout).await;
    let is_served = async || apply(&nodes[0], vec![add("l", 0)]).await.one_shot;
    wait_for("a first write", is_served).await;
    (nodes, network)
}

/// Sends `count` requests at once. A read between their starts and their evaluation leaves no timestamp free.
async fn burst(node: &Node, count: usize, step: Step) -> Vec<PrewriteResponse> {
    let mut requests = Vec::new();
    for _ in 0..count {
        requests.push(one_phase(node, now(node).await, vec![step.clone()]));
    }
    get(node, "b", now(node).await).await;
    join_all(requests.into_iter().map(|request| send(node, request))).await
}

#[tokio::test(start_paused = true)]
async fn updates_of_a_hot_key_share_a_command_and_the_next_reader_sees_them() {
    let (nodes, _network) = three(Duration::from_secs(3)).await;
    let (node, proposals) = (&nodes[0], &nodes[0].service.scheduler.metrics.proposals);
    let before = proposals.get();
    let responses = burst(node, 64, add("a", 1)).await;
    let commands = proposals.get() - before;
    assert!(commands <= 4, "{commands} commands");
    assert_eq!(get(node, "a", now(node).await).await.value, "64", "a reader missed a commit");
    for response in responses {
        let stored = get(node, "a", response.one_pc_commit_ts).await.value;
        assert_eq!(stored, integer(&response).to_string());
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_never_overdraws_and_needs_no_timestamps_without_readers() {
    let node = Node::single().await;
    apply(&node, vec![add("a", 10)]).await;
    let responses = join_all((0..16).map(|_| apply(&node, vec![take("a", 1)]))).await;
    let unmet = responses.iter().filter(|it| failure(it) == Some(Reason::Unmet)).count();
    assert_eq!((unmet, get(&node, "a", now(&node).await).await.value), (6, "0".into()));
    let metrics = &node.service.scheduler.metrics;
    let counts = [&metrics.commits, &metrics.one_shot_failures, &metrics.one_shot_allocations];
    assert_eq!(counts.map(|it| it.get()), [11, 6, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_failure_is_a_read_at_its_start() {
    let node = Node::single().await;
    apply(&node, vec![add("l", 0)]).await;
    let (older, _) = (now(&node).await, now(&node).await);
    let start = now(&node).await;
    let failed = send(&node, one_phase(&node, start, vec![take("a", 1)])).await;
    assert_eq!(failure(&failed), Some(Reason::Unmet));
    let later = send(&node, one_phase(&node, older, vec![add("a", 1)])).await;
    assert!(later.one_pc_commit_ts > start, "a commit fell below a failed condition");
    assert_eq!(get(&node, "a", now(&node).await).await.value, "1");
}

#[tokio::test(start_paused = true)]
async fn no_answer_rests_on_a_write_that_may_be_lost() {
    let (nodes, network) = three(Duration::from_millis(250)).await;
    let (node, scheduler) = (&nodes[0], &nodes[0].service.scheduler);
    let deposit = one_phase(node, now(node).await, vec![add("a", 1)]);
    send(node, deposit.clone()).await;
    // A repeat writes nothing. The two withdrawals follow it as one group, in which the second finds nothing left.
    let mut requests = vec![deposit];
    for _ in 0..2 {
        requests.push(one_phase(node, now(node).await, vec![take("a", 1)]));
    }
    let held = scheduler.latches.acquire(vec![slot(Cf::Lock, b"a")], || ()).await.unwrap();
    let serve = |request| scheduler.serve(OneShotRequest(request), Origin::local());
    let mut all = pin!(join_all(requests.into_iter().map(serve)));
    assert!(futures::poll!(all.as_mut()).is_pending());
    network.cut(true);
    drop(held);
    for outcome in &all.await[1..] {
        assert!(matches!(outcome, Err(Failure::Undetermined(_))), "{outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeat_is_recognised_by_a_new_leader_and_after_a_split() {
    let (nodes, _network) = three(Duration::from_secs(3)).await;
    let (start, steps) = (now(&nodes[0]).await, vec![add("a", 1), add("k", 2)]);
    let first = send(&nodes[0], one_phase(&nodes[0], start, steps.clone())).await;
    nodes[0].transfer_leader(LOW, 2).await;
    let (node, is_served) = (&nodes[1], |it: &PrewriteResponse| it.region_error.is_none());
    let repeat = async || Some(send(node, one_phase(node, start, steps.clone())).await);
    assert_eq!(wait_for("the new leader", async || repeat().await.filter(is_served)).await, first);
    let (context, split_keys) = (node.context(LOW), vec!["c".into()]);
    let stale = one_phase(node, start, steps.clone());
    node.call(SplitRegionRequest { context, split_keys, ..Default::default() }).await;
    assert!(send(node, stale).await.region_error.is_some());
    let right = node.multi.replica_for_key(&key::encode(b"k")).unwrap().range_id();
    let request =
        PrewriteRequest { context: node.context(right), ..part(node, start, add("k", 2), false) };
    let repeat = async || Some(send(node, request.clone()).await).filter(is_served);
    let response = wait_for("the new range", repeat).await;
    assert_eq!((response.one_pc_commit_ts, integer(&response)), (first.one_pc_commit_ts, 2));
}

#[tokio::test(start_paused = true)]
async fn a_repeat_below_the_gc_safe_point_is_undetermined() {
    let node = Node::single().await;
    let start = now(&node).await;
    let replica = node.multi.replica(LOW).unwrap();
    let (token, safe_point) = (replica.token().await.unwrap(), Timestamp(now(&node).await));
    replica.raise_safe_point(&token, safe_point).await.unwrap();
    let response = send(&node, one_phase(&node, start, vec![add("a", 1)])).await;
    let is_unknown = response.errors.first().is_some_and(|it| it.abort.contains(RECORD_GONE));
    assert!(is_unknown, "it ran although its record may be gone: {response:?}");
}

#[tokio::test(start_paused = true)]
async fn it_waits_for_a_lock_and_then_sees_its_commit() {
    let node = Node::single().await;
    let holder = now(&node).await;
    let locked = send(&node, part(&node, holder, add("a", 10), false)).await;
    assert!(get(&node, "a", now(&node).await).await.error.unwrap().locked.is_some());
    let timed_out = apply(&node, vec![add("a", 1)]).await;
    assert_eq!(timed_out.errors[0].locked.as_ref().unwrap().lock_version, holder);
    let scheduler = &node.service.scheduler;
    let release = async {
        let all_wait = async || (scheduler.lock_waits.blocked().len() == 10).then_some(());
        wait_for("the waiters", all_wait).await;
        commit(&node, "a", holder, locked.min_commit_ts).await;
    };
    let waiters = join_all((0..10).map(|_| apply(&node, vec![take("a", 1)])));
    let mut left: Vec<i64> = join(waiters, release).await.0.iter().map(integer).collect();
    left.sort_unstable();
    assert_eq!(left, (0..10).collect::<Vec<_>>());
}

fn is_busy(response: &PrewriteResponse) -> bool {
    response.region_error.as_ref().is_some_and(|error| error.server_is_busy.is_some())
}

#[tokio::test(start_paused = true)]
async fn a_part_stays_in_a_queue_that_moves_and_returns_to_its_place() {
    let node = Node::single().await;
    let (mut starts, waits) = ([0; 5], &node.service.scheduler.metrics.lock_waits);
    for start in &mut starts {
        *start = now(&node).await;
    }
    let request = |at: usize, wait_ms| {
        let mut request = part(&node, starts[at], add("a", 1), true);
        request.one_shot.as_mut().unwrap().wait_ms = wait_ms;
        send(&node, request)
    };
    let release = async |at: usize, held: &PrewriteResponse, count: u64| {
        wait_for("the waiters", async || (waits.get() >= count).then_some(())).await;
        commit(&node, "a", starts[at], held.min_commit_ts).await;
    };
    let held = request(0, 0).await;
    let begun = node.service.scheduler.runtime.now();
    let waiters = join_all([1, 2, 3].map(|at| request(at, 500)));
    let (responses, ()) = join(waiters, release(0, &held, 3)).await;
    assert_eq!(integer(&responses[0]), 2);
    assert!(responses[1..].iter().all(is_busy), "{responses:?}");
    assert!(node.service.scheduler.runtime.now() >= begun + Duration::from_secs(1));
    let waiters = join(request(4, 500), request(2, 500));
    let ((younger, repeat), ()) = join(waiters, release(1, &responses[0], waits.get() + 2)).await;
    assert!(is_busy(&younger) && integer(&repeat) == 3);
}

#[tokio::test(start_paused = true)]
async fn a_part_behind_too_many_others_is_refused() {
    let node = Node::single().await;
    let mut requests = Vec::new();
    for _ in 0..AHEAD_MAX + 2 {
        requests.push(part(&node, now(&node).await, add("a", 1), true));
    }
    let last = requests.pop().unwrap();
    send(&node, requests.remove(0)).await;
    let refused = async {
        let blocked = || node.service.scheduler.lock_waits.blocked().len();
        wait_for("the waiters", async || (blocked() == AHEAD_MAX).then_some(())).await;
        send(&node, last).await
    };
    let (waited, refused) =
        join(join_all(requests.into_iter().map(|it| send(&node, it))), refused).await;
    assert!(is_busy(&refused) && !waited.iter().any(is_busy));
}

#[tokio::test(start_paused = true)]
async fn a_request_is_not_evaluated_after_its_deadline() {
    let node = Node::single().await;
    apply(&node, vec![add("a", 1)]).await;
    let scheduler = &node.service.scheduler;
    let mut request = one_phase(&node, now(&node).await, vec![add("a", 1)]);
    request.context.as_mut().unwrap().max_execution_duration_ms = 50;
    let held = scheduler.latches.acquire(vec![slot(Cf::Lock, b"a")], || ()).await.unwrap();
    let release = async {
        scheduler.runtime.sleep(Duration::from_millis(60)).await;
        drop(held);
    };
    assert!(is_busy(&join(send(&node, request), release).await.0));
    assert_eq!(get(&node, "a", now(&node).await).await.value, "1");
}

#[tokio::test(start_paused = true)]
async fn a_lock_wait_takes_only_the_time_that_admission_has_left() {
    let node = Node::single().await;
    send(&node, part(&node, now(&node).await, add("a", 1), true)).await;
    let mut request = one_phase(&node, now(&node).await, vec![add("a", 1)]);
    request.context.as_mut().unwrap().max_execution_duration_ms = 1500;
    let (scheduler, mut origin) = (&node.service.scheduler, Origin::local());
    let deadline = scheduler.runtime.now() + Duration::from_millis(200);
    origin.requester.give_up_at(deadline);
    let outcome = scheduler.serve(OneShotRequest(request), origin).await;
    assert!(outcome.is_ok_and(|response| response.errors[0].locked.is_some()));
    assert!(scheduler.runtime.now() < deadline, "it responded after its caller had left");
}

#[tokio::test(start_paused = true)]
async fn of_two_parts_that_block_each_other_only_the_younger_waits() {
    let node = Node::single().await;
    let (older, younger) = (now(&node).await, now(&node).await);
    send(&node, part(&node, older, add("a", 1), false)).await;
    let held = send(&node, part(&node, younger, add("z", 1), false)).await;
    let waits = &node.service.scheduler.metrics.lock_waits;
    let blocked = send(&node, part(&node, older, add("z", 1), false)).await;
    assert!(blocked.errors[0].locked.is_some());
    assert_eq!(waits.get(), 0, "a part waited for a younger transaction out of key order");
    let blocked = send(&node, part(&node, younger, add("a", 1), false)).await;
    assert!(blocked.errors[0].locked.is_some() && waits.get() == 1);
    let release = async {
        wait_for("the wait", async || (waits.get() == 2).then_some(())).await;
        commit(&node, "z", younger, held.min_commit_ts).await;
    };
    let (ordered, ()) = join(send(&node, part(&node, older, add("z", 1), true)), release).await;
    assert!(integer(&ordered) == 2 && ordered.min_commit_ts > held.min_commit_ts);
}

#[tokio::test(start_paused = true)]
async fn a_bad_request_is_refused_and_writes_nothing() {
    let node = Node::single().await;
    let start = now(&node).await;
    let with = |steps| one_phase(&node, start, steps);
    let changed = |changes| with(vec![Step { changes, ..add("a", 1) }]);
    let large = Change { kind: Some(change::Kind::Put(vec![0; ONE_SHOT_BYTES_MAX].into())) };
    let numbered = |it: usize| Step { key: it.to_string().into(), ..add("", 1) };
    let good = with(vec![add("a", 1)]);
    for (request, why) in [
        (with(Vec::new()), "without keys"),
        (with(vec![add("a", 1), add("a", 1)]), "two steps"),
        (with((0..=ONE_SHOT_KEYS_MAX).map(numbered).collect()), "257 keys"),
        (changed(vec![add("a", 1).changes.remove(0); ONE_SHOT_OPERATIONS_MAX + 1]), "and changes"),
        (changed(vec![large.clone(); 7]), "7340033 bytes"),
        (with(vec![Step { changes: vec![large], ..add("a", 1) }, add("b", 1)]), "1048578 bytes"),
        (changed(vec![Change::default()]), "kind of change"),
        (PrewriteRequest { mutations: vec![Mutation::default()], ..good.clone() }, "mutations"),
        (PrewriteRequest { start_version: u64::MAX - 1, ..good.clone() }, "ahead"),
    ] {
        let abort = send(&node, request).await.errors.remove(0).abort;
        assert!(abort.starts_with(REFUSED) && abort.contains(why), "{why}: {abort}");
    }
    let outside = PrewriteRequest { context: node.context(HIGH), ..good.clone() };
    assert!(send(&node, outside).await.region_error.unwrap().key_not_in_region.is_some());
    // An older node treats it as an ordinary prewrite.
    assert!(is_unknown_to_node(&node.call(good.clone()).await.errors[0].abort));
    assert_eq!(node.service.scheduler.metrics.proposals.get(), 0);
}
