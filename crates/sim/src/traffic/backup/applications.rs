//! Backs up the keys that expire, and the logs. A full backup counts as a read at its timestamp, and an increment must
//! match the cluster's snapshots.

use cribwork_backup::{BackupError, CreateOptions};

use super::chain::{MAX_LAG, compare_random_time};
use super::restore::is_caused_by_faults;
use super::storage::Views;
use crate::traffic::Worker;
use crate::traffic::applications::{Row, Seen, keys};

const PAUSE_MAX_MS: u64 = 1500;
const FULL_PERCENT: u64 = 40;

pub(in crate::traffic) async fn back_up_applications(mut worker: Worker) {
    let views = Views::new(&mut worker);
    let once = async |worker: &mut Worker| {
        tokio::time::sleep(worker.random.millis(0..PAUSE_MAX_MS)).await;
        let Err(error) = round(worker, &views).await else { return true };
        worker.shared.failed(&error);
        if !is_caused_by_faults(&error) && !matches!(error, BackupError::Destroyed(_)) {
            worker.shared.backups.lock().violation("backup", format!("a backup failed: {error}"));
        }
        false
    };
    worker.run(once).await;
}

async fn round(worker: &mut Worker, views: &Views) -> Result<(), BackupError> {
    let options = CreateOptions {
        spans: vec![keys::span()],
        full: worker.random.chance(FULL_PERCENT),
        max_lag: Some(MAX_LAG),
        ..CreateOptions::default()
    };
    let manifest = views.exact.create(&worker.client, &options).await?.manifest;
    worker.shared.applications.lock().count("application-backups");
    if manifest.increment.is_some() {
        compare_random_time(worker, &views.exact, &manifest).await;
        return Ok(());
    }
    let mut rows = Vec::new();
    for part in &manifest.parts {
        let stored = views.exact.rows(part).await?;
        rows.extend(stored.into_iter().map(|row| Row::undated(row.key, row.value)));
    }
    let seen = Seen { by: "a backup", span: keys::span(), rows };
    worker.shared.applications.lock().saw(seen, manifest.timestamp..=manifest.timestamp);
    Ok(())
}
