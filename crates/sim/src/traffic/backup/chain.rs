//! Backs up the bank during transfers. Whatever happens to a command, every backup in the chain must be whole and have
//! the right total.

use std::collections::BTreeMap;
use std::num::{NonZeroU64, NonZeroUsize};
use std::time::Duration;

use cribwork_backup::{BackupError, CreateOptions, Manifest, PruneOptions, Repository};
use cribwork_types::KeyRange;
use tokio::time::timeout;

use super::storage::Views;
use crate::recorder::now;
use crate::traffic::{Phase, Worker, bank};

/// A backup's service safe point lasts this long without a renewal, even if clocks are off by as much again.
const HOLD_CERTAIN: Duration = Duration::from_secs(25);

pub(in crate::traffic) async fn back_up_bank(mut worker: Worker) {
    let (views, mut successes) = (Views::new(&mut worker), 0);
    while successes < 2 {
        let is_calm = worker.shared.phase() > Phase::Load;
        successes += u32::from(round(&mut worker, &views).await && is_calm);
        tokio::time::sleep(worker.random.millis(10..100)).await;
    }
    worker.finish();
}

/// Runs `create` and `prune`. Returns true if the backup succeeded.
async fn round(worker: &mut Worker, views: &Views) -> bool {
    // The accounts take about 70 bytes. Garbage collection needs seconds to pass a snapshot.
    let rates: &[u64] = if worker.shared.phase() == Phase::Load { &[0, 12, 50, 150] } else { &[0] };
    let options = CreateOptions {
        spans: vec![KeyRange::new("acct", "accu")],
        bytes_per_second: NonZeroU64::new(*worker.random.pick(rates)),
        file_bytes: worker.random.within(1..60) as usize,
    };
    let (begun, started, lifetime) = (worker.begin(), now(), draw_lifetime(worker, 1500));
    let created = timeout(lifetime, views.faulty.create(&worker.client, &options)).await;
    let is_hold_certain = now() - started < HOLD_CERTAIN
        && u128::from(worker.shared.wall_off_max_ms) < HOLD_CERTAIN.as_millis();
    let newest = check_chain(worker, &views.exact).await;
    let shared = worker.shared.clone();
    let violation = |what| shared.backups.lock().violation("backup", what);
    let manifest = match created {
        Ok(Ok(manifest)) => manifest,
        Ok(Err(error)) => {
            shared.failed(&error);
            let is_expected = match &error {
                BackupError::Client(_) | BackupError::Storage { .. } => true,
                BackupError::SnapshotGone(_) => !is_hold_certain,
                _ => false,
            };
            if !is_expected {
                violation(format!("a backup failed: {error}"));
            }
            return false;
        }
        Err(_) => return false,
    };
    if newest.as_ref() != Some(&manifest) {
        violation(format!("backup {} succeeded, but is not in the chain", manifest.number));
        return false;
    }
    let mut balances = BTreeMap::new();
    for part in &manifest.parts {
        let rows = views.exact.rows(part).await.unwrap_or_default();
        balances.extend(rows.into_iter().map(|row| (row.key, row.value)));
    }
    worker.record(begun, &Ok(()), bank::balances(manifest.timestamp, &balances));
    shared.backups.lock().count("backups", 1);

    let options = PruneOptions { keep: NonZeroUsize::new(2), ..PruneOptions::default() };
    match timeout(draw_lifetime(worker, 400), views.faulty.prune(options)).await {
        Ok(Ok(pruned)) => shared.backups.lock().count("backups-pruned", pruned.deleted.len()),
        Ok(Err(BackupError::Storage { .. })) | Err(_) => {}
        Ok(Err(error)) => violation(format!("pruning failed: {error}")),
    }
    if check_chain(worker, &views.exact).await != newest {
        violation(format!("pruning deleted the newest backup, {}", manifest.number));
    }
    true
}

/// How long a command runs before it is killed.
fn draw_lifetime(worker: &mut Worker, most_ms: u64) -> Duration {
    match worker.shared.phase() == Phase::Load && worker.random.chance(30) {
        true => worker.random.millis(0..most_ms),
        false => Duration::from_secs(3600),
    }
}

/// Verifies every backup, and returns the newest.
async fn check_chain(worker: &Worker, repository: &Repository) -> Option<Manifest> {
    let verify = async {
        let mut newest = None;
        for number in repository.numbers().await? {
            repository.verify(newest.insert(repository.manifest(number).await?)).await?;
        }
        Ok::<_, BackupError>(newest)
    };
    verify.await.unwrap_or_else(|error| {
        worker.shared.backups.lock().violation("backup", format!("the chain is broken: {error}"));
        None
    })
}
