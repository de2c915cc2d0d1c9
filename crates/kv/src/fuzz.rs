//! Fuzz targets: every command of the batch stream and of `cribwork.txn.Txn`, with randomly mutated fields, served by a
//! node over real Raft groups; and the `traceparent` header.

use std::cell::RefCell;
use std::time::Duration;

use cribwork_fuzz::{Shape, target};
use cribwork_proto::cribwork::steps;
use cribwork_proto::cribwork::txn::{ReadSpan, RefreshRequest, TracesRequest};
use cribwork_proto::kvrpcpb::*;
use cribwork_proto::tikvpb::batch_commands_request::{Request, request::Cmd};
use cribwork_types::key;
use prost::Message;
use tokio::time::timeout;

use crate::api::batch::Dispatcher;
use crate::testing::{LOW, Node};
use crate::trace::TraceParent;

/// How long one command may take. A command that hangs is a finding too.
const RESPONSE_LIMIT: Duration = Duration::from_secs(10);
/// Commands after which the node is replaced, so that their data does not accumulate.
const COMMANDS_PER_NODE: usize = 2_000;

macro_rules! with_context {
    ($cmd:expr, $context:expr, $($kind:ident)*) => {
        match $cmd {
            $(Cmd::$kind(request) => request.context = $context,)*
            _ => {}
        }
    };
}

/// Gives a command a valid context, which random bytes never produce.
fn set_context(cmd: &mut Cmd, node: &Node) {
    with_context!(cmd, node.context(LOW),
        Get BatchGet Scan Prewrite Commit Cleanup BatchRollback CheckTxnStatus TxnHeartBeat ScanLock
        ResolveLock DeleteRange RawGet RawBatchGet RawScan RawBatchScan RawPut RawBatchPut RawDelete
        RawBatchDelete RawDeleteRange);
}

fn one_shot(key: &bytes::Bytes) -> steps::Part {
    let conditions = vec![steps::Condition { kind: Some(steps::condition::Kind::AtMost(9)) }];
    let changes = vec![steps::Change { kind: Some(steps::change::Kind::Add(1)) }];
    let step = steps::Step { key: key.clone(), conditions, changes, returns: true };
    steps::Part { steps: vec![step], ..Default::default() }
}

fn seeds() -> Vec<Vec<u8>> {
    let bytes = |text: &'static str| bytes::Bytes::from_static(text.as_bytes());
    let (a, b) = (bytes("a"), bytes("b"));
    let put = Mutation { key: a.clone(), value: bytes("v"), ..Default::default() };
    let pair = KvPair { key: a.clone(), value: bytes("v"), ..Default::default() };
    let range = KeyRange { start_key: a.clone(), end_key: b.clone() };
    let keys = vec![a.clone(), b.clone()];
    let (key, start_key, end_key) = (a.clone(), a.clone(), b.clone());
    let (version, limit) = (20 << 18, 10);
    let start_version = 10 << 18;
    macro_rules! cmds {
        ($($kind:ident($request:ident { $($fields:tt)* });)*) => {
            vec![$(Cmd::$kind($request { $($fields)*, ..Default::default() })),*]
        };
    }
    let (start, end, many) = (start_key.clone(), end_key.clone(), keys.clone());
    let cmds = cmds! {
        Get(GetRequest { key: key.clone(), version });
        BatchGet(BatchGetRequest { keys: many.clone(), version });
        Scan(ScanRequest { start_key: start.clone(), end_key: end.clone(), limit, version });
        Prewrite(PrewriteRequest {
            mutations: vec![put], primary_lock: key.clone(), start_version, lock_ttl: 3000
        });
        Prewrite(PrewriteRequest { one_shot: Some(one_shot(&key)), start_version, try_one_pc: true });
        Commit(CommitRequest { start_version, commit_version: 15 << 18, keys: vec![key.clone()] });
        Cleanup(CleanupRequest { key: key.clone(), start_version });
        BatchRollback(BatchRollbackRequest { start_version, keys: many.clone() });
        CheckTxnStatus(CheckTxnStatusRequest {
            primary_key: key.clone(), lock_ts: start_version, current_ts: version,
            caller_start_ts: version, rollback_if_not_exist: true
        });
        TxnHeartBeat(TxnHeartBeatRequest {
            primary_lock: key.clone(), start_version, advise_lock_ttl: 9000
        });
        ScanLock(ScanLockRequest { max_version: version, start_key: start.clone(), limit });
        ResolveLock(ResolveLockRequest {
            start_version, commit_version: 15 << 18, keys: many.clone()
        });
        RawGet(RawGetRequest { key: key.clone() });
        RawBatchGet(RawBatchGetRequest { keys: many.clone() });
        RawScan(RawScanRequest { start_key: start.clone(), end_key: end.clone(), limit });
        RawBatchScan(RawBatchScanRequest { ranges: vec![range; 2], each_limit: 10, reverse: true });
        RawPut(RawPutRequest { key: key.clone(), value: b.clone(), ttl: 9 });
        RawBatchPut(RawBatchPutRequest { pairs: vec![pair], ttls: vec![1] });
        RawDelete(RawDeleteRequest { key: key.clone() });
        RawBatchDelete(RawBatchDeleteRequest { keys: many.clone() });
        RawDeleteRange(RawDeleteRangeRequest { start_key: start.clone(), end_key: end.clone() });
        DeleteRange(DeleteRangeRequest { start_key: start.clone(), end_key: end.clone() });
    };
    cmds.into_iter().map(|cmd| Request { cmd: Some(cmd) }.encode_to_vec()).collect()
}

/// Runs one command, and returns the shape of its response.
async fn response_shape(node: &Node, cmd: Cmd) -> String {
    let scheduler = node.service.scheduler.clone();
    let mut responded = None;
    let run = Dispatcher::detached(&scheduler, &cmd).start(cmd, |now| responded = Some(now));
    if let Some(run) = run {
        responded = Some(timeout(RESPONSE_LIMIT, run).await.expect("a response in time"));
    }
    words(&responded.expect("a response, inline or later").reply)
}

/// Only the words of a response. With numbers and keys, every response would be a new shape.
fn words(reply: &impl std::fmt::Debug) -> String {
    let reply = format!("{reply:?}");
    let words = reply.chars().filter(|letter| letter.is_ascii_alphabetic() || *letter == ' ');
    words.take(300).collect()
}

#[test]
fn served_requests() {
    let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let node: RefCell<Option<(Node, usize)>> = RefCell::default();
    target("served_requests").seeds(seeds()).memory_unbounded().run(|bytes| {
        let request = Request::decode(bytes::Bytes::copy_from_slice(bytes));
        let Ok(Request { cmd: Some(mut cmd) }) = request else { return Shape::of(&0) };
        let mut node = node.borrow_mut();
        if node.as_ref().is_none_or(|(_, served)| *served >= COMMANDS_PER_NODE) {
            *node = Some((tokio.block_on(Node::single_in_real_time()), 0));
        }
        let (node, served) = node.as_mut().expect("just made");
        *served += 1;
        // Some commands keep their context, because that is input too.
        if bytes.len() % 8 != 0 {
            set_context(&mut cmd, node);
        }
        Shape::of(&tokio.block_on(response_shape(node, cmd)))
    });
}

/// A node with two keys committed by one transaction, and one locked by another.
async fn written() -> Node {
    let node = Node::single_in_real_time().await;
    let put = |key: &'static str| Mutation { key: key.into(), ..Default::default() };
    for (start_version, mutations, try_one_pc) in
        [(10 << 18, vec![put("a"), put("b")], true), (20 << 18, vec![put("c")], false)]
    {
        let (context, primary_lock) = (node.context(LOW), mutations[0].key.clone());
        let request = PrewriteRequest {
            context,
            mutations,
            primary_lock,
            start_version,
            try_one_pc,
            ..Default::default()
        };
        assert_eq!(node.call(request).await.errors, []);
    }
    node
}

#[test]
fn traces_requests() {
    let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let node = tokio.block_on(written());
    let seed = |start_ts, start: &[u8], end: &[u8]| {
        let (start, end) = (key::encode(start).into(), key::encode(end).into());
        TracesRequest { context: node.context(LOW), start_ts, start, end }.encode_to_vec()
    };
    let seeds = [seed(10 << 18, b"", b"z"), seed(20 << 18, b"b", b"d"), seed(30 << 18, b"x", b"")];
    target("traces_requests").seeds(seeds).memory_unbounded().run(|bytes| {
        let request = TracesRequest::decode(bytes::Bytes::copy_from_slice(bytes));
        let Ok(mut request) = request else { return Shape::of(&0) };
        if bytes.len() % 8 != 0 {
            request.context = node.context(LOW);
        }
        let response = tokio.block_on(async { timeout(RESPONSE_LIMIT, node.call(request)).await });
        Shape::of(&words(&response.expect("a response in time")))
    });
}

#[test]
fn refresh_requests() {
    let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let node = tokio.block_on(written());
    let span = |start: &'static str, end: &'static str, from| {
        let (start, end) = (start.into(), end.into());
        ReadSpan { start, end, from }
    };
    let seed = |spans, to| {
        RefreshRequest { context: node.context(LOW), start_ts: 30 << 18, to, spans }.encode_to_vec()
    };
    let seeds = [
        // A changed key, a locked key, and a key outside the range.
        seed(vec![span("a", "a\0", 5 << 18)], 1 << 40),
        seed(vec![span("a", "b", 1 << 40), span("b", "d", 1 << 40)], 1 << 41),
        seed(vec![span("x", "", 5 << 18)], 40 << 18),
    ];
    target("refresh_requests").seeds(seeds).memory_unbounded().run(|bytes| {
        let request = RefreshRequest::decode(bytes::Bytes::copy_from_slice(bytes));
        let Ok(mut request) = request else { return Shape::of(&0) };
        if bytes.len() % 8 != 0 {
            request.context = node.context(LOW);
        }
        let response = tokio.block_on(async { timeout(RESPONSE_LIMIT, node.call(request)).await });
        Shape::of(&words(&response.expect("a response in time")))
    });
}

#[test]
fn trace_parents() {
    let seed = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";
    target("trace_parents").seed(seed).words(["-", "ff", "0000000000000000"]).run(|bytes| {
        let parent = TraceParent::parse(bytes);
        if let Some(TraceParent { trace_id, span_id, .. }) = parent {
            let ids = format!("-{trace_id:032x}-{span_id:016x}-");
            assert!(bytes.trim_ascii()[2..].starts_with(ids.as_bytes()));
        }
        Shape::of(&(parent.map(|parent| parent.is_sampled), bytes.len().min(64)))
    });
}
