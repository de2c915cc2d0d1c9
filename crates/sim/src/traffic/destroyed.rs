//! Destroys keys that a snapshot and two `Commit`s have used, and then goes on with all three.
//!
//! Each round has keys of its own, because an abandoned destruction may still delete later writes.

use std::sync::atomic::Ordering;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use cribwork_proto::cribwork::coordinator::change::Action;
use cribwork_proto::cribwork::coordinator::commit_response::Outcome;
use cribwork_proto::cribwork::coordinator::{Change, CommitRequest};
use cribwork_types::{KeyRange, StoreId, Timestamp};

use super::one_shot::wire::{NODE_TIMEOUT, call_node};
use super::{Worker, retry};

/// The keys of all rounds.
const KEYS: &str = "doomed";

pub(super) async fn run(worker: Worker) {
    let (shared, client) = (worker.shared.clone(), worker.client.clone());
    let own = KeyRange::prefix(format!("{KEYS}{}-", worker.process));
    // The run does not end before the destruction below.
    shared.unrecovered.fetch_add(1, Ordering::Relaxed);
    worker
        .run(async |worker: &mut Worker| {
            let outcome = round(worker).await;
            outcome.inspect_err(|error| worker.shared.failed(error)).is_ok()
        })
        .await;
    // No later writer would remove the locks of failed rounds.
    retry(&shared, || client.unsafe_destroy_range(own.clone())).await;
    shared.unrecovered.fetch_sub(1, Ordering::Relaxed);
}

/// A transaction that begins now, and adds one to each of `keys`.
async fn begin(worker: &mut Worker, keys: &[&Bytes]) -> anyhow::Result<CommitRequest> {
    let add = |key: &&Bytes| Change { key: (*key).clone(), action: Some(Action::Add(1)) };
    Ok(CommitRequest {
        read_ts: worker.client.timestamp().await?.get(),
        id: u128::from(worker.unique()).to_be_bytes().to_vec().into(),
        changes: keys.iter().map(add).collect(),
        ..Default::default()
    })
}

/// Sends `request` to any node. Returns `None` if it is refused as too old.
async fn commit(worker: &mut Worker, request: CommitRequest) -> anyhow::Result<Option<Outcome>> {
    let node = 1 + worker.random.below(worker.shared.nodes as u64) as usize;
    match call_node(&worker.shared, node, NODE_TIMEOUT, async |mut it| it.commit(request).await)
        .await
    {
        Ok(response) => response.outcome.context("a response has no outcome").map(Some),
        Err((_, code)) if code == "CW-TXN-TOO-OLD" => Ok(None),
        Err((_, code)) => Err(anyhow!("a Commit has failed: {code}")),
    }
}

/// Splits the range of `key`, moves its leadership, or does nothing.
async fn disturb(worker: &mut Worker, key: &Bytes) -> anyhow::Result<()> {
    if !worker.shared.splits_now() {
        return Ok(());
    }
    let store = StoreId(1 + worker.random.below(worker.shared.nodes as u64));
    match worker.random.below(8) {
        0 => drop(worker.client.split([key.clone()]).await?),
        1 | 2 => {
            for placed in worker.client.ranges(KeyRange::single(key), 0).await? {
                worker.client.admin().transfer_leader(placed.range.id, store).await?;
            }
        }
        _ => {}
    }
    Ok(())
}

async fn round(worker: &mut Worker) -> anyhow::Result<()> {
    let round = worker.unique();
    let prefix = format!("{KEYS}{}-{round:09}/", worker.process);
    let [job, order, paid] = ["job", "order", "paid"].map(|it| Bytes::from(prefix.clone() + it));
    disturb(worker, &order).await?;
    let repeated = begin(worker, &[&job, &paid]).await?;
    commit(worker, repeated.clone()).await?.context("the first Commit is too old")?;
    let mut stale = begin(worker, &[&order]).await?;
    stale.read_keys.push(job.clone());
    let old = worker.client.snapshot(Timestamp(stale.read_ts));
    // This also resolves the first transaction's locks, whose primary is about to go.
    let before = old.batch_get([job.clone(), paid.clone()]).await?;
    worker.client.unsafe_destroy_range(KeyRange::single(&job)).await?;
    disturb(worker, &job).await?;

    let shared = worker.shared.clone();
    let check = |holds: bool, what: String| {
        if !holds {
            shared.rows.lock().violation("destroyed", format!("{prefix}: {what}"));
        }
    };
    check(before.len() == 2, format!("a Commit has left {before:?}"));
    let outcome = commit(worker, repeated).await?;
    check(outcome.is_none(), format!("a repeat without its receipt got {outcome:?}"));
    let outcome = commit(worker, stale).await?;
    check(outcome.is_none(), format!("a Commit that had read a destroyed key got {outcome:?}"));
    let read = old.get(job).await;
    check(read.is_err(), format!("an older snapshot has read {read:?}"));
    let new = worker.client.snapshot(worker.client.timestamp().await?);
    let left = new.scan(KeyRange::prefix(&prefix), 9).await?;
    check(left == [(paid, Bytes::from("1"))], format!("the keys are {left:?}"));
    shared.rows.lock().count("destructions", 1);
    Ok(())
}
