//! Prewrites that carry their reads. The test stands in for the other ranges.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cribwork_proto::cribwork::steps::{Part, Step};
use cribwork_proto::kvrpcpb::*;
use cribwork_proto::read_check::{Checked, RemoteCheck};
use cribwork_proto::tikvpb::batch_commands_request::request::Cmd;
use cribwork_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use cribwork_types::{FeatureLevel, Runtime, Timestamp};
use parking_lot::Mutex;

use crate::RemoteReads;
use crate::testing::{HIGH, LOW, Node, TIMESTAMPS};

const START: u64 = Timestamp::new(10, 0).get();

/// Answers each check after a delay.
struct Others {
    runtime: Arc<dyn Runtime>,
    answer: Mutex<(Duration, Checked)>,
    asked: Mutex<Vec<RemoteCheck>>,
}

#[async_trait]
impl RemoteReads for Others {
    async fn check(&self, check: RemoteCheck) -> Checked {
        self.asked.lock().push(check);
        let (delay, checked) = self.answer.lock().clone();
        self.runtime.sleep(delay).await;
        checked
    }
}

async fn start(delay: Duration, checked: Checked) -> (Node, Arc<Others>) {
    let node = Node::single().await;
    let others = Arc::new(Others {
        runtime: node.service.scheduler.runtime.clone(),
        answer: Mutex::new((delay, checked)),
        asked: Mutex::default(),
    });
    node.multi.set_features(FeatureLevel::OWN);
    node.service.set_remote_reads(others.clone());
    (node, others)
}

/// Writes `b`, and has read from there into the next range.
fn prewrite(node: &Node) -> PrewriteRequest {
    let spans = vec![KeyRange { start_key: "b".into(), end_key: "x".into() }];
    PrewriteRequest {
        context: node.context(LOW),
        mutations: vec![Mutation { key: "b".into(), ..Default::default() }],
        primary_lock: "b".into(),
        start_version: START,
        lock_ttl: 20_000,
        min_commit_ts: START + 1,
        reads: Some(Box::new(Reads { read_ts: START, spans })),
        ..Default::default()
    }
}

async fn is_locked(node: &Node) -> bool {
    let scan =
        ScanLockRequest { context: node.context(LOW), max_version: START, ..Default::default() };
    !node.call(scan).await.locks.is_empty()
}

#[tokio::test(start_paused = true)]
async fn the_other_ranges_check_at_the_commit_timestamp_and_a_repeat_asks_nobody() {
    let (node, others) = start(Duration::ZERO, Checked::Unchanged).await;
    let commit_ts = node.call(prewrite(&node)).await.one_pc_commit_ts;
    assert_eq!(node.call(prewrite(&node)).await.one_pc_commit_ts, commit_ts);
    assert!(!is_locked(&node).await);
    let asked: Vec<_> =
        others.asked.lock().iter().map(|it| (it.commit_ts.get(), it.spans.clone())).collect();
    assert_eq!(asked, [(commit_ts, vec![cribwork_types::KeyRange::new("m", "x")])]);
}

#[tokio::test(start_paused = true)]
async fn a_declined_or_late_check_leaves_locks_that_no_repeat_commits() {
    for (delay_ms, checked) in [(0, Checked::Declined), (60_000, Checked::Unchanged)] {
        let (node, others) = start(Duration::from_millis(delay_ms), checked).await;
        let response = node.call(prewrite(&node)).await;
        assert_eq!(response.one_pc_commit_ts, 0, "it committed without an answer");
        *others.answer.lock() = (Duration::ZERO, Checked::Unchanged);
        assert_eq!(node.call(prewrite(&node)).await.one_pc_commit_ts, 0);
        assert!(response.errors.is_empty() && is_locked(&node).await);
    }
}

#[tokio::test(start_paused = true)]
async fn no_call_commits_below_a_conflict_that_another_has_reported() {
    let (node, _) = start(Duration::ZERO, Checked::Unchanged).await;
    node.service.scheduler.sync_max_ts(node.context(LOW).as_ref()).await.unwrap();
    // Another store has committed the conflicting change, so this one does not know its timestamp.
    node.advance_oracle(TIMESTAMPS.get() + 1_000);
    let changed_at = node.service.scheduler.new_timestamp().await.unwrap();
    let mut search = cribwork_proto::one_shot::prewrite(Part {
        steps: vec![Step { key: "b".into(), ..Default::default() }],
        read_ts: START,
        receipt: vec![7; 16].into(),
        only_receipt: true,
        ..Default::default()
    });
    search.context = node.context(LOW);
    search.start_version = START + 1;
    search.try_one_pc = true;
    match node.service.execute(Cmd::Prewrite(search)).await {
        Reply::Prewrite(response) => assert_eq!(response.one_shot.unwrap().failure, None),
        other => panic!("{other:?}"),
    }
    let commit_ts = node.call(prewrite(&node)).await.one_pc_commit_ts;
    assert!(commit_ts > changed_at.get(), "it committed below the conflict");
}

#[tokio::test(start_paused = true)]
async fn a_check_does_not_pass_a_commit_in_flight() {
    let node = Node::single().await;
    let to = Timestamp::new(20, 0);
    let max_ts = &node.service.scheduler.max_ts;
    let lock = max_ts.lock_keys(HIGH, &["x".into()], to);
    lock.begin_check(Timestamp(START + 1), lock.commit_ts);
    let check = ReadCheck {
        start_ts: START,
        read_ts: START,
        keys: vec!["x".into()],
        at_once: true,
        ..Default::default()
    };
    let request = BatchGetRequest {
        context: node.context(HIGH),
        version: lock.commit_ts.get(),
        check: Some(Box::new(check)),
        ..Default::default()
    };
    let passes = async || match node.service.execute(Cmd::BatchGet(request.clone())).await {
        Reply::BatchGet(response) => response.is_checked && response.error.is_none(),
        other => panic!("{other:?}"),
    };
    let begun = tokio::time::Instant::now();
    assert!(!passes().await, "two transactions passed each other's writes");
    assert!(begun.elapsed() < Duration::from_millis(50), "two transactions waited for each other");
    drop(lock);
    assert!(passes().await);
}
