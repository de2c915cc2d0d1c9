//! Copies whole keyspaces into data files.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cribwork_types::{KeyRange, Timestamp, key, mutant};

use super::job::Job;
use super::run::Run;
use crate::cluster::{Cluster, Scan};
use crate::error::BackupError;
use crate::format::journal::Entry;
use crate::format::rows::FileWriter;
use crate::format::{Digest, Keyspace, MANIFEST_BYTES_MAX, Part, Row, spans};
use crate::repository::concurrently;

/// The ranges are divided into this many groups, each of which one task scans. There are more groups than concurrent
/// tasks, because their sizes differ.
const GROUPS_MAX: usize = 16;

/// Copies the job's spans of `keyspaces`, and returns parts that tile them. Transactional keys are read at `ts`. A
/// resumed run copies only what it lacks.
pub(super) async fn copy(
    job: &Job<'_>,
    run: &Run<'_>,
    keyspaces: &[Keyspace],
    ts: Timestamp,
) -> Result<Vec<Part>, BackupError> {
    let bounds = group_bounds(&job.cluster, &job.spans).await?;
    let copier = Copier { job, run, ts, manifest_bytes: AtomicU64::new(0) };
    let (mut parts, mut groups) = (Vec::new(), Vec::new());
    for keyspace in keyspaces {
        let kept = copier.inherited(*keyspace).await?;
        for gap in spans::without(&job.spans, kept.iter().map(|part| &part.span)) {
            groups.extend(spans::divide(&gap, &bounds).into_iter().map(|span| (*keyspace, span)));
        }
        parts.extend(kept);
    }
    let copied = concurrently(&groups, |(keyspace, span)| copier.copy(*keyspace, span.clone()));
    parts.extend(copied.await?.into_iter().flatten());
    parts.sort_by_key(|part| (part.keyspace as u8, part.span.start.clone()));
    Ok(parts)
}

/// The state that the tasks of one run share.
struct Copier<'r> {
    job: &'r Job<'r>,
    run: &'r Run<'r>,
    ts: Timestamp,
    /// The size of the files' entries in the manifest.
    manifest_bytes: AtomicU64,
}

impl Copier<'_> {
    /// The parts of earlier processes that are still valid, ascending and disjoint.
    async fn inherited(&self, keyspace: Keyspace) -> Result<Vec<Part>, BackupError> {
        let mut parts = Vec::new();
        for entry in self.run.inherited.iter().flatten() {
            match entry {
                Entry::Part(part) if part.keyspace == keyspace => parts.push(part.clone()),
                _ => {}
            }
        }
        let checked = concurrently(&parts, |part| self.if_current(part)).await?;
        let mut parts: Vec<&Part> = checked.into_iter().flatten().collect();
        parts.sort_by_key(|part| (&part.span.start, part.file.as_ref().map(|file| &file.name)));
        // Several processes may have copied the same keys.
        parts.dedup_by(|later, earlier| earlier.span.overlaps(&later.span));
        for part in &parts {
            self.count(part)?;
            self.job.repository.progress.advance(part.file.as_ref().map_or(0, |file| file.bytes));
        }
        Ok(parts.into_iter().cloned().collect())
    }

    /// `None` if the keys of `part` may have changed. Raw keys have no snapshot, so they are read and compared.
    async fn if_current<'p>(&self, part: &'p Part) -> Result<Option<&'p Part>, BackupError> {
        let (cluster, Some(file)) = (&self.job.cluster, &part.file) else { return Ok(None) };
        if part.keyspace == Keyspace::Txn || mutant!("resumed-raw-keys-stale") {
            return Ok(Some(part));
        }
        // The digest says nothing about rows that expire.
        if file.digest.rows != file.rows {
            return Ok(None);
        }
        let mut scan = Scan::new(cluster, part.keyspace, part.span.clone(), self.ts)
            .with_page_bytes(self.job.rate_limit.request_bytes());
        let mut found = Digest::default();
        while let Some(rows) = scan.next().await? {
            rows.iter().for_each(|row| found.add(&row.key, &row.value));
            if found.rows > file.rows || rows.iter().any(|row| row.expires_s.is_some()) {
                return Ok(None);
            }
            self.job.rate_limit.consume(rows.iter().map(Row::bytes).sum()).await;
        }
        Ok(Some(part).filter(|_| found == file.digest))
    }

    /// Copies one span into files, and returns parts that tile it.
    async fn copy(&self, keyspace: Keyspace, span: KeyRange) -> Result<Vec<Part>, BackupError> {
        let ts = match mutant!(BackupMixesSnapshots) {
            true => self.job.cluster.timestamp().await?,
            false => self.ts,
        };
        let Some(occupied) = self.job.cluster.occupied_part(keyspace, &span).await? else {
            return Ok(vec![Part { keyspace, span, file: None }]);
        };
        let mut scan = Scan::new(&self.job.cluster, keyspace, occupied, ts)
            .with_page_bytes(self.job.rate_limit.request_bytes());
        let (mut parts, mut start, mut writer) = (Vec::new(), span.start, None::<FileWriter>);
        while let Some(rows) = scan.next().await? {
            for row in &rows {
                if let Some(full) =
                    writer.take_if(|writer| writer.is_full(self.job.options.file_bytes))
                {
                    // A copy, because the key would keep its whole page in memory.
                    let end = Bytes::copy_from_slice(&row.key);
                    let span = KeyRange::new(std::mem::replace(&mut start, end.clone()), end);
                    parts.push(self.store(keyspace, span, Some(full)).await?);
                }
                writer.get_or_insert_with(FileWriter::new).add(row);
            }
            let bytes = rows.iter().map(Row::bytes).sum();
            self.job.repository.progress.advance(bytes);
            self.job.rate_limit.consume(bytes).await;
        }
        parts.push(self.store(keyspace, KeyRange::new(start, span.end), writer).await?);
        Ok(parts)
    }

    async fn store(
        &self,
        keyspace: Keyspace,
        span: KeyRange,
        writer: Option<FileWriter>,
    ) -> Result<Part, BackupError> {
        let Some(writer) = writer else { return Ok(Part { keyspace, span, file: None }) };
        let file = self.job.repository.store(writer.finish(self.run.next_file())).await?;
        let part = Part { keyspace, span, file: Some(file) };
        self.run.record(Entry::Part(part.clone())).await?;
        self.count(&part)?;
        Ok(part)
    }

    /// Fails as soon as the parts would not fit into a manifest.
    fn count(&self, part: &Part) -> Result<(), BackupError> {
        let bytes = part.encoded_bytes();
        match self.manifest_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > MANIFEST_BYTES_MAX {
            true => Err(BackupError::TooLarge),
            false => Ok(()),
        }
    }
}

/// Ascending user keys that divide the ranges of `spans` into groups. The choice affects only the speed.
async fn group_bounds(cluster: &Cluster, spans: &[KeyRange]) -> Result<Vec<Bytes>, BackupError> {
    let ranges = cluster.retry(|| cluster.client.ranges(KeyRange::all(), 0)).await?;
    let starts = ranges.iter().filter_map(|it| key::decode(&it.range.span.start).ok());
    let mut starts: Vec<Bytes> =
        starts.filter(|key| spans.iter().any(|span| span.contains(key))).map(Bytes::from).collect();
    starts.sort_unstable();
    starts.dedup();
    let step = starts.len().div_ceil(GROUPS_MAX).max(1);
    Ok(starts.into_iter().skip(step - 1).step_by(step).collect())
}
