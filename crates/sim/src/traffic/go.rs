//! Workers that use the model of client-go, on the same lists, registers and accounts as the other workers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_checker::{Blob, Isolation, Op, Outcome, Step, Txn, decode_list, encode_list};
use cribwork_client::Connector;

use super::scan::Scan;
use super::{Phase, Shared, Worker, append, bank, commit_reads, register, slow_txn};
use crate::client_go::{Generation, GoClient, GoError, Observer, Options, Transaction};
use crate::env::network::address;
use crate::random::Random;
use crate::recorder::Invocation;

/// Percentage of transactions under load that suffer RPC errors and stalls.
const FAULTY_PERCENT: u64 = 25;
/// Percentage of transactions under load whose client crashes during the commit.
const CRASH_PERCENT: u64 = 10;
/// Percentage of async commits with a `CheckNotExists` key whose client crashes right after reporting the outcome.
const ABANDONING_PERCENT: u64 = 60;
/// Longest delay from the start of a commit to the crash, milliseconds: before, between or after the phases.
const CRASH_DELAY_MAX_MS: u64 = 40;

/// When a client crashes.
#[derive(Clone, Copy)]
pub(super) enum Crash {
    /// This long after its commit began.
    After(Duration),
    /// Before its background work. Resolvers must reach the outcome that it has reported.
    OnceReported,
}

/// The model's client `number`. Even and odd numbers run different generations.
pub(super) async fn connect(
    shared: &Shared,
    number: usize,
    observer: Option<Observer>,
) -> Arc<GoClient> {
    let connector = shared.connector(number, shared.runtime(200 + number));
    let endpoints: Vec<String> = (1..=shared.nodes).map(address).collect();
    let pd = loop {
        match connector.connect_pd(&endpoints).await {
            Ok(pd) => break pd,
            Err(error) => shared.failed(&error),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    let generation = [Generation::Old, Generation::Current][number % 2];
    let random = Random::new(shared.seed, 1300 + number as u64);
    GoClient::new(generation, pd, endpoints, random, shared.go_findings.clone(), observer)
}

/// One transaction, or one read of all accounts.
pub(super) async fn once(worker: &mut Worker) -> bool {
    let Some(client) = worker.go.clone() else { return false };
    match worker.random.chance(10) {
        true => read_accounts(worker, &client).await,
        false => transact(worker, &client).await,
    }
}

/// One step of a transaction. No two steps of a transaction name the same key.
enum Planned {
    /// Reads a list, and appends the element if there is one.
    List(Bytes, Option<u64>),
    Transfer(Bytes, Bytes, i64),
    Scan(Scan),
    Get(Bytes),
    Put(Bytes, Bytes),
    Insert(Bytes, Bytes),
    Delete(Bytes),
    Lock(Bytes),
}

/// Between one and `most` different keys of `all`.
fn some_of(random: &mut Random, all: impl Iterator<Item = Bytes>, most: u64) -> Vec<Bytes> {
    let mut all: Vec<Bytes> = all.collect();
    let count = random.within(1..most + 1);
    (0..count).map(|_| all.swap_remove(random.below(all.len() as u64) as usize)).collect()
}

fn draw_steps(worker: &mut Worker, options: Options) -> Vec<Planned> {
    let mut steps = Vec::new();
    match worker.random.below(3) {
        0 => {
            for key in some_of(&mut worker.random, append::KEYS.map(append::key), 3) {
                steps.push(Planned::List(key, worker.random.chance(70).then(|| worker.unique())));
            }
        }
        1 => {
            let (from, to, amount) = bank::draw_transfer(&mut worker.random);
            steps.push(Planned::Transfer(from, to, amount));
        }
        _ => {
            // It comes first because the model's scans do not see the transaction's own writes.
            if !options.pessimistic && worker.random.chance(40) {
                steps.push(Planned::Scan(Scan::draw(&mut worker.random)));
            }
            for key in some_of(&mut worker.random, register::KEYS.map(register::key), 3) {
                steps.push(match worker.random.below(10) {
                    0..2 => Planned::Get(key),
                    2..6 => Planned::Put(key, register::value(worker.unique())),
                    6 => Planned::Insert(key, register::value(worker.unique())),
                    7..9 => Planned::Delete(key),
                    _ => Planned::Lock(key),
                });
            }
        }
    }
    steps
}

/// Lock TTLs and safe windows are far shorter than client-go's 3 and 2 seconds, so that they often expire in a run.
pub(super) fn draw_options(worker: &mut Worker) -> Options {
    let faulty = worker.shared.phase() == Phase::Load && worker.random.chance(FAULTY_PERCENT);
    let random = &mut worker.random;
    Options {
        pessimistic: random.chance(30),
        async_commit: random.chance(60),
        one_phase: random.chance(40),
        lock_ttl: random.millis(if faulty { 50..300 } else { 200..600 }),
        safe_window: Duration::from_millis(*random.pick(&[
            30,
            if faulty { 30 } else { 2000 },
            2000,
        ])),
        rpc_error_percent: if faulty { 25 } else { 0 },
        stall: random.millis(0..if faulty { 500 } else { 1 }),
    }
}

/// With `abandons`, the client is likely to crash right after it has reported the outcome.
pub(super) fn draw_crash(worker: &mut Worker, abandons: bool) -> Option<Crash> {
    let random = &mut worker.random;
    if worker.shared.phase() != Phase::Load {
        None
    } else if abandons && random.chance(ABANDONING_PERCENT) {
        Some(Crash::OnceReported)
    } else {
        random.chance(CRASH_PERCENT).then(|| Crash::After(random.millis(0..CRASH_DELAY_MAX_MS)))
    }
}

/// Runs and records one transaction. Returns true if it committed, or failed because a key exists.
async fn transact(worker: &mut Worker, client: &Arc<GoClient>) -> bool {
    let options = draw_options(worker);
    let steps = draw_steps(worker, options);
    // These keys lie in the first and the last range, and most of them are absent.
    let checks = !options.pessimistic && worker.random.chance(40);
    let checked = some_of(&mut worker.random, slow_txn::keys(), 1).pop().filter(|_| checks);
    let crash = draw_crash(worker, checks && options.async_commit);
    let begun = worker.begin();
    let mut transaction = match Transaction::begin(client, options).await {
        Ok(transaction) => transaction,
        Err(error) => {
            worker.shared.failed(&error);
            return false;
        }
    };
    let (start_ts, mut done) = (transaction.start_ts(), Vec::new());
    if let Some(key) = &checked {
        transaction.check_not_exists(key);
    }
    let result = match perform(&mut transaction, steps, &mut done).await {
        Ok(()) => commit(&worker.shared, transaction, crash).await,
        Err(error) => {
            tokio::spawn(transaction.rollback());
            Err(error)
        }
    };
    // Only success proves that the key was absent: an async commit does not wait for the check.
    if let Some(key) = checked.filter(|_| result.is_ok()) {
        done.push(Step::Get { key: key.into(), value: None });
    }
    let txn = Txn {
        start_ts,
        commit_ts: result.clone().ok().flatten(),
        steps: done,
        isolation: Isolation::Snapshot,
        pessimistic: options.pessimistic,
    };
    record(worker, begun, &result, Op::Txn(txn)) || result == Err(GoError::KeyExists)
}

/// Commits, and stops where the client crashes.
pub(super) async fn commit(
    shared: &Shared,
    transaction: Transaction,
    crash: Option<Crash>,
) -> Result<Option<u64>, GoError> {
    let Some(Crash::After(delay)) = crash else {
        let ending = transaction.commit().await;
        match crash {
            Some(_) => shared.go_findings.count("deaths"),
            None => drop(tokio::spawn(ending.background)),
        }
        return ending.result;
    };
    let mut result = Err(GoError::Undetermined("the client crashed".to_owned()));
    let whole = async {
        let ending = transaction.commit().await;
        result = ending.result;
        ending.background.await;
    };
    if tokio::time::timeout(delay, whole).await.is_err() {
        shared.go_findings.count("deaths");
    }
    result
}

async fn perform(
    transaction: &mut Transaction,
    steps: Vec<Planned>,
    done: &mut Vec<Step>,
) -> Result<(), GoError> {
    for step in steps {
        match step {
            Planned::List(key, element) => {
                let value = transaction.get(&key).await?.unwrap_or_default();
                // A value that is not a list shows up as an element that no transaction appended.
                let mut elements = decode_list(&value).unwrap_or_else(|| vec![u64::MAX]);
                done.push(Step::List { key: key.clone().into(), elements: elements.clone() });
                if let Some(element) = element {
                    elements.push(element);
                    transaction.put(&key, encode_list(&elements).into()).await?;
                    done.push(Step::Append { key: key.into(), element });
                }
            }
            Planned::Transfer(from, to, amount) => {
                let has = bank::amount(get(transaction, &from, done).await?.as_ref());
                let other = bank::amount(get(transaction, &to, done).await?.as_ref());
                let amount = amount.min(has);
                if amount > 0 {
                    put(transaction, from, (has - amount).to_string().into(), done).await?;
                    put(transaction, to, (other + amount).to_string().into(), done).await?;
                }
            }
            Planned::Scan(scan) => {
                let rows = transaction.scan(scan.span.clone(), scan.limit as usize, scan.reverse);
                done.push(scan.step(rows.await?));
            }
            Planned::Get(key) => drop(get(transaction, &key, done).await?),
            Planned::Put(key, value) => put(transaction, key, value, done).await?,
            Planned::Insert(key, value) => {
                transaction.insert(&key, value.clone()).await?;
                done.push(Step::Get { key: key.clone().into(), value: None });
                done.push(Step::Put { key: key.into(), value: value.into() });
            }
            Planned::Delete(key) => {
                transaction.delete(&key).await?;
                done.push(Step::Delete { key: key.into() });
            }
            Planned::Lock(key) => {
                transaction.lock(&key).await?;
                done.push(Step::Lock { key: key.into() });
            }
        }
    }
    Ok(())
}

pub(super) async fn get(
    transaction: &mut Transaction,
    key: &Bytes,
    done: &mut Vec<Step>,
) -> Result<Option<Bytes>, GoError> {
    let value = transaction.get(key).await?;
    done.push(Step::Get { key: key.clone().into(), value: value.clone().map(Blob::from) });
    Ok(value)
}

pub(super) async fn put(
    transaction: &mut Transaction,
    key: Bytes,
    value: Bytes,
    done: &mut Vec<Step>,
) -> Result<(), GoError> {
    transaction.put(&key, value.clone()).await?;
    done.push(Step::Put { key: key.into(), value: value.into() });
    Ok(())
}

/// Reads all balances with one batch get.
async fn read_accounts(worker: &mut Worker, client: &Arc<GoClient>) -> bool {
    let (options, begun) = (draw_options(worker), worker.begin());
    let read = async {
        let mut transaction = Transaction::begin(client, options).await?;
        let rows = transaction.batch_get(bank::keys().collect()).await?;
        Ok::<_, GoError>(bank::balances(transaction.start_ts(), &rows))
    };
    match read.await {
        Ok(op) => record(worker, begun, &Ok(None), op),
        Err(error) => {
            worker.shared.failed(&error);
            false
        }
    }
}

/// Records the result that client-go returns to its application. Returns true for a success.
pub(super) fn record(
    worker: &Worker,
    begun: Invocation,
    result: &Result<Option<u64>, GoError>,
    op: Op,
) -> bool {
    let outcome = match result {
        Ok(_) => Outcome::Ok,
        Err(GoError::Undetermined(_)) => Outcome::Unknown,
        Err(_) => Outcome::Failed,
    };
    if let Err(error) = result {
        worker.shared.failed(error);
    }
    commit_reads::after(worker, &op);
    worker.shared.recorder.ended(begun, outcome, op);
    outcome == Outcome::Ok
}
