//! Writes the rows of a backup to the target, in batches.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_client::bulk::{BulkError, BulkRow, BulkWriter, Expiry};
use cribwork_types::Timestamp;
use cribwork_types::keyspace::KeyspaceId;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::claim::Claim;
use super::keyspaces::KeyspacePlan;
use crate::cluster::Cluster;
use crate::error::BackupError;
use crate::format::{KeyKind, Row};
use crate::progress::Progress;
use crate::rate_limit::RateLimit;

/// A batch within both limits fits into one request, unless it crosses a range bound.
const BATCH_BYTES_MAX: u64 = 448 << 10;
const BATCH_ROWS_MAX: usize = 4096;
/// Batches of one file that are in flight at a time.
const BATCHES_IN_FLIGHT_MAX: usize = 2;

pub(super) struct Writer<'r> {
    cluster: &'r Cluster,
    claim: &'r Claim<'r>,
    keyspaces: &'r KeyspacePlan,
    rate_limit: RateLimit,
    progress: &'r dyn Progress,
    written_bytes: AtomicU64,
    expired_raw_rows: AtomicU64,
    expired_txn_rows: AtomicU64,
}

impl<'r> Writer<'r> {
    pub(super) fn new(
        cluster: &'r Cluster,
        claim: &'r Claim<'r>,
        keyspaces: &'r KeyspacePlan,
        rate_limit: RateLimit,
        progress: &'r dyn Progress,
    ) -> Self {
        Self {
            cluster,
            claim,
            keyspaces,
            rate_limit,
            progress,
            written_bytes: AtomicU64::new(0),
            expired_raw_rows: AtomicU64::new(0),
            expired_txn_rows: AtomicU64::new(0),
        }
    }

    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn expired_raw_rows(&self) -> u64 {
        self.expired_raw_rows.load(Ordering::Relaxed)
    }

    pub(super) fn expired_txn_rows(&self) -> u64 {
        self.expired_txn_rows.load(Ordering::Relaxed)
    }

    pub(super) async fn write(&self, keyspace: KeyKind, rows: &[Row]) -> Result<(), BackupError> {
        let bytes_max = self.rate_limit.request_bytes().unwrap_or(u64::MAX).min(BATCH_BYTES_MAX);
        let batches = batches(rows, bytes_max);
        let tasks = (0..batches.len()).map(|index| self.write_batch(keyspace, batches[index]));
        stream::iter(tasks).buffer_unordered(BATCHES_IN_FLIGHT_MAX).try_collect().await
    }

    async fn write_batch(&self, keyspace: KeyKind, rows: &[Row]) -> Result<(), BackupError> {
        let bytes = rows.iter().map(Row::bytes).sum();
        self.rate_limit.consume(bytes).await;
        let alive = self.alive(keyspace, rows).await?;
        // V1 keys are written as such, so that the target refuses those that a keyspace of its own would show.
        let is_in_keyspace =
            rows.first().is_some_and(|row| self.keyspaces.owns(keyspace, &row.key));
        let client = self.cluster.client.with_all_keyspaces(is_in_keyspace)?;
        let writer = BulkWriter::new(&client, keyspace.family().is_some());
        writer.guarded(self.claim.guard()).write(&alive).await.map_err(|error| match error {
            BulkError::Superseded => BackupError::Superseded,
            error => BackupError::Client(error.into()),
        })?;
        let size = |row: &BulkRow| row.key.len() + row.value.as_ref().map_or(0, Bytes::len);
        self.written_bytes
            .fetch_add(alive.iter().map(size).sum::<usize>() as u64, Ordering::Relaxed);
        let expired =
            if keyspace == KeyKind::Txn { &self.expired_txn_rows } else { &self.expired_raw_rows };
        expired.fetch_add((rows.len() - alive.len()) as u64, Ordering::Relaxed);
        self.progress.advance(bytes);
        Ok(())
    }

    /// The rows that have not expired by the cluster's clock.
    async fn alive(&self, keyspace: KeyKind, rows: &[Row]) -> Result<Vec<BulkRow>, BackupError> {
        let ts = match rows.iter().any(Row::expires) {
            true => self.cluster.timestamp().await?,
            false => Timestamp::ZERO,
        };
        let now = self.cluster.client.now();
        let expiry = |row: &Row| match (row.expires_s, row.deadline_ms) {
            (Some(at), _) => {
                Expiry::At(now.saturating_add(Duration::from_secs(at - ts.physical_ms() / 1000)))
            }
            (None, Some(at)) => Expiry::Deadline(at),
            (None, None) => Expiry::Never,
        };
        let alive = rows.iter().filter(|row| !row.is_expired_at(ts));
        let row = |row: &Row| BulkRow {
            key: row.key.clone(),
            value: Some(row.value.clone()),
            family: keyspace.family().unwrap_or_default(),
            expiry: expiry(row),
        };
        Ok(alive.map(row).collect())
    }
}

/// Divides `rows` into batches. A row above `bytes_max` is a batch of its own. No batch leaves a keyspace, whose
/// clients could not resolve its locks.
fn batches(mut rows: &[Row], bytes_max: u64) -> Vec<&[Row]> {
    let mut batches = Vec::new();
    while !rows.is_empty() {
        let (mut bytes, owner) = (0, KeyspaceId::of_key(&rows[0].key));
        let fitting = rows.iter().take(BATCH_ROWS_MAX).take_while(|row| {
            bytes += row.bytes();
            bytes <= bytes_max && KeyspaceId::of_key(&row.key) == owner
        });
        let (batch, rest) = rows.split_at(fitting.count().max(1));
        batches.push(batch);
        rows = rest;
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_respect_both_limits() {
        let lengths = |sizes: &[usize], bytes_max| {
            let row = |size: &usize| Row::new("k".into(), vec![0; size - 1].into());
            let rows: Vec<Row> = sizes.iter().map(row).collect();
            batches(&rows, bytes_max).iter().map(|batch| batch.len()).collect::<Vec<_>>()
        };
        assert_eq!(lengths(&[4, 6, 1, 30, 2, 2], 10), [2, 1, 1, 2]);
        assert_eq!(lengths(&[1; BATCH_ROWS_MAX + 1], u64::MAX), [BATCH_ROWS_MAX, 1]);
    }
}
