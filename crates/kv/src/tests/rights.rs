//! Requests of a user who has rights on only some keys.

use std::sync::Arc;

use cribwork_auth::audit::{AuditFailed, Auditor, Event, Identity};
use cribwork_auth::{AuthMode, Authority, Right, Space, change};
use cribwork_proto::cribwork::security::change_request::Change;
use cribwork_proto::cribwork::security::{Grant, Policy, RoleGrant, UserRole};
use cribwork_proto::cribwork::steps::Step;
use cribwork_proto::kvrpcpb::*;
use cribwork_proto::tikvpb::batch_commands_request::request::Cmd;
use cribwork_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use cribwork_rpc::dialect::Dialect;
use cribwork_types::Timestamp;

use crate::api::batch::Dispatcher;
use crate::request::carried::{CheckRequest, ReserveRequest};
use crate::request::one_shot::OneShotRequest;
use crate::request::origin::Origin;
use crate::testing::{LOW, Node};
use crate::tests::one_shot::{add, one_phase};

struct NoAudit;

impl Auditor for NoAudit {
    fn record(&self, _: Event<'_>) -> Result<(), AuditFailed> {
        Ok(())
    }

    fn count_throttled(&self) {}
}

/// A user who may read and write the transactional keys that begin with "a".
fn alice() -> Origin {
    let (right, space) = (Right::Write.into(), Space::Txn.into());
    let grant = Some(Grant { right, space, start: "a".into(), end: "b".into() });
    let mut policy = Policy::default();
    for step in [
        Change::CreateUser("alice".into()),
        Change::CreateRole("app".into()),
        Change::GrantRight(RoleGrant { role: "app".into(), grant }),
        Change::GrantRole(UserRole { user: "alice".into(), role: "app".into() }),
        Change::Auth(AuthMode::On.into()),
    ] {
        change::apply(&mut policy, &step).unwrap();
    }
    let authority = Authority::new(Arc::new(NoAudit));
    authority.install(Arc::new(policy));
    let caller = authority.caller(Identity { user: "alice".into(), ..Identity::default() });
    Origin::new(Dialect::Cribwork, Some(&caller))
}

fn prewrite(node: &Node, key: &'static str, primary: &'static str) -> PrewriteRequest {
    let start_version = Timestamp::new(node.clock.now_ms(), 0).get();
    node.advance_oracle(start_version + 1);
    PrewriteRequest {
        context: node.context(LOW),
        mutations: vec![Mutation { key: key.into(), value: "v".into(), ..Default::default() }],
        primary_lock: primary.into(),
        start_version,
        lock_ttl: 3000,
        ..Default::default()
    }
}

fn get(node: &Node, key: &'static str) -> GetRequest {
    GetRequest {
        context: node.context(LOW),
        key: key.into(),
        version: u64::MAX,
        ..Default::default()
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_names_only_keys_that_its_user_may_write() {
    let node = Node::single().await;
    let (scheduler, own) = (&node.service.scheduler, prewrite(&node, "a", "a"));
    let with_secondary =
        PrewriteRequest { use_async_commit: true, secondaries: vec!["c".into()], ..own.clone() };
    for request in [with_secondary, prewrite(&node, "a", "c")] {
        let outcome = scheduler.serve(request, alice()).await;
        assert!(outcome.is_err(), "a lock names a key that its user may not write");
    }
    assert_eq!(scheduler.serve(own, alice()).await.unwrap(), PrewriteResponse::default());
}

#[tokio::test(start_paused = true)]
async fn a_checked_or_reserved_span_needs_the_right_to_read_it() {
    let node = Node::single().await;
    let scheduler = &node.service.scheduler;
    for (end_key, is_allowed) in [("d", false), ("b", true)] {
        let spans = vec![KeyRange { start_key: "a".into(), end_key: end_key.into() }];
        let own = prewrite(&node, "a", "a");
        let read_ts = own.start_version;
        let carrier =
            BatchGetRequest { context: node.context(LOW), version: read_ts, ..Default::default() };
        let check = ReadCheck { read_ts, spans: spans.clone(), ..Default::default() };
        let check = BatchGetRequest { check: Some(Box::new(check)), ..carrier.clone() };
        let reservation = Reservation { spans: spans.clone(), ..Default::default() };
        let reserve = BatchGetRequest { reservation: Some(Box::new(reservation)), ..carrier };
        let commit = PrewriteRequest { reads: Some(Box::new(Reads { read_ts, spans })), ..own };
        let served = [
            scheduler.serve(CheckRequest(check), alice()).await.is_ok(),
            scheduler.serve(ReserveRequest(reserve), alice()).await.is_ok(),
            scheduler.serve(commit, alice()).await.is_ok(),
        ];
        assert_eq!(served, [is_allowed; 3], "the right on a span was not checked");
    }
}

#[tokio::test(start_paused = true)]
async fn an_inline_read_needs_its_right() {
    let node = Node::single().await;
    let put = PrewriteRequest { try_one_pc: true, ..prewrite(&node, "c", "c") };
    assert!(node.call(put).await.one_pc_commit_ts > 0);
    let read_inline = |origin| {
        let (cmd, mut reply) = (Cmd::Get(get(&node, "c")), None);
        let mut dispatcher =
            Dispatcher::new(&node.service.scheduler, origin, 1, [&cmd].into_iter());
        assert!(dispatcher.start(cmd, |sized| reply = sized.reply).is_none());
        let Some(Reply::Get(response)) = reply else { panic!("{reply:?}") };
        response
    };
    assert_eq!(read_inline(Origin::local()).value, "v");
    let denied = read_inline(alice());
    assert!(denied.value.is_empty(), "a user read a key without the right to it");
    assert!(denied.error.unwrap().abort.contains("CW-AUTH-DENIED"));
}

#[tokio::test(start_paused = true)]
async fn a_user_cannot_decide_a_foreign_lock() {
    let node = Node::single().await;
    let foreign = prewrite(&node, "a", "c");
    let (context, start_version) = (node.context(LOW), foreign.start_version);
    assert_eq!(node.call(foreign).await, PrewriteResponse::default());
    let commit_version = start_version + 1;
    let resolve =
        ResolveLockRequest { context, start_version, commit_version, ..Default::default() };
    let outcome = node.service.scheduler.serve(resolve, alice()).await;
    let lock = node.call(get(&node, "a")).await.error.and_then(|error| error.locked);
    assert!(lock.is_some(), "a user committed a foreign lock without its primary: {outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn a_listed_lock_is_not_passed_without_its_primary() {
    let node = Node::single().await;
    let locking = prewrite(&node, "a", "c");
    let listed = vec![locking.start_version];
    assert_eq!(node.call(locking).await, PrewriteResponse::default());
    let context = node.context(LOW).unwrap();
    for context in [
        Context { resolved_locks: listed.clone(), ..context.clone() },
        Context { committed_locks: listed, ..context },
    ] {
        let read = GetRequest { context: Some(context), ..get(&node, "a") };
        let serve = |origin| node.service.scheduler.serve(read.clone(), origin);
        assert!(serve(Origin::local()).await.is_ok(), "without `auth`, the lists are believed");
        assert!(serve(alice()).await.is_err(), "a hint decided a read");
    }
}

#[tokio::test(start_paused = true)]
async fn a_one_shot_transaction_needs_its_right_on_every_key() {
    let node = Node::single().await;
    let serve = |request| node.service.scheduler.serve(OneShotRequest(request), alice());
    let foreign = prewrite(&node, "a2", "c");
    let with = |step| one_phase(&node, foreign.start_version, vec![add("a", 1), step]);
    let read = with(Step { changes: Vec::new(), ..add("c", 0) });
    assert!(serve(read).await.is_err(), "a one-shot transaction read a key without the right");
    assert!(serve(with(add("c", 1))).await.is_err());
    let (own, primary_lock) = (with(add("a1", 1)), "c".into());
    let part =
        PrewriteRequest { try_one_pc: false, use_async_commit: true, primary_lock, ..own.clone() };
    assert!(serve(part).await.is_err());
    assert_eq!(node.call(foreign.clone()).await, PrewriteResponse::default());
    let denied = serve(with(add("a2", 1))).await.unwrap_err().into_text();
    assert!(denied.contains("CW-AUTH-DENIED"), "{denied}");
    assert!(serve(own).await.unwrap().one_pc_commit_ts > 0);
}
