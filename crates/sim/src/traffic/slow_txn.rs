//! Long-running transactions on rarely accessed keys.
//!
//! In the other workloads, an abandoned lock is resolved almost at once, and no snapshot lives long enough to span a GC
//! or a leader change.

use std::ops::Range;

use bytes::Bytes;
use cribwork_client::{ClientError, Transaction};
use cribwork_types::{KeyRange, StoreId, key};

use super::txn_mode::{TxnMode, commit, read_steps};
use super::{Phase, Worker, register};
use crate::recorder::Invocation;

const PAIRS: Range<u64> = 0..16;
/// How long a slow reader waits, milliseconds. GC needs a few store heartbeats to advance.
const READ_DELAY_MS: Range<u64> = 1000..5000;
/// Added to a worker's process number for its slow transaction, because a process runs one operation at a time.
const SLOW_PROCESS: u64 = 500;

/// Two keys at opposite ends of the keyspace. The first is the primary of a transaction that writes both.
fn pair(number: u64) -> [Bytes; 2] {
    ["a", "z"].map(|end| format!("{end}-slow{number}").into())
}

pub(super) fn keys() -> impl Iterator<Item = Bytes> {
    PAIRS.flat_map(pair)
}

#[derive(Clone, Copy)]
enum Access {
    Read,
    Write,
}

/// Writes a pair, then runs a slow transaction on it that another transaction overtakes.
pub(super) async fn once(worker: &mut Worker) -> bool {
    let keys = pair(worker.random.within(PAIRS));
    let is_written = run_fast(worker, Access::Write, &keys).await;
    if !is_written || worker.shared.phase() >= Phase::Recovery {
        return is_written;
    }
    let begun = Invocation::new(worker.process + SLOW_PROCESS, false);
    let Ok(slow) = worker.client.begin().await else { return false };
    let primary = &keys[..1];
    if worker.random.chance(40) {
        // The version that the slow transaction will read becomes garbage, as does the commit record that decides the
        // other key.
        run_fast(worker, Access::Write, primary).await;
        tokio::time::sleep(worker.random.millis(READ_DELAY_MS)).await;
        return finish(worker, begun, &slow, Access::Read, &keys).await;
    }
    // The slow transaction must commit above a read that the new leader has not seen.
    run_fast(worker, Access::Read, primary).await;
    if let Err(error) = transfer_leader(worker, &keys[0]).await {
        worker.shared.failed(&error);
    }
    finish(worker, begun, &slow, Access::Write, primary).await
}

/// Commits a transaction after a read at the commit timestamp of a younger one, and reads its key at once. The store
/// commits it above that read, and the oracle has issued no timestamp since the younger one began.
pub(super) async fn overtaken(worker: &mut Worker) -> bool {
    let number = worker.random.within(PAIRS);
    let ([own, _], [other, _]) = (pair(number), pair((number + 1) % PAIRS.end));
    let (own, begun) = ([own], Invocation::new(worker.process + SLOW_PROCESS, false));
    let Ok(slow) = worker.client.begin().await else { return false };
    let is_overtaken = run_fast(worker, Access::Write, &[other]).await;
    // The read at that commit is on its way. Operations that touch in time count as concurrent.
    tokio::time::sleep(worker.random.millis(1..6)).await;
    let is_written = finish(worker, begun, &slow, Access::Write, &own).await;
    tokio::time::sleep(worker.random.millis(1..2)).await;
    read_now(worker, &own).await && is_overtaken && is_written
}

/// Reads `keys` at a new timestamp. Unlike a transaction's start, that is not compared with the client's own commits.
async fn read_now(worker: &mut Worker, keys: &[Bytes]) -> bool {
    let begun = worker.begin();
    let Ok(ts) = worker.client.timestamp().await else { return false };
    let Ok(rows) = worker.client.snapshot(ts).batch_get(keys.to_vec()).await else { return false };
    let op = TxnMode::default().record(ts, None, read_steps(keys.to_vec(), &rows));
    worker.record(begun, &Ok(()), op)
}

/// Transfers leadership of the range of `plain` to a random store.
async fn transfer_leader(worker: &mut Worker, plain: &Bytes) -> Result<(), ClientError> {
    let to = StoreId(worker.random.below(worker.shared.nodes as u64) + 1);
    let ranges = worker.client.ranges(KeyRange::all(), 0).await?;
    match ranges.iter().find(|placed| placed.range.span.contains(&key::encode(plain))) {
        Some(placed) => worker.client.admin().transfer_leader(placed.range.id, to).await,
        None => Ok(()),
    }
}

async fn run_fast(worker: &mut Worker, access: Access, keys: &[Bytes]) -> bool {
    let begun = worker.begin();
    let Ok(transaction) = worker.client.begin().await else { return false };
    finish(worker, begun, &transaction, access, keys).await
}

/// Reads or writes `keys`, commits, and records the transaction.
async fn finish(
    worker: &mut Worker,
    begun: Invocation,
    transaction: &Transaction,
    access: Access,
    keys: &[Bytes],
) -> bool {
    let mut done = Vec::new();
    let run = async {
        for key in keys {
            match access {
                Access::Read => register::get(transaction, key, false, &mut done).await?,
                Access::Write => register::put(transaction, key, worker.unique(), &mut done)?,
            }
        }
        commit(transaction).await
    };
    let result = run.await;
    let commit_ts = result.as_ref().ok().copied().flatten();
    let op = TxnMode::default().record(transaction.start_ts(), commit_ts, done);
    worker.record(begun, &result, op)
}
