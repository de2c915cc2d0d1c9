//! Transactions that call `Read` and `Commit`, each time at another node.
//!
//! The reads go into the history as a transaction of their own. The `Commit` is checked as a one-shot call with its
//! changes, and [`Record`](super::Record) also checks that what was read had not changed by then.

use std::time::Duration;

use bytes::Bytes;
use cribwork_checker::one_shot::{Call, Change, Reply, Request};
use cribwork_checker::{Blob, Step};
use cribwork_proto::cribwork::coordinator::commit_response::Outcome;
use cribwork_proto::cribwork::coordinator::{self as pb, CommitRequest, ReadRequest, ReadResponse};
use cribwork_types::Timestamp;
use futures::future::join_all;

use super::record::Validated;
use super::wire::{NODE_TIMEOUT, call_node, for_node};
use crate::recorder::now;
use crate::traffic::scan::Scan;
use crate::traffic::txn_mode::TxnMode;
use crate::traffic::{Phase, Worker, bank, register};

/// Percentage of calls under load that are given up within [`IMPATIENCE_MAX_MS`], while the node goes on.
const IMPATIENT_PERCENT: u64 = 25;
const IMPATIENCE_MAX_MS: u64 = 60;
/// Percentage of sends that go to two nodes at once, and of outcomes after which the request is sent again.
const DUPLICATE_PERCENT: u64 = 20;
/// Most times that a `Commit` is sent while its outcome is unknown.
const SENDS_MAX: usize = 4;

/// What a transaction has read.
pub(super) struct Snapshot {
    response: ReadResponse,
    spans: Vec<pb::Span>,
}

/// Runs one transaction. Returns true if it has an outcome.
pub(super) async fn once(worker: &mut Worker) -> bool {
    if worker.random.chance(40) {
        let (from, to, amount) = bank::draw_transfer(&mut worker.random);
        return transfer(worker, vec![(from, -amount), (to, amount)]).await;
    }
    let key = |worker: &mut Worker| register::key(worker.random.below(register::KEYS.end));
    let keys: Vec<Bytes> = (0..worker.random.below(3)).map(|_| key(worker)).collect();
    let scan = worker.random.chance(50).then(|| Scan::draw(&mut worker.random));
    let Some(snapshot) = read(worker, keys.clone(), scan).await else { return false };
    let mut written: Vec<Bytes> = keys.into_iter().filter(|_| worker.random.chance(50)).collect();
    written.extend((0..worker.random.below(2)).map(|_| key(worker)));
    let change = |key: Bytes| match worker.random.chance(25) {
        true => (key.into(), Change::Delete),
        false => (key.into(), Change::Put(register::value(worker.unique()).into())),
    };
    let mut changes: Vec<(Blob, Change)> = written.into_iter().map(change).collect();
    // Its value is unique, so the checker finds the commit even if the client learns nothing.
    changes.push((key(worker).into(), Change::Put(register::value(worker.unique()).into())));
    commit(worker, snapshot, changes).await
}

/// Adds amounts to accounts. It reads each account that pays, and some of the others.
pub(in crate::traffic) async fn transfer(worker: &mut Worker, entries: Vec<(Bytes, i64)>) -> bool {
    let read_keys = entries.iter().filter(|(_, amount)| *amount < 0 || worker.random.chance(50));
    let keys = read_keys.map(|(key, _)| key.clone()).collect();
    let Some(snapshot) = read(worker, keys, None).await else { return false };
    let mut changes = Vec::new();
    for (key, amount) in entries {
        let state = snapshot.response.keys.iter().find(|state| state.key == key);
        let change = match state.map(|state| bank::amount(state.value.as_ref()) + amount) {
            Some(..0) if amount < 0 => return true,
            Some(balance) => Change::Put(balance.to_string().into()),
            None => Change::Add(amount),
        };
        changes.push((key.into(), change));
    }
    commit(worker, snapshot, changes).await
}

pub(in crate::traffic) fn any_node(worker: &mut Worker) -> usize {
    1 + worker.random.below(worker.shared.nodes as u64) as usize
}

/// Reads the keys with one call, and the scan with further ones.
pub(super) async fn read(
    worker: &mut Worker,
    keys: Vec<Bytes>,
    scan: Option<Scan>,
) -> Option<Snapshot> {
    let begun = worker.begin();
    let response = read_once(worker, ReadRequest { keys, ..Default::default() }).await?;
    let (read_ts, mut spans) = (response.read_ts, Vec::new());
    let get = |it: &pb::KeyState| Step::Get {
        key: it.key.clone().into(),
        value: it.value.clone().map(Blob::from),
    };
    let mut steps: Vec<Step> = response.keys.iter().map(get).collect();
    if let Some(scan) = scan {
        let mut rest =
            Some(pb::Span { start: scan.span.start.clone(), end: scan.span.end.clone() });
        let mut rows = Vec::new();
        while rest.is_some() && rows.len() < scan.limit as usize {
            let (limit, reverse) = (scan.limit - rows.len() as u32, scan.reverse);
            let scans = vec![pb::Scan { span: rest, limit, reverse, keys_only: false }];
            let request = ReadRequest { read_ts, scans, ..Default::default() };
            let page = read_once(worker, request).await?.pages.remove(0);
            rows.extend(page.rows.into_iter().map(|row| (row.key, row.value)));
            rest = page.rest;
        }
        let step = scan.step(rows);
        if let Step::Scan { start, end, .. } = &step {
            spans.push(pb::Span { start: super::wire::bytes(start), end: super::wire::bytes(end) });
        }
        steps.push(step);
    }
    worker.record(begun, &Ok(()), TxnMode::default().record(Timestamp(read_ts), None, steps));
    Some(Snapshot { response, spans })
}

pub(in crate::traffic) async fn read_once(
    worker: &mut Worker,
    request: ReadRequest,
) -> Option<ReadResponse> {
    let node = any_node(worker);
    call_node(&worker.shared, node, NODE_TIMEOUT, async |mut it| it.read(request).await).await.ok()
}

pub(super) async fn commit(
    worker: &mut Worker,
    snapshot: Snapshot,
    changes: Vec<(Blob, Change)>,
) -> bool {
    let (request, invoke) = (Request { changes, ..Request::default() }, now().as_nanos() as u64);
    let sent = CommitRequest {
        keyspace: String::new(),
        read_ts: snapshot.response.read_ts,
        id: u128::from(worker.unique()).to_be_bytes().to_vec().into(),
        read_keys: snapshot.response.keys.into_iter().map(|state| state.key).collect(),
        read_spans: snapshot.spans,
        changes: for_node(&request).changes,
        // The next transaction stands in for the next run.
        ticket: worker.ticket.take().filter(|it| it.first_read_ts <= snapshot.response.read_ts),
    };
    let (mut outcomes, mut is_lost) = (Vec::new(), false);
    for _ in 0..SENDS_MAX {
        for result in send(worker, &sent).await {
            is_lost |= result == Err(Reply::Unknown);
            outcomes.extend(result);
        }
        if !outcomes.is_empty() && !worker.random.chance(DUPLICATE_PERCENT) {
            break;
        }
    }
    if let Some(Outcome::Conflict(conflict)) = outcomes.first() {
        worker.ticket = conflict.ticket;
    }
    let reply = match outcomes.first() {
        Some(Outcome::Committed(it)) => Reply::Applied { commit_ts: it.commit_ts, states: None },
        None if is_lost => Reply::Unknown,
        Some(Outcome::Conflict(_) | Outcome::Unmet(_)) | None => Reply::Failed,
    };
    let (process, complete, is_decided) =
        (worker.process, now().as_nanos() as u64, !outcomes.is_empty());
    let call = Call { process, invoke, complete, request, reply };
    worker.shared.recorder.note(&format!("{call:?} {outcomes:?}"));
    worker.shared.one_shots.lock().add_commit(call, Validated { sent, outcomes });
    is_decided
}

/// How long the client waits for a node.
pub(in crate::traffic) fn draw_patience(worker: &mut Worker) -> Duration {
    let gives_up = worker.shared.phase() == Phase::Load && worker.random.chance(IMPATIENT_PERCENT);
    if gives_up { worker.random.millis(0..IMPATIENCE_MAX_MS) } else { NODE_TIMEOUT }
}

/// Sends `request` to one node, or to two at once.
pub(in crate::traffic) async fn send(
    worker: &mut Worker,
    request: &CommitRequest,
) -> Vec<Result<Outcome, Reply>> {
    let mut calls = Vec::new();
    for _ in 0..1 + u8::from(worker.random.chance(DUPLICATE_PERCENT)) {
        let limit = draw_patience(worker);
        calls.push((any_node(worker), limit, request.clone()));
    }
    let shared = &*worker.shared;
    let call = async |(node, limit, request): (usize, Duration, CommitRequest)| {
        let response =
            call_node(shared, node, limit, async |mut it| it.commit(request).await).await;
        response
            .map(|it| it.outcome.expect("a response has an outcome"))
            .map_err(|(reply, _)| reply)
    };
    join_all(calls.into_iter().map(call)).await
}
