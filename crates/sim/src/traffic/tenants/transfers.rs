//! A tenant's permitted transactions, through our client or the model of client-go.
//!
//! Every transfer writes a private account, and locks it before any other. That account is therefore the primary, and
//! all locks of the transfer are foreign to the other tenant.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_checker::{Isolation, Op, Step, Txn};
use cribwork_client::ClientError;
use cribwork_types::Timestamp;

use super::layout::Tenant;
use super::{check_markers, check_not_refused};
use crate::client_go::{GoClient, GoError, Transaction};
use crate::random::Random;
use crate::traffic::txn_mode::{TxnMode, commit, read_steps};
use crate::traffic::{Phase, Worker, bank, go, one_shot};

/// Percentage of transactions that only read.
const READ_PERCENT: u64 = 25;
/// Percentage of our client's transfers that are one-shot transactions.
const ONE_SHOT_PERCENT: u64 = 30;
/// Percentage of client-go's transfers under load whose client crashes before it commits.
const EARLY_CRASH_PERCENT: u64 = 5;
/// Percentage of client-go's transfers whose client is likely to crash once it has reported the outcome.
const ABANDONING_PERCENT: u64 = 25;

/// An account, and the amount that a transfer adds to it.
type Entry = (Bytes, i64);

/// One transfer, or one read of all accounts that `tenant` may read.
pub(super) async fn once(worker: &mut Worker, tenant: Tenant) -> bool {
    let reads = worker.random.chance(READ_PERCENT);
    let succeeded = match (worker.go.clone(), reads) {
        (None, true) => read(worker, tenant).await,
        (None, false) => transfer(worker, tenant).await,
        (Some(client), true) => go_read(worker, &client, tenant).await,
        (Some(client), false) => go_transfer(worker, &client, tenant).await,
    };
    let event = if reads { "tenant-reads" } else { "tenant-transfers" };
    worker.shared.tenants.lock().count(event, usize::from(succeeded));
    succeeded
}

/// A private account, followed by one or two others. The amounts add up to zero, and balances may become negative.
fn draw_entries(random: &mut Random, tenant: Tenant) -> Vec<Entry> {
    let mut entries = vec![(tenant.private.draw(random), 0)];
    for _ in 0..random.within(1..3) {
        let group = *random.pick(tenant.writes);
        let key = group.draw(random);
        let amount = random.within(1..20) as i64 * *random.pick(&[-1_i64, 1]);
        if entries.iter().all(|(other, _)| *other != key) {
            entries[0].1 -= amount;
            entries.push((key, amount));
        }
    }
    entries
}

/// Checks an error of our client.
fn check_error(worker: &Worker, tenant: Tenant, error: &ClientError) {
    use ClientError::{Conflict, Deadlock, Locked};
    let text = format!("{error:?}");
    check_not_refused(&worker.shared, tenant, &text);
    // Other errors may quote range bounds, which every user may see.
    if matches!(error, Conflict(_) | Deadlock { .. } | Locked { .. }) {
        check_markers(&worker.shared, tenant, &text);
    }
}

async fn read(worker: &mut Worker, tenant: Tenant) -> bool {
    let begun = worker.begin();
    let read = async {
        let ts = worker.client.timestamp().await?;
        let rows = worker.client.snapshot(ts).batch_get(tenant.readable()).await?;
        let steps = read_steps(tenant.readable(), &rows);
        Ok::<_, ClientError>(TxnMode::default().record(ts, None, steps))
    };
    match read.await {
        Ok(op) => worker.record(begun, &Ok(()), op),
        Err(error) => {
            check_error(worker, tenant, &error);
            worker.shared.failed(&error);
            false
        }
    }
}

async fn transfer(worker: &mut Worker, tenant: Tenant) -> bool {
    let entries = draw_entries(&mut worker.random, tenant);
    if worker.random.chance(ONE_SHOT_PERCENT) {
        return one_shot::add(worker, entries).await;
    }
    let mode = worker.mode();
    // Either all reads lock or none: otherwise a shared account could get the first lock.
    let locks = mode.locks(&mut worker.random);
    let begun = worker.begin();
    let (mut start_ts, mut done) = (Timestamp::ZERO, Vec::new());
    let moved = async {
        let transaction = worker.client.begin_with(mode.options).await?;
        start_ts = transaction.start_ts();
        for (key, amount) in &entries {
            let has = bank::balance(&transaction, &(key.clone(), locks), &mut done).await?;
            bank::set(&transaction, key, has + amount, &mut done)?;
        }
        commit(&transaction).await
    };
    let result = moved.await;
    if let Err(error) = &result {
        check_error(worker, tenant, error);
    }
    let op = mode.record(start_ts, result.as_ref().ok().copied().flatten(), done);
    worker.record(begun, &result, op)
}

async fn go_read(worker: &mut Worker, client: &Arc<GoClient>, tenant: Tenant) -> bool {
    let (options, begun) = (go::draw_options(worker), worker.begin());
    let read = async {
        let mut transaction = Transaction::begin(client, options).await?;
        let rows: Vec<_> = transaction.batch_get(tenant.readable()).await?.into_iter().collect();
        let steps = read_steps(tenant.readable(), &rows);
        Ok::<_, GoError>(TxnMode::default().record(Timestamp(transaction.start_ts()), None, steps))
    };
    match read.await {
        Ok(op) => go::record(worker, begun, &Ok(None), op),
        Err(error) => {
            worker.shared.failed(&error);
            false
        }
    }
}

async fn go_transfer(worker: &mut Worker, client: &Arc<GoClient>, tenant: Tenant) -> bool {
    let entries = draw_entries(&mut worker.random, tenant);
    let options = go::draw_options(worker);
    let abandons = worker.random.chance(ABANDONING_PERCENT);
    let crash = go::draw_crash(worker, abandons);
    let crashes_early =
        worker.shared.phase() == Phase::Load && worker.random.chance(EARLY_CRASH_PERCENT);
    let begun = worker.begin();
    let mut transaction = match Transaction::begin(client, options).await {
        Ok(transaction) => transaction,
        Err(error) => {
            worker.shared.failed(&error);
            return false;
        }
    };
    let (start_ts, mut steps) = (transaction.start_ts(), Vec::new());
    let result = match go_apply(&mut transaction, entries, &mut steps).await {
        // Its pessimistic locks stay until they expire.
        Ok(()) if crashes_early => Err(GoError::Failed("the client crashed".to_owned())),
        Ok(()) => go::commit(&worker.shared, transaction, crash).await,
        Err(error) => {
            tokio::spawn(transaction.rollback());
            Err(error)
        }
    };
    let txn = Txn {
        start_ts,
        commit_ts: result.clone().ok().flatten(),
        steps,
        isolation: Isolation::Snapshot,
        pessimistic: options.pessimistic,
    };
    go::record(worker, begun, &result, Op::Txn(txn))
}

async fn go_apply(
    transaction: &mut Transaction,
    entries: Vec<Entry>,
    done: &mut Vec<Step>,
) -> Result<(), GoError> {
    for (key, amount) in entries {
        let has = bank::amount(go::get(transaction, &key, done).await?.as_ref());
        go::put(transaction, key, (has + amount).to_string().into(), done).await?;
    }
    Ok(())
}
