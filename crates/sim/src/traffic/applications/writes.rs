//! The three ways to commit a transaction. Each returns true if it has an outcome.

use std::time::Duration;

use bytes::Bytes;
use cribwork_checker::one_shot::{Change, Reply};
use cribwork_client::coordinator::{self, one_shot_of};
use cribwork_client::{Client, ClientError, Database, Isolation, LogEntry, Mode, Txn};
use cribwork_proto::cribwork::coordinator::change::Action;
use cribwork_proto::cribwork::coordinator::{self as pb, apply_response, commit_response};
use cribwork_types::KeyRange;
use tokio::time::{sleep, timeout};

use super::keys;
use super::reads;
use super::record::{Acknowledged, Sent};
use super::requests::{Drawn, Write, draw_halves};
use super::stored::{Row, Seen};
use crate::recorder::now;
use crate::traffic::one_shot::commits::{self, any_node, draw_patience};
use crate::traffic::one_shot::unreliable::Process;
use crate::traffic::one_shot::wire::{self, call_node};
use crate::traffic::txn_mode::TxnMode;
use crate::traffic::{Phase, Shared, Worker};

const RECEIPT_PERCENT: u64 = 40;
/// Percentage of outcomes after which a request is sent again.
const REPEAT_PERCENT: u64 = 25;
/// Most times that a request is sent.
const SENDS_MAX: usize = 4;
/// Percentage of the unreliable client's calls under load during which it dies, and the longest time until then.
const DEATH_PERCENT: u64 = 8;
const DEATH_DELAY_MAX_MS: u64 = 80;
/// The longest pause between the reads and the commit, milliseconds.
const PAUSE_MAX_MS: u64 = 120;

/// The response to an `Apply`, or what its error means, with the code.
type Response = Result<pb::ApplyResponse, (Reply, String)>;

fn draw_apply(worker: &mut Worker) -> Drawn {
    let halves = draw_halves(worker);
    let mut drawn = Drawn::with_conditions(worker, &halves);
    let half = *worker.random.pick(&halves);
    drawn.gets.extend(worker.random.chance(30).then(|| keys::any_value(worker, half).into()));
    if worker.random.chance(RECEIPT_PERCENT) {
        drawn.receipt = Some(keys::receipt(half, worker.unique()).into());
    }
    drawn
}

async fn through_client(shared: &Shared, client: &Client, drawn: &Drawn) -> Response {
    let one_shot = one_shot_of(drawn.for_node()).expect("a drawn request is valid");
    let response = coordinator::apply(client, &one_shot, &|| {}).await;
    response.map_err(|error| wire::client_failure(shared, &error))
}

/// Notes the response to one send of an `Apply`.
fn note_applied(shared: &Shared, sent: &mut Sent, response: Response) {
    let response = match response {
        Ok(response) => response,
        Err((_, code)) if code.starts_with("CW-LOG-") => {
            let what = format!("an append was refused with {code}: {sent:?}");
            return shared.applications.lock().results.violation("logs", what);
        }
        Err((reply, _)) => return sent.replies.push(reply),
    };
    if let Some(apply_response::Outcome::Applied(applied)) = &response.outcome {
        let pb::Applied { commit_ts, keys, numbers } = applied.clone();
        // A repeat has no numbers once its snapshot has been collected.
        let numbers = Some(numbers).filter(|it| !(response.repeated && it.is_empty()));
        sent.acknowledged.push(Acknowledged { commit_ts, numbers, is_repeat: response.repeated });
        for state in keys {
            shared.applications.lock().saw(Seen::of_state("Apply", state), commit_ts..=commit_ts);
        }
    } else {
        sent.replies.push(wire::from_node(response));
    }
}

/// Sends an `Apply` to nodes, and repeats it if it has a receipt.
async fn send_to_nodes(worker: &mut Worker, mut sent: Sent) -> bool {
    for _ in 0..SENDS_MAX {
        let is_over = sent.is_decided() && !worker.random.chance(REPEAT_PERCENT);
        if is_over || (sent.drawn.receipt.is_none() && sent.has_ended_once()) {
            break;
        }
        let request = sent.drawn.for_node();
        let node = any_node(worker);
        let limit = draw_patience(worker);
        let call = call_node(&worker.shared, node, limit, async |mut it| it.apply(request).await);
        note_applied(&worker.shared, &mut sent, call.await);
    }
    sent.end(&worker.shared)
}

pub(super) async fn apply_at_node(worker: &mut Worker) -> bool {
    let sent = Sent::begin("Apply at a node", draw_apply(worker));
    send_to_nodes(worker, sent).await
}

/// Applies through a client whose requests are late, repeated or unanswered, and that may die.
pub(super) async fn apply_unreliably(worker: &mut Worker, alive: &mut Option<Process>) -> bool {
    let process = match alive.take() {
        Some(process) => process,
        None => Process::start(&worker.shared, worker.random.next()).await,
    };
    let dies = worker.shared.phase() == Phase::Load && worker.random.chance(DEATH_PERCENT);
    let lifetime = dies.then(|| worker.random.millis(0..DEATH_DELAY_MAX_MS));
    let mut sent = Sent::begin("Apply by a client", draw_apply(worker));
    let call = through_client(&worker.shared, process.client(), &sent.drawn);
    let response = match lifetime {
        Some(limit) => timeout(limit, call).await.unwrap_or(Err((Reply::Unknown, String::new()))),
        None => call.await,
    };
    match dies {
        true => process.kill(),
        false => *alive = Some(process),
    }
    note_applied(&worker.shared, &mut sent, response);
    send_to_nodes(worker, sent).await
}

/// Applies `writes` through the worker's own client.
pub(super) async fn apply(worker: &Worker, writes: Vec<Write>) -> bool {
    let mut sent = Sent::begin("Apply by a witness", Drawn { writes, ..Drawn::default() });
    let response = through_client(&worker.shared, &worker.client, &sent.drawn).await;
    note_applied(&worker.shared, &mut sent, response);
    sent.end(&worker.shared)
}

fn draw_reads(worker: &mut Worker, halves: &[u64]) -> Vec<KeyRange> {
    let count = worker.random.below(3);
    let span = |_| {
        let half = *worker.random.pick(halves);
        keys::any_span(worker, half)
    };
    (0..count).map(span).collect()
}

/// Calls `Read` and `Commit`, each time at another node.
pub(super) async fn commit(worker: &mut Worker) -> bool {
    let halves = draw_halves(worker);
    let spans = draw_reads(worker, &halves);
    let Some((read_ts, held)) = reads::at_nodes(worker, 0, &spans).await else { return false };
    sleep(worker.random.millis(0..PAUSE_MAX_MS)).await;
    let mut sent = Sent { held, ..Sent::begin("Commit", Drawn::with_conditions(worker, &halves)) };
    let pb::ApplyRequest { conditions, changes, .. } = sent.drawn.for_node();
    let expect =
        |it: pb::Condition| pb::Change { key: it.key.clone(), action: Some(Action::Expect(it)) };
    let (read_keys, read_spans) = reads::for_node(&spans);
    let request = pb::CommitRequest {
        read_ts,
        id: u128::from(worker.unique()).to_be_bytes().to_vec().into(),
        read_keys,
        read_spans,
        changes: conditions.into_iter().map(expect).chain(changes).collect(),
        ..Default::default()
    };
    for _ in 0..SENDS_MAX {
        for result in commits::send(worker, &request).await {
            match result {
                Ok(commit_response::Outcome::Committed(it)) => {
                    let pb::Committed { commit_ts, numbers, repeated: is_repeat } = it;
                    let numbers = Some(numbers);
                    sent.acknowledged.push(Acknowledged { commit_ts, numbers, is_repeat });
                }
                Ok(commit_response::Outcome::Conflict(_)) => sent.has_conflict = true,
                Ok(commit_response::Outcome::Unmet(pb::Unmet { condition, found })) => {
                    let found = found.map(wire::state);
                    sent.replies.push(Reply::Unmet { condition: condition as usize, found });
                }
                Err(reply) => sent.replies.push(reply),
            }
        }
        if sent.is_decided() && !worker.random.chance(REPEAT_PERCENT) {
            break;
        }
    }
    sent.end(&worker.shared)
}

/// Runs a transaction of the Rust client, in one of the run's modes.
pub(super) async fn transact(worker: &mut Worker) -> bool {
    let mode = worker.mode();
    let halves = draw_halves(worker);
    let mut drawn = Drawn::changes(worker, &halves, mode.options.mode == Mode::Optimistic);
    for write in &mut drawn.writes {
        if let Change::Add(number) | Change::Min(number) | Change::Max(number) = write.change {
            write.change = Change::Put(number.to_string().into());
        }
    }
    // It may commit right above its start timestamp, so its call begins before that.
    let begun = now().as_nanos() as u64;
    let prepare = async {
        let database = Database::from(worker.client.clone()).with_options(|it| {
            it.transaction = mode.options;
        });
        let txn = database.begin().await?;
        let held = read_for(worker, &txn, mode, &halves, &drawn).await?;
        let entries = buffer(&txn, &drawn)?;
        sleep(worker.random.millis(0..PAUSE_MAX_MS)).await;
        Ok::<_, ClientError>((txn, held, entries))
    };
    let (txn, held, entries) = match prepare.await {
        Ok(prepared) => prepared,
        Err(error) => {
            worker.shared.failed(&error);
            return error.is_transaction_retryable();
        }
    };
    let how = match (mode.options.mode, mode.options.isolation) {
        (Mode::Optimistic, Isolation::Snapshot) => "optimistic transaction",
        (Mode::Optimistic, Isolation::Serializable) => "serializable transaction",
        (Mode::Pessimistic, Isolation::Snapshot) => "pessimistic transaction",
        (Mode::Pessimistic, Isolation::Serializable) => "pessimistic, serializable transaction",
    };
    let mut sent = Sent { held, during: begun..=u64::MAX, ..Sent::begin(how, drawn) };
    match txn.commit().await {
        Ok(commit_ts) => sent.acknowledged.push(Acknowledged {
            commit_ts: commit_ts.get(),
            numbers: Some(entries.iter().filter_map(LogEntry::number).collect()),
            is_repeat: false,
        }),
        Err(error) if error.is_transaction_retryable() => sent.has_conflict = true,
        Err(error) => sent.replies.push(wire::client_failure(&worker.shared, &error).0),
    }
    sent.end(&worker.shared)
}

/// Makes the reads of a transaction. Returns those that must still hold at its commit.
async fn read_for(
    worker: &mut Worker,
    txn: &Txn,
    mode: TxnMode,
    halves: &[u64],
    drawn: &Drawn,
) -> Result<Vec<Seen>, ClientError> {
    let start_ts = txn.start_ts().get();
    let is_optimistic = mode.options.mode == Mode::Optimistic;
    let is_serializable = mode.options.isolation == Isolation::Serializable;
    let mut held = Vec::new();
    // These come first, because a read of a locked key returns the newest value.
    for span in draw_reads(worker, halves) {
        let seen = reads::in_transaction(txn, &span).await?;
        worker.shared.applications.lock().saw(seen.clone(), start_ts..=start_ts);
        let is_written = drawn.writes.iter().any(|it| KeyRange::single(it.key.clone()) == span);
        held.extend((is_serializable || (is_optimistic && is_written)).then_some(seen));
    }
    let written = drawn.writes.iter().find(|it| !it.is_append).map(|it| it.key.clone());
    let other = keys::any_value(worker, halves[0]);
    for key in written.into_iter().chain([other]).collect::<Vec<Bytes>>() {
        if mode.locks(&mut worker.random) {
            let value = txn.get_for_update(&key).await?;
            let rows = Vec::from_iter(value.map(|value| Row::undated(key.clone(), value)));
            let seen = Seen { by: "get_for_update", span: KeyRange::single(key), rows };
            let last = if is_optimistic { start_ts } else { u64::MAX };
            worker.shared.applications.lock().saw(seen.clone(), start_ts..=last);
            held.push(seen);
        }
    }
    Ok(held)
}

fn buffer(txn: &Txn, drawn: &Drawn) -> Result<Vec<LogEntry>, ClientError> {
    let mut entries = Vec::new();
    for Write { key, change, is_append, ttl_ms } in &drawn.writes {
        let Change::Put(value) = change else {
            txn.delete(key)?;
            continue;
        };
        match (is_append, ttl_ms.map(Duration::from_millis)) {
            (true, Some(ttl)) => entries.push(txn.append_with_ttl(key, &value[..], ttl)?),
            (true, None) => entries.push(txn.append(key, &value[..])?),
            (false, Some(ttl)) => txn.put_with_ttl(key, &value[..], ttl)?,
            (false, None) => txn.put(key, &value[..])?,
        }
    }
    Ok(entries)
}
