//! One-shot transactions, on the accounts and registers of the other workers.
//!
//! - `requests`: draws them.
//! - `wire`: sends one through the Rust client, or to a node that coordinates it.
//! - `commits`: transactions that call `Read` and `Commit`.
//! - `skew`: transactions that invite write skew across ranges.
//! - `unreliable`: a client whose requests are late, repeated or unanswered, and that can die.
//! - `record`: the calls of a run, for the checker.

pub(super) mod commits;
mod record;
mod requests;
pub(super) mod skew;
pub(super) mod unreliable;
pub(super) mod wire;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_checker::one_shot::{Call, Change, Reply, Request, Test};
use cribwork_client::Client;
use futures::future::join_all;
use tokio::time::{sleep, timeout};

pub(crate) use self::record::Record;
use self::requests::Requests;
use self::unreliable::Process;
use super::txn_mode::TxnMode;
use super::{Phase, Shared, Worker, commit_reads, register};
use crate::keys::prefixed;
use crate::recorder::now;

/// Percentage of rounds that send several requests for the same keys at once.
const BURST_PERCENT: u64 = 25;
/// Percentage of rounds that call `Read` and `Commit`.
const COMMIT_PERCENT: u64 = 30;
/// Percentage of calls that a node coordinates.
const NODE_PERCENT: u64 = 20;
/// Percentage of calls that have a receipt.
const RECEIPT_PERCENT: u64 = 15;
/// Percentage of rounds under load in which the client dies, and likewise right after them.
const DEATH_PERCENT: u64 = 6;
/// Longest delay from the start of a round to the death, milliseconds: before, between or after the phases.
const DEATH_DELAY_MAX_MS: u64 = 80;
/// Percentage of rounds after which the worker reads a key that it has named.
const READ_BACK_PERCENT: u64 = 40;
/// Most times that a request with a receipt is sent while its outcome is unknown.
const SENDS_MAX: usize = 3;

/// A request, and how it is sent.
struct Planned {
    request: Request,
    /// The node that coordinates it, if the client does not.
    node: Option<usize>,
    /// Whether it is sent again after its outcome is known. It then has a receipt.
    repeats: bool,
}

/// Runs one worker, with client processes of its own.
pub(super) async fn run(worker: Worker) {
    let (mut requests, mut alive) = (Requests::default(), None);
    let once = async move |worker: &mut Worker| {
        if worker.random.chance(COMMIT_PERCENT) {
            return commits::once(worker).await;
        }
        let process = match alive.take() {
            Some(process) => process,
            None => Process::start(&worker.shared, worker.random.next()).await,
        };
        let is_faulty = worker.shared.phase() == Phase::Load;
        let mut dies = || is_faulty && worker.random.chance(DEATH_PERCENT);
        let (dies_during, dies_after) = (dies(), dies());
        let lifetime = dies_during.then(|| worker.random.millis(0..DEATH_DELAY_MAX_MS));
        let (calls, client) = (plan(worker, &mut requests), process.client());
        let sent =
            calls.iter().map(|it| call(&worker.shared, client, worker.process, it, lifetime));
        let replies = join_all(sent).await;
        match dies_during || dies_after {
            true => process.kill(),
            false => alive = Some(process),
        }
        calls.iter().zip(&replies).for_each(|(it, reply)| requests.learn(&it.request, reply));
        let key = calls.first().and_then(|first| first.request.keys().last());
        if let Some(key) = key.filter(|_| worker.random.chance(READ_BACK_PERCENT)) {
            read_back(worker, wire::bytes(key)).await;
        }
        replies.iter().all(|reply| !matches!(reply, Reply::Failed | Reply::Unknown))
    };
    worker.run(once).await;
}

/// The calls of one round.
fn plan(worker: &mut Worker, requests: &mut Requests) -> Vec<Planned> {
    let count = if worker.random.chance(BURST_PERCENT) { worker.random.within(2..7) } else { 1 };
    let drawn = requests.draw(worker, count);
    let planned = drawn.into_iter().map(|mut request| {
        let has_receipt = worker.random.chance(RECEIPT_PERCENT);
        if has_receipt {
            let receipt = prefixed(&format!("receipt{}", worker.unique()));
            request.receipt = Some(receipt.into());
        }
        let any_node = 1 + worker.random.below(worker.shared.nodes as u64) as usize;
        let node = worker.random.chance(NODE_PERCENT).then_some(any_node);
        Planned { request, node, repeats: has_receipt && worker.random.chance(40) }
    });
    planned.collect()
}

/// Makes and records one call. The client stops waiting after `lifetime`.
async fn call(
    shared: &Arc<Shared>,
    client: &Client,
    process: u64,
    planned: &Planned,
    lifetime: Option<Duration>,
) -> Reply {
    let (request, invoke) = (&planned.request, now().as_nanos() as u64);
    let send = async |node| match node {
        Some(node) => wire::through_node(shared, node, request).await,
        None => wire::through_client(shared, client, request).await,
    };
    let decided = async {
        let first = send(planned.node).await;
        if first != Reply::Unknown || request.receipt.is_none() {
            return first;
        }
        for _ in 1..SENDS_MAX {
            // An error of a repeat says nothing about the first attempt.
            if let reply @ (Reply::Applied { .. } | Reply::Unmet { .. }) = send(None).await {
                return reply;
            }
        }
        Reply::Unknown
    };
    let reply = match lifetime {
        Some(lifetime) => timeout(lifetime, decided).await.unwrap_or(Reply::Unknown),
        None => decided.await,
    };
    let complete = now().as_nanos() as u64;
    let call = Call { process, invoke, complete, request: request.clone(), reply: reply.clone() };
    shared.recorder.note(&format!("{call:?}"));
    shared.one_shots.lock().add(call, planned.node.is_some());
    if let Reply::Applied { commit_ts, states: Some(states) } = &reply
        && let Some((key, state)) = states.first()
    {
        commit_reads::start(shared, client, *commit_ts, key, state.value.as_ref());
    }
    let is_recorded = matches!(reply, Reply::Applied { .. } | Reply::Unmet { .. });
    if planned.repeats && is_recorded && lifetime.is_none() {
        let repeated = send(planned.node).await;
        shared.one_shots.lock().check_repeat(request, &reply, &repeated);
    }
    reply
}

/// Reads `key` at once, when the oracle has issued few timestamps since the commit.
async fn read_back(worker: &mut Worker, key: Bytes) {
    // Operations that touch in time count as concurrent.
    sleep(Duration::from_millis(1)).await;
    let (begun, mut steps) = (worker.begin(), Vec::new());
    let Ok(transaction) = worker.client.begin().await else { return };
    let result = register::get(&transaction, &key, false, &mut steps).await;
    worker.record(begun, &result, TxnMode::default().record(transaction.start_ts(), None, steps));
}

/// Reads `keys`, the first of which is absent, through `node`. That resolves their locks with its own rights. Returns
/// true if it succeeded.
pub(super) async fn read_through(worker: &Worker, node: usize, keys: &[Bytes]) -> bool {
    let gets = keys.iter().cloned().map(Into::into).collect();
    // With only gets, the node would read a snapshot, which passes some kinds of locks.
    let conditions = keys.iter().take(1).map(|key| (key.clone().into(), Test::Absent)).collect();
    let planned = Planned {
        request: Request { conditions, gets, ..Request::default() },
        node: Some(node),
        repeats: false,
    };
    let reply = call(&worker.shared, &worker.client, worker.process, &planned, None).await;
    matches!(reply, Reply::Applied { .. })
}

/// Adds amounts to accounts, through the worker's client or a node. Returns true if that was applied.
pub(super) async fn add(worker: &mut Worker, entries: Vec<(Bytes, i64)>) -> bool {
    if worker.random.chance(COMMIT_PERCENT) {
        return commits::transfer(worker, entries).await;
    }
    let changes = entries.into_iter().map(|(key, amount)| (key.into(), Change::Add(amount)));
    let request = Request { changes: changes.collect(), ..Request::default() };
    let any_node = 1 + worker.random.below(worker.shared.nodes as u64) as usize;
    let planned =
        Planned { request, node: worker.random.chance(50).then_some(any_node), repeats: false };
    let reply = call(&worker.shared, &worker.client, worker.process, &planned, None).await;
    matches!(reply, Reply::Applied { .. })
}
