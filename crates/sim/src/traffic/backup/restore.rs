//! Writes new keys, backs them up, deletes them and restores them. A restore that is run again after any interruption
//! must end with exactly those keys, and a paused one must not overwrite later writes.

use std::num::NonZeroU64;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use cribwork_backup::{BackupError, CreateOptions, RestoreOptions, RestorePoint, Selection};
use cribwork_client::{Client, ClientError, KvPair};
use cribwork_types::KeyRange;
use cribwork_types::expiry::Expiry;
use tokio::time::timeout;

use super::history;
use super::storage::Views;
use crate::keys::prefixed;
use crate::traffic::{Phase, Worker, retry};

/// How long a paused restore runs on after its successor has finished.
const RESUMED_FOR: Duration = Duration::from_secs(3);
/// The number of the client that only paused restores use. A paused request could block others of the same client.
const PAUSED_CLIENT: usize = 102;
/// The deadline of the first key of each round: the year 2100, in Unix milliseconds.
const DEADLINE_MS: u64 = 4_102_444_800_000;

pub(in crate::traffic) async fn restore_own_keys(mut worker: Worker) {
    let (paused_client, mut is_done) = (worker.shared.connect(PAUSED_CLIENT).await, false);
    let mut used = Vec::new();
    while !is_done {
        let is_calm = worker.shared.phase() > Phase::Load;
        let outcome = match worker.random.chance(50) {
            true => round(&mut worker, &paused_client, &mut used).await,
            false => history::round(&mut worker, &mut used).await,
        };
        match outcome {
            Ok(()) => is_done = is_calm,
            Err(error) => worker.shared.failed(&error),
        }
        tokio::time::sleep(worker.random.millis(10..100)).await;
    }
    paused_client.wait_for_cleanup().await;
    // Only a write resolves the pessimistic locks of a failed transaction, because reads skip them.
    let lock = async || {
        let transaction = worker.client.begin().await?;
        used.iter().try_for_each(|key| transaction.lock(key.clone()))?;
        transaction.commit().await
    };
    retry(&worker.shared, lock).await;
    worker.client.wait_for_cleanup().await;
    // Reading resolves the other locks that interrupted writes have left.
    let read = async || {
        let snapshot = worker.client.snapshot(worker.client.timestamp().await?);
        snapshot.scan(KeyRange::new("kept", "kepu"), 10_000).await?;
        snapshot.scan(KeyRange::new(prefixed("kept"), prefixed("kepu")), 10_000).await
    };
    retry(&worker.shared, read).await;
    worker.finish();
}

/// The keys of one round. No other round uses them, so a round can be abandoned while a write is still in flight.
struct Data {
    span: KeyRange,
    txn: Vec<KvPair>,
    raw: Vec<KvPair>,
}

impl Data {
    fn draw(worker: &mut Worker) -> Self {
        let prefix = format!("kept{}", worker.unique());
        let mut pairs = |count: u64| -> Vec<KvPair> {
            let pair = |number| (format!("{prefix}/{number}"), worker.random.next().to_string());
            (0..count).map(pair).map(|(key, value)| (prefixed(&key), value.into())).collect()
        };
        let (txn, raw) = (pairs(8), pairs(3));
        Self {
            span: KeyRange::new(prefixed(&format!("{prefix}/")), prefixed(&format!("{prefix}0"))),
            txn,
            raw,
        }
    }

    /// Writes the transactional keys, or deletes them.
    async fn write_txn(&self, client: &Client, is_delete: bool) -> Result<(), ClientError> {
        let transaction = client.begin().await?;
        for (at, (key, value)) in self.txn.iter().cloned().enumerate() {
            match at {
                _ if is_delete => transaction.delete(key)?,
                0 => transaction.put_expiring(key, value, Expiry::At(DEADLINE_MS))?,
                _ => transaction.put(key, value)?,
            }
        }
        transaction.commit().await.map(drop)
    }

    async fn check(&self, worker: &Worker, when: &str) {
        let (client, span) = (&worker.client, || self.span.clone());
        let read = async || {
            let snapshot = client.snapshot(client.timestamp().await?);
            let txn = snapshot.scan(span(), 100).await?;
            let deadline = snapshot.get_with_deadline(self.txn[0].0.clone()).await?;
            Ok((txn, deadline.and_then(|(_, it)| it), client.raw().scan(span(), 100).await?))
        };
        let (txn, deadline, raw) = retry(&worker.shared, read).await;
        let due = SystemTime::UNIX_EPOCH + Duration::from_millis(DEADLINE_MS);
        if txn != self.txn || raw != self.raw || deadline != Some(due) {
            let what = format!("{when}, {} holds {txn:?} ({deadline:?}) and {raw:?}", self.span);
            worker.shared.backups.lock().violation("restore", what);
        }
    }
}

async fn round(
    worker: &mut Worker,
    paused_client: &Client,
    used: &mut Vec<Vec<u8>>,
) -> Result<(), BackupError> {
    let (mut data, views, client) = (Data::draw(worker), Views::new(worker), worker.client.clone());
    used.extend(data.txn.iter().map(|(key, _)| key.to_vec()));
    data.write_txn(&client, false).await?;
    client.raw().batch_put(data.raw.clone()).await?;
    if worker.shared.has_prefix && worker.shared.splits_now() && worker.random.chance(30) {
        client.split_raw([data.raw[1].0.clone()]).await?;
    }
    let file_bytes = worker.random.within(50..300) as usize;
    let spans = vec![data.span.clone()];
    let options = CreateOptions { spans, file_bytes, no_cursor: true, ..CreateOptions::default() };
    views.exact.create(&client, &options).await?;
    let selection = views.exact.select(RestorePoint::Latest).await?;
    data.write_txn(&client, true).await?;
    client.raw().delete_range(data.span.clone()).await?;

    // One row in each batch, and about 0.8 s for all of them.
    let slow =
        RestoreOptions { bytes_per_second: NonZeroU64::new(450), ..RestoreOptions::default() };
    let mut first = Box::pin(views.faulty.restore(&selection, paused_client, &slow));
    let outcome = timeout(worker.random.millis(0..1200), &mut first).await;
    // The first process has ended, is killed, or is paused.
    let paused = (outcome.is_err() && worker.random.chance(50)).then_some(first);
    match outcome {
        Ok(Ok(_)) => {
            data.check(worker, "after a restore").await;
            return Ok(());
        }
        Ok(Err(error)) if !is_caused_by_faults(&error) => {
            worker.shared.backups.lock().violation("restore", error.to_string());
        }
        _ => {}
    }
    finish(worker, &views, &selection).await;
    data.check(worker, "after a resumed restore").await;

    if let Some(paused) = paused {
        data.txn.iter_mut().for_each(|(_, value)| *value = Bytes::from_static(b"newer"));
        retry(&worker.shared, || data.write_txn(&client, false)).await;
        if let Ok(Err(BackupError::Superseded)) = timeout(RESUMED_FOR, paused).await {
            worker.shared.backups.lock().count("restores-fenced", 1);
        }
        data.check(worker, "after a paused restore went on").await;
    }
    Ok(())
}

/// Runs the restore until it is complete.
pub(super) async fn finish(worker: &mut Worker, views: &Views, selection: &Selection) {
    let range_bytes = NonZeroU64::new(200).filter(|_| worker.random.chance(10));
    let (options, shared) = (RestoreOptions { range_bytes, ..Default::default() }, &worker.shared);
    loop {
        match views.faulty.restore(selection, &worker.client, &options).await {
            Ok(restored) => {
                shared.backups.lock().count("restores", 1);
                return shared.backups.lock().count("restores-resumed", restored.resumed.into());
            }
            // An earlier attempt has finished without saying so. The caller checks that.
            Err(BackupError::NotEmpty { .. }) => return,
            Err(error) if !is_caused_by_faults(&error) => {
                return shared.backups.lock().violation("restore", error.to_string());
            }
            Err(error) => shared.failed(&error),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

pub(super) fn is_caused_by_faults(error: &BackupError) -> bool {
    use BackupError::{Client, SnapshotGone, Storage};
    matches!(error, Client(_) | Storage { .. } | SnapshotGone(_))
}
