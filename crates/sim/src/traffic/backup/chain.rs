//! Backs up the bank during transfers. Whatever happens to a command, every backup in the chain must be whole and
//! match the bank, and the chain's cursor must not be ahead of it.

use std::collections::BTreeMap;
use std::num::{NonZeroU64, NonZeroUsize};
use std::time::Duration;

use cribwork_backup::{
    Backup, BackupError, Check, CreateOptions, Created, FullReason, Manifest, PruneOptions,
    Reporter, Repository, RestorePoint,
};
use cribwork_checker::Op;
use cribwork_types::{KeyRange, Timestamp};
use tokio::time::timeout;

use super::restore::is_caused_by_faults;
use super::storage::Views;
use crate::keys::{numbered, prefixed};
use crate::recorder::now;
use crate::traffic::{Phase, Worker, bank};

/// A backup's service safe point lasts this long without a renewal, even if clocks are off by as much again.
const HOLD_CERTAIN: Duration = Duration::from_secs(25);
/// A backup with a rate limit is killed after this long. One that resumes another adds an increment, which can take
/// longer than the workers have to recover.
const SLOW_LIFETIME_MAX: Duration = Duration::from_secs(40);
const REPORT_LIFETIME: Duration = Duration::from_secs(1);
/// Short, so that the cursors of killed backups do not stop garbage collection for the rest of the run.
pub(super) const MAX_LAG: Duration = Duration::from_secs(4);

pub(in crate::traffic) async fn back_up_bank(mut worker: Worker) {
    let (views, mut successes) = (Views::new(&mut worker), 0);
    while successes < 2 {
        let is_calm = worker.shared.phase() > Phase::Load;
        successes += u32::from(round(&mut worker, &views).await && is_calm);
        tokio::time::sleep(worker.random.millis(10..100)).await;
    }
    worker.finish();
}

fn draw_options(worker: &mut Worker) -> CreateOptions {
    // Without a cursor, only the backup's own service safe point protects its snapshot.
    let no_cursor = worker.random.chance(35);
    let rates: &[u64] = match (worker.shared.phase(), no_cursor) {
        // The accounts take about 70 bytes for each `scale`. Garbage collection needs seconds to pass a snapshot.
        (Phase::Load, true) => &[0, 12, 50, 150],
        // An increment has all transfers, which take minutes at those rates.
        (Phase::Load, false) => &[0, 1000],
        _ => &[0],
    };
    let scale = (numbered("acct", 0).len() as u64).div_ceil(8);
    CreateOptions {
        spans: vec![KeyRange::new(prefixed("acct"), prefixed("accu"))],
        bytes_per_second: NonZeroU64::new(*worker.random.pick(rates) * scale),
        file_bytes: worker.random.within(1..60) as usize,
        full: worker.random.chance(25),
        no_cursor,
        max_lag: Some(MAX_LAG),
    }
}

/// Runs `create` and `prune`. Returns true if the backup succeeded.
async fn round(worker: &mut Worker, views: &Views) -> bool {
    let options = draw_options(worker);
    tracing::debug!(?options, "a backup begins");
    let (begun, started, lifetime) = (worker.begin(), now(), draw_lifetime(worker, 1500));
    let lifetime = options.bytes_per_second.map_or(lifetime, |_| lifetime.min(SLOW_LIFETIME_MAX));
    let created = timeout(lifetime, views.faulty.append(&worker.client, &options)).await;
    let is_hold_certain = now() - started < HOLD_CERTAIN
        && u128::from(worker.shared.wall_off_max_ms) < HOLD_CERTAIN.as_millis();
    let newest = check_chain(worker, &views.exact).await;
    let shared = worker.shared.clone();
    let violation = |what| shared.backups.lock().violation("backup", what);
    let (resumed, created) = match created {
        Ok(Ok((resumed, newest))) => {
            report(worker, &views.exact, &options.spans, &newest).await;
            (resumed, newest.created)
        }
        Ok(Err(error)) => {
            shared.failed(&error);
            let is_expected = match &error {
                BackupError::Client(_) | BackupError::Storage { .. } => true,
                BackupError::SnapshotGone(_) => !is_hold_certain,
                // The timestamp of destroyed history covers a whole range.
                BackupError::Destroyed(_) => true,
                _ => false,
            };
            if !is_expected {
                violation(format!("a backup failed: {error}"));
            }
            return false;
        }
        Err(_) => return false,
    };
    let manifest = created.manifest;
    if newest.as_ref() != Some(&manifest) {
        violation(format!("backup {} succeeded, but is not in the chain", manifest.number));
        return false;
    }
    match created.full_reason {
        None => shared.backups.lock().count("increments", 1),
        Some(FullReason::Damaged(why)) => violation(format!("the chain was found broken: {why}")),
        Some(_) => {
            worker.record(begun, &Ok(()), balances(&views.exact, &manifest).await);
        }
    }
    shared.backups.lock().count("backups", 1);
    if let Some(Backup { created: Created { manifest: full, .. }, .. }) = resumed {
        shared.backups.lock().count("backups-resumed", 1);
        compare(worker, &views.exact, full.ts()).await;
    }
    compare_random_time(worker, &views.exact, &manifest).await;
    prune(worker, views).await;
    if check_chain(worker, &views.exact).await != newest {
        violation(format!("pruning deleted the newest backup, {}", manifest.number));
    }
    true
}

/// Reports a backup to the cluster. Its record must have the chain's windows, although earlier reports were lost.
async fn report(worker: &Worker, repository: &Repository, keys: &[KeyRange], backup: &Backup) {
    let recorded = async {
        let reporter = Reporter::new(worker.client.clone(), "bank");
        reporter.succeeded(repository, keys, backup).await.ok()?;
        // A delayed report of an earlier backup may replace this one.
        let chain = worker.client.backup_chains().await.ok()?.pop()?;
        let is_own = chain.newest?.ts == backup.created.manifest.timestamp;
        chain.coverage.filter(|_| is_own)
    };
    let Ok(Some(recorded)) = timeout(REPORT_LIFETIME, recorded).await else { return };
    let Ok(survey) = repository.survey(Check::Presence, |_| {}).await else { return };
    let covered = survey.covered.iter().map(|it| (it.first.get(), it.last.get()));
    let mut results = worker.shared.backups.lock();
    results.count("backups-reported", 1);
    if !recorded.windows.iter().map(|it| (it.first_ts, it.last_ts)).eq(covered) {
        results.violation("backup", format!("the cluster has {recorded:?} for {survey:?}"));
    }
}

/// The balances in a full backup.
async fn balances(repository: &Repository, manifest: &Manifest) -> Op {
    let mut balances = BTreeMap::new();
    for part in &manifest.parts {
        let rows = repository.rows(part).await.unwrap_or_default();
        balances.extend(rows.into_iter().map(|row| (row.key, row.value)));
    }
    bank::balances(manifest.timestamp, &balances)
}

/// Compares the state at a timestamp within an increment with the cluster's snapshot, if that still exists.
pub(super) async fn compare_random_time(
    worker: &mut Worker,
    repository: &Repository,
    manifest: &Manifest,
) {
    let Some(increment) = &manifest.increment else { return };
    let ts = Timestamp(worker.random.within(increment.from + 1..manifest.timestamp + 1));
    compare(worker, repository, ts).await;
}

async fn compare(worker: &Worker, repository: &Repository, ts: Timestamp) {
    let compare = async {
        let selection = repository.select(RestorePoint::Timestamp(ts)).await?;
        repository.verify_against(&selection, &worker.client).await
    };
    match compare.await {
        Ok(()) => worker.shared.backups.lock().count("increments-compared", 1),
        Err(error) if is_caused_by_faults(&error) => worker.shared.failed(&error),
        Err(error) => worker.shared.backups.lock().violation("backup", format!("at {ts}, {error}")),
    }
}

async fn prune(worker: &mut Worker, views: &Views) {
    let shared = worker.shared.clone();
    let violation = |what| shared.backups.lock().violation("backup", what);
    let options = PruneOptions { keep: NonZeroUsize::new(2), ..PruneOptions::default() };
    match timeout(draw_lifetime(worker, 400), views.faulty.prune(options)).await {
        Ok(Ok(pruned)) => shared.backups.lock().count("backups-pruned", pruned.deleted.len()),
        Ok(Err(BackupError::Storage { .. })) | Err(_) => {}
        Ok(Err(error)) => violation(format!("pruning failed: {error}")),
    }
}

/// How long a command runs before it is killed.
pub(super) fn draw_lifetime(worker: &mut Worker, most_ms: u64) -> Duration {
    match worker.shared.phase() == Phase::Load && worker.random.chance(30) {
        true => worker.random.millis(0..most_ms),
        false => Duration::from_secs(3600),
    }
}

/// Verifies every backup and the cursor, and returns the newest backup.
pub(super) async fn check_chain(worker: &Worker, repository: &Repository) -> Option<Manifest> {
    let violation = |what| worker.shared.backups.lock().violation("backup", what);
    let mut newest = None;
    let survey = repository.survey(Check::Content, |entry| newest = Some(entry.manifest.clone()));
    if let Some(error) = survey.await.map_or_else(Some, |mut survey| survey.problems.pop()) {
        violation(format!("the chain is broken: {error}"));
        return None;
    }
    let newest = newest?;
    let cursors = worker.client.cursors().await.unwrap_or_default();
    let own = cursors.iter().find(|cursor| newest.cursor.as_ref() == Some(&cursor.name));
    if let Some(cursor) = own.filter(|cursor| cursor.position.ts > newest.ts()) {
        let (at, end) = (cursor.position.ts, newest.ts());
        violation(format!("the cursor is at {at}, but the chain ends at {end}"));
    }
    Some(newest)
}
