//! The claim of one process on the target of a restore.
//!
//! Each transaction of a restore first reads the record of the restore, and stops unless it names this process. The
//! transactions are serializable, so none commits after the record has changed, however long its process is paused.

use std::time::Duration;

use bytes::Bytes;
use cribwork_client::{ClientError, TransactionOptions};
use cribwork_types::{KeyRange, SpanSet, Timestamp, mutant};

use crate::chain::Selection;
use crate::cluster::{Cluster, RESTORE_KEY, Scan, UnfinishedRestore, unfinished_restore};
use crate::create::keyspaces;
use crate::error::BackupError;
use crate::format::KeyKind;

/// How long the check that the target is empty may take. It visits every range, and skips deleted keys.
const EMPTY_CHECK_TIMEOUT: Duration = Duration::from_secs(60 * 60);

pub(super) struct Claim<'c> {
    cluster: &'c Cluster,
    /// The value of [`RESTORE_KEY`] while this process is the owner.
    record: Bytes,
    is_resumed: bool,
}

impl<'c> Claim<'c> {
    /// Checks that the target is empty or holds this restore, and records this process as its owner. Keys in `vacated`
    /// do not count.
    pub(super) async fn take(
        cluster: &'c Cluster,
        selection: &Selection,
        spans: Vec<KeyRange>,
        vacated: &SpanSet,
    ) -> Result<Self, BackupError> {
        let own = record(cluster, selection, spans);
        let is_resumed = cluster.retry(|| try_take(cluster, &own, vacated)).await??;
        Ok(Self { cluster, record: own.encode(), is_resumed })
    }

    /// Makes the checks of [`Self::take`], and writes nothing.
    pub(super) async fn check_target(
        cluster: &Cluster,
        selection: &Selection,
        spans: Vec<KeyRange>,
        vacated: &SpanSet,
    ) -> Result<(), BackupError> {
        let own = record(cluster, selection, spans);
        match cluster.retry(|| unfinished_restore(&cluster.client)).await? {
            Some(other) if other.is_same_restore(&own) => Ok(()),
            other => check_empty(cluster, &own, other, vacated, cluster.timestamp().await?).await,
        }
    }

    pub(super) fn is_resumed(&self) -> bool {
        self.is_resumed
    }

    /// The key and the value without which nothing may be written.
    pub(super) fn guard(&self) -> Option<(Bytes, Bytes)> {
        (!mutant!("restore-unfenced")).then(|| (RESTORE_KEY.into(), self.record.clone()))
    }

    /// Fails if this process no longer owns the restore.
    pub(super) async fn check(&self) -> Result<(), BackupError> {
        let Some((key, record)) = self.guard() else { return Ok(()) };
        let read = || async { self.cluster.client.begin().await?.get(key.clone()).await };
        match self.cluster.retry(read).await? == Some(record) {
            true => Ok(()),
            false => Err(BackupError::Superseded),
        }
    }

    /// Deletes the record, which finishes the restore.
    pub(super) async fn release(&self) -> Result<(), BackupError> {
        self.check().await?;
        let released = self.cluster.retry(|| self.try_release()).await?;
        if released { Ok(()) } else { Err(BackupError::Superseded) }
    }

    async fn try_release(&self) -> Result<bool, ClientError> {
        let transaction = self.cluster.client.begin().await?;
        match transaction.get(RESTORE_KEY).await? {
            Some(record) if record == self.record => transaction.delete(RESTORE_KEY)?,
            // No record means that an attempt with an unknown outcome has succeeded.
            other => return Ok(other.is_none()),
        }
        transaction.commit().await.map(|_| true)
    }
}

fn record(cluster: &Cluster, selection: &Selection, spans: Vec<KeyRange>) -> UnfinishedRestore {
    let (timestamp, run) = (selection.ts.get(), selection.backup.run.clone());
    UnfinishedRestore { timestamp, spans, run, owner: cluster.runtime.random_u64() }
}

/// Checks the target and writes the record in one transaction, which conflicts with any other claim in between.
/// Returns true if the restore is resumed. Only the outer error is worth a retry.
async fn try_take(
    cluster: &Cluster,
    own: &UnfinishedRestore,
    vacated: &SpanSet,
) -> Result<Result<bool, BackupError>, ClientError> {
    let options = TransactionOptions { lives_for: Some(EMPTY_CHECK_TIMEOUT), ..Default::default() };
    let transaction = cluster.client.begin_with(options).await?;
    let other = transaction.get(RESTORE_KEY).await?.as_deref().map(UnfinishedRestore::decode);
    let is_resumed = other.as_ref().is_some_and(|other| other.is_same_restore(own));
    if !is_resumed
        && let Err(error) = check_empty(cluster, own, other, vacated, transaction.start_ts()).await
    {
        return Ok(Err(error));
    }
    transaction.put(RESTORE_KEY, own.encode())?;
    transaction.commit().await.map(|_| Ok(is_resumed))
}

async fn check_empty(
    cluster: &Cluster,
    own: &UnfinishedRestore,
    other: Option<UnfinishedRestore>,
    vacated: &SpanSet,
    ts: Timestamp,
) -> Result<(), BackupError> {
    // Another restore is replaced only if it has written nothing, or its keys were deleted.
    if let Some(other) = other {
        // It may have written to keyspaces, which a restore of V1 keys does not see.
        let has_keyspaces = keyspaces::are_included(cluster, &other.spans).await?;
        let client = cluster.client.with_all_keyspaces(has_keyspaces)?;
        if first_key(&Cluster::new(&client, &cluster.runtime), &other.spans, ts).await?.is_some() {
            return Err(BackupError::Unfinished(other.to_string()));
        }
    }
    let spans = SpanSet::from_iter(own.spans.iter().cloned()).without(vacated);
    match first_key(cluster, spans.spans(), ts).await? {
        Some((keyspace, key)) => Err(BackupError::NotEmpty { keyspace, key }),
        None => Ok(()),
    }
}

/// Returns any key in `spans`, with its keyspace.
async fn first_key(
    cluster: &Cluster,
    spans: &[KeyRange],
    ts: Timestamp,
) -> Result<Option<(KeyKind, Bytes)>, BackupError> {
    for keyspace in KeyKind::ALL {
        for span in spans {
            let mut scan = Scan::new(cluster, keyspace, span.clone(), ts).with_page_bytes(Some(1));
            if let Some(row) = scan.next().await?.into_iter().flatten().next() {
                return Ok(Some((keyspace, row.key)));
            }
        }
    }
    Ok(None)
}
