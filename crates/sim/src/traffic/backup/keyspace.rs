//! Deletes a keyspace that a chain covers, and restores it to a time before that. The chain must go on without a gap, and
//! each of its backups must equal the cluster.

use std::time::Duration;

use bytes::Bytes;
use cribwork_backup::{BackupError, CreateOptions, FullReason, Repository, RestorePoint};
use cribwork_client::{Client, ClientError, OneShot};
use cribwork_types::KeyRange;

use super::restore::{finish, is_caused_by_faults};
use super::storage::Views;
use crate::traffic::Worker;

/// Long enough for a round, and short enough for the cursor of a failed one.
const MAX_LAG: Duration = Duration::from_secs(10);

/// Runs one round. Returns true if it was completed.
pub(in crate::traffic) async fn delete_and_restore_keyspace(worker: &mut Worker) -> bool {
    let name = format!("tenant{}", worker.unique());
    let outcome = Box::pin(round(worker, &name)).await;
    match &outcome {
        Ok(()) => {}
        Err(error) if is_caused_by_faults(error) => worker.shared.failed(error),
        Err(error) => violation(worker, format!("keyspace {name}: {error}")),
    }
    outcome.is_ok()
}

fn violation(worker: &Worker, what: String) {
    worker.shared.backups.lock().violation("deleted-keyspace", what);
}

async fn put(client: &Client, key: &str) -> Result<(), ClientError> {
    client.apply(&OneShot::new().put(key, "value")).await.map(drop)
}

/// Extends the chain. Returns true if the new backup is an increment.
async fn extend(
    worker: &Worker,
    repository: &Repository,
    options: &CreateOptions,
) -> Result<bool, BackupError> {
    let (_, backup) = Box::pin(repository.append(&worker.client, options)).await?;
    if backup.created.full_reason == Some(FullReason::HistoryDestroyed) {
        violation(worker, format!("the chain of {:?} has lost its history", options.spans));
    }
    Ok(backup.created.full_reason.is_none())
}

async fn round(worker: &mut Worker, name: &str) -> Result<(), BackupError> {
    let (views, client) = (Views::new(worker), worker.client.clone());
    client.create_keyspace(name).await?;
    let (inside, id) = client.enter_keyspace(name).await?;
    let spans = id.spans().to_vec();
    let options = CreateOptions { spans, max_lag: Some(MAX_LAG), ..CreateOptions::default() };
    put(&inside, "a").await?;
    extend(worker, &views.exact, &options).await?;
    if worker.shared.splits_now() && worker.random.chance(30) {
        inside.split(["m"]).await?;
    }
    put(&inside, "n").await?;
    let before = RestorePoint::Timestamp(client.timestamp().await?);
    put(&inside, "z").await?;
    client.delete_keyspace(name).await?;
    // The restore sometimes finds the keys freed, and sometimes has to wait for that.
    tokio::time::sleep(worker.random.millis(0..1500)).await;
    if !extend(worker, &views.exact, &options).await? {
        return Ok(());
    }
    let selection = views.exact.select(before).await?;
    finish(worker, &views, &selection).await;
    let rows = inside.snapshot(client.timestamp().await?).scan(KeyRange::all(), 9).await?;
    let keys: Vec<Bytes> = rows.into_iter().map(|(key, _)| key).collect();
    if keys != ["a", "n"] {
        violation(worker, format!("keyspace {name} was restored with {keys:?}"));
    }
    extend(worker, &views.exact, &options).await?;
    let newest = views.exact.select(RestorePoint::Latest).await?;
    Box::pin(views.exact.verify_against(&newest, &client)).await?;
    worker.shared.backups.lock().count("keyspaces-restored", 1);
    Ok(())
}
