//! Puts and deletes new keys while `follow` runs and is killed, and then restores them to a random timestamp. The result
//! must equal the snapshot that the cluster had at that timestamp.

use cribwork_backup::{BackupError, Check, CreateOptions, FollowOptions, RestorePoint};
use cribwork_client::{ClientError, KvPair};
use cribwork_types::{KeyRange, Timestamp};
use futures::future::join;
use tokio::time::{sleep, timeout};

use super::chain::{MAX_LAG, check_chain, draw_lifetime};
use super::restore::{finish, is_caused_by_faults};
use super::storage::Views;
use crate::traffic::{Worker, retry};

const KEYS: u64 = 5;
/// Runs of `follow` in a round, and transactions during each.
const RUNS: usize = 2;
const TRANSACTIONS: usize = 3;

/// The keys of one round, and snapshots of them. No other round uses the keys.
struct History {
    prefix: String,
    span: KeyRange,
    snapshots: Vec<(Timestamp, Vec<KvPair>)>,
}

impl History {
    /// Commits a few puts and deletions, and reads the snapshot at the commit timestamp or just below it.
    async fn change(&mut self, worker: &mut Worker) -> Result<(), ClientError> {
        let options = worker.mode().options;
        let transaction = worker.client.begin_with(options).await?;
        for _ in 0..3 {
            let key = format!("{}{}", self.prefix, worker.random.below(KEYS));
            match worker.random.chance(40) {
                true => transaction.delete(key)?,
                false => transaction.put(key, worker.unique().to_string())?,
            }
        }
        let commit_ts = transaction.commit().await?;
        let ts = if worker.random.chance(70) { commit_ts } else { commit_ts.prev() };
        let rows = worker.client.snapshot(ts).scan(self.span.clone(), 100).await?;
        self.snapshots.push((ts, rows));
        Ok(())
    }

    /// Changes keys while `follow` runs. That is killed after a while, or else stopped after the last change.
    async fn follow(
        &mut self,
        worker: &mut Worker,
        views: &Views,
        create: &CreateOptions,
    ) -> Result<(), ClientError> {
        let (interval, full_every) =
            (worker.random.millis(1..200), worker.random.millis(200..3000));
        let options =
            FollowOptions { create: create.clone(), interval, full_every: Some(full_every) };
        let (client, shared, lifetime) =
            (worker.client.clone(), worker.shared.clone(), draw_lifetime(worker, 800));
        let (running, stopped) = futures::channel::oneshot::channel::<()>();
        let stop = async { stopped.await.unwrap_or_default() };
        let follow = timeout(lifetime, views.faulty.follow(&client, &options, stop, |_| {}));
        let change = async {
            let _running = running;
            for _ in 0..TRANSACTIONS {
                self.change(worker).await?;
                sleep(worker.random.millis(0..80)).await;
            }
            Ok(())
        };
        let (followed, changed) = join(follow, change).await;
        if let Ok(Err(error)) = followed
            && !is_caused_by_faults(&error)
        {
            shared.backups.lock().violation("backup", format!("follow failed: {error}"));
        }
        check_chain(worker, &views.exact).await;
        changed
    }

    async fn clear(&self, worker: &Worker) -> Result<(), ClientError> {
        let transaction = worker.client.begin().await?;
        (0..KEYS).try_for_each(|number| transaction.delete(format!("{}{number}", self.prefix)))?;
        transaction.commit().await.map(drop)
    }
}

/// A round is abandoned after any failed write, which could still commit during the restore. Adds its keys to `used`.
pub(super) async fn round(worker: &mut Worker, used: &mut Vec<Vec<u8>>) -> Result<(), BackupError> {
    let (name, views) = (format!("kept{}", worker.unique()), Views::new(worker));
    used.extend((0..KEYS).map(|number| format!("{name}/{number}").into_bytes()));
    let span = KeyRange::new(format!("{name}/"), format!("{name}0"));
    let mut history =
        History { prefix: format!("{name}/"), span: span.clone(), snapshots: Vec::new() };
    let (file_bytes, max_lag) = (worker.random.within(1..100) as usize, Some(MAX_LAG));
    let options = CreateOptions {
        spans: vec![span.clone()],
        file_bytes,
        max_lag,
        ..CreateOptions::default()
    };
    history.change(worker).await?;
    views.exact.create(&worker.client, &options).await?;
    for _ in 0..RUNS {
        history.follow(worker, &views, &options).await?;
    }
    let last = views.exact.create(&worker.client, &options).await?.manifest;
    if let Some(cursor) = &last.cursor {
        worker.client.delete_cursor(cursor).await?;
    }
    // An expired cursor leaves a gap.
    let covered = views.exact.survey(Check::Presence, |_| {}).await?.covered;
    history.snapshots.retain(|(ts, _)| covered.iter().any(|it| (it.first..=it.last).contains(ts)));
    if history.snapshots.is_empty() {
        return Ok(());
    }
    let (ts, expected) = worker.random.pick(&history.snapshots);
    history.clear(worker).await?;
    restore(worker, &views, *ts).await;

    let client = &worker.client;
    let read = async || client.snapshot(client.timestamp().await?).scan(span.clone(), 100).await;
    let found = retry(&worker.shared, read).await;
    let mut results = worker.shared.backups.lock();
    results.count("restores-to-a-time", 1);
    if found != *expected {
        results.violation(
            "restore",
            format!("restored to {ts}, {span} holds {found:?}, not {expected:?}"),
        );
    }
    Ok(())
}

/// Restores to `ts`. The first attempt may be killed.
async fn restore(worker: &mut Worker, views: &Views, ts: Timestamp) {
    let selection = match views.exact.select(RestorePoint::Timestamp(ts)).await {
        Ok(selection) => selection,
        Err(error) => return worker.shared.backups.lock().violation("restore", error.to_string()),
    };
    let lifetime = draw_lifetime(worker, 600);
    if timeout(lifetime, finish(worker, views, &selection)).await.is_err() {
        finish(worker, views, &selection).await;
    }
}
