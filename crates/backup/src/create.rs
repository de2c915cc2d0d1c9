//! Takes a full backup.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cribwork_client::Client;
use cribwork_types::{KeyRange, Timestamp, key, mutant};

use crate::cluster::{Cluster, RESTORE_KEY, Scan, UnfinishedRestore};
use crate::error::BackupError;
use crate::format::rows::{FILE_BYTES, FileWriter};
use crate::format::{FORMAT, Keyspace, MANIFEST_BYTES_MAX, Manifest, Part, Row, names, spans};
use crate::progress::Stage;
use crate::rate_limit::RateLimit;
use crate::repository::{Repository, concurrently};
use crate::storage::StorageError;

/// The ranges are divided into this many groups, each of which one task scans. There are more groups than concurrent
/// tasks, because their sizes differ.
const GROUPS_MAX: usize = 16;

/// Options of [`Repository::create`].
#[derive(Clone, Debug)]
pub struct CreateOptions {
    /// The user keys to back up.
    pub spans: Vec<KeyRange>,
    /// Limits the bytes of keys and values that are read.
    pub bytes_per_second: Option<NonZeroU64>,
    /// The bytes of keys and values after which a new file begins; at most 16 MiB.
    pub file_bytes: usize,
}

impl Default for CreateOptions {
    fn default() -> Self {
        Self { spans: vec![KeyRange::all()], bytes_per_second: None, file_bytes: FILE_BYTES }
    }
}

impl Repository {
    /// Backs up a snapshot of the transactional keys and the current raw keys, and returns the new manifest.
    ///
    /// # Errors
    /// [`BackupError`]. The chain then has either no new backup or, if writing the manifest failed, possibly a whole
    /// one.
    pub async fn create(
        &self,
        client: &Client,
        options: &CreateOptions,
    ) -> Result<Manifest, BackupError> {
        let (cluster, spans) =
            (Cluster::new(client, &self.runtime), spans::normalize(&options.spans));
        if spans.is_empty() {
            return Err(BackupError::NotCovered("no keys are selected".to_owned()));
        }
        let cluster_id = cluster.retry(|| client.cluster_id()).await?.get();
        let number = self.next_number(cluster_id, &spans).await?;
        let settings = settings(&cluster).await?;
        let hold = cluster.hold_now().await?;
        let ts = hold.ts();
        let hold = Some(hold).filter(|_| !mutant!(BackupWithoutHold));
        let run = names::run(ts.get(), self.runtime.random_u64() as u32);
        let mut manifest = Manifest {
            format: FORMAT,
            number,
            cluster_id,
            timestamp: ts.get(),
            run,
            spans,
            settings,
            parts: Vec::new(),
        };
        let copied = self.write_data(&cluster, &mut manifest, options).await;
        if let Some(hold) = hold {
            hold.release().await;
        }
        let error = match copied {
            Ok(()) => match self.commit(&manifest).await {
                Ok(()) => return Ok(manifest),
                // The manifest may exist, so its files must stay.
                Err(error @ BackupError::Storage { .. }) => return Err(error),
                Err(error) => error,
            },
            Err(error) => error,
        };
        self.discard(&manifest.run).await;
        Err(error)
    }

    /// Checks that the chain belongs to this cluster and these spans, and returns the number of its next backup.
    async fn next_number(&self, cluster_id: u64, spans: &[KeyRange]) -> Result<u64, BackupError> {
        let numbers = self.numbers().await?;
        for number in numbers.iter().rev() {
            let why = match self.manifest(*number).await {
                Ok(last) if last.cluster_id != cluster_id => {
                    format!("of cluster {}, and this is cluster {cluster_id}", last.cluster_id)
                }
                Ok(last) if last.spans != spans => {
                    format!(
                        "of {}, not of {}",
                        spans::describe(&last.spans),
                        spans::describe(spans)
                    )
                }
                Ok(_) => break,
                // A damaged backup is a reason to take a new one.
                Err(error) if error.is_defect() => {
                    tracing::warn!(%error, "an earlier backup is unusable");
                    continue;
                }
                Err(error) => return Err(error),
            };
            return Err(BackupError::OtherSource(format!("the location holds backups {why}")));
        }
        match numbers.last() {
            Some(&names::NUMBER_MAX) => Err(BackupError::damaged(
                names::CHAIN,
                "it has a file with the highest possible number",
            )),
            last => Ok(last.map_or(1, |last| last + 1)),
        }
    }

    /// Writes all data files, and lists them in `manifest`.
    async fn write_data(
        &self,
        cluster: &Cluster,
        manifest: &mut Manifest,
        options: &CreateOptions,
    ) -> Result<(), BackupError> {
        if manifest.number == 1 {
            self.probe(&manifest.run).await?;
        }
        refuse_unfinished_restore(cluster, manifest).await?;
        let bounds = group_bounds(cluster, &manifest.spans).await?;
        self.progress.begin(Stage::BackUp, None);
        let copier = Copier {
            repository: self,
            cluster,
            run: &manifest.run,
            ts: manifest.ts(),
            file_bytes: options.file_bytes,
            rate_limit: RateLimit::new(self.runtime.clone(), options.bytes_per_second),
            files: AtomicU64::new(0),
            manifest_bytes: AtomicU64::new(0),
        };
        let mut groups = Vec::new();
        for keyspace in Keyspace::ALL {
            let spans = manifest.spans.iter().flat_map(|span| spans::divide(span, &bounds));
            groups.extend(spans.map(|span| (keyspace, span)));
        }
        let parts = concurrently(&groups, |(keyspace, span)| copier.copy(*keyspace, span.clone()));
        let mut parts: Vec<Part> = parts.await?.into_iter().flatten().collect();
        parts.sort_by_key(|part| (part.keyspace as u8, part.span.start.clone()));
        manifest.parts = parts;
        // A manifest that a restore would reject must not look like a backup.
        let name = names::manifest(manifest.number);
        manifest.validate(manifest.number).map_err(|why| BackupError::damaged(&name, why))?;
        self.check_presence(manifest).await?;
        // A slow run could otherwise take a number that other runs have used and pruned.
        match self.numbers().await?.last() {
            Some(last) if *last >= manifest.number => Err(BackupError::Concurrent),
            _ => Ok(()),
        }
    }

    /// Fails if the storage overwrites files, as some S3-compatible stores do.
    async fn probe(&self, run: &str) -> Result<(), BackupError> {
        let name = names::probe(run);
        self.write(&name, Bytes::from_static(b"1")).await?;
        match self.storage.create(&name, Bytes::from_static(b"2")).await {
            Ok(()) => return Err(BackupError::Overwrites),
            Err(StorageError::Exists) => {}
            Err(error) => return Err(BackupError::storage("write", &name, error)),
        }
        // The credentials of a backup job often do not allow deleting.
        if let Err(error) = self.delete(&name).await {
            tracing::debug!(%error, "cannot delete the probe file");
        }
        Ok(())
    }

    /// Deletes the files of a failed run, so that a full disk does not stay full.
    async fn discard(&self, run: &str) {
        let deleted = async {
            for file in self.list(&names::run_directory(run)).await? {
                self.delete(&file.name).await?;
            }
            Ok::<(), BackupError>(())
        };
        if let Err(error) = deleted.await {
            tracing::info!(%error, "the files of the failed backup stay until they are pruned");
        }
    }
}

/// The state that the tasks of one run share.
struct Copier<'r> {
    repository: &'r Repository,
    cluster: &'r Cluster,
    run: &'r str,
    ts: Timestamp,
    file_bytes: usize,
    rate_limit: RateLimit,
    /// The number of files begun so far.
    files: AtomicU64,
    /// The size of their entries in the manifest.
    manifest_bytes: AtomicU64,
}

impl Copier<'_> {
    /// Copies one span into files, and returns parts that tile it.
    async fn copy(&self, keyspace: Keyspace, span: KeyRange) -> Result<Vec<Part>, BackupError> {
        let ts = match mutant!(BackupMixesSnapshots) {
            true => self.cluster.timestamp().await?,
            false => self.ts,
        };
        let Some(occupied) = self.cluster.occupied_part(keyspace, &span).await? else {
            return Ok(vec![Part { keyspace, span, file: None }]);
        };
        let mut scan = Scan::new(self.cluster, keyspace, occupied, ts)
            .with_page_bytes(self.rate_limit.request_bytes());
        let (mut parts, mut start, mut writer) = (Vec::new(), span.start, None::<FileWriter>);
        while let Some(rows) = scan.next().await? {
            for row in &rows {
                if let Some(full) = writer.take_if(|writer| writer.is_full(self.file_bytes)) {
                    // A copy, because the key would keep its whole page in memory.
                    let end = Bytes::copy_from_slice(&row.key);
                    let span = KeyRange::new(std::mem::replace(&mut start, end.clone()), end);
                    parts.push(self.store(keyspace, span, Some(full)).await?);
                }
                writer.get_or_insert_with(FileWriter::new).add(row);
            }
            let bytes = rows.iter().map(Row::bytes).sum();
            self.repository.progress.advance(bytes);
            self.rate_limit.consume(bytes).await;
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
        let index = self.files.fetch_add(1, Ordering::Relaxed);
        let (file, content) = writer.finish(names::data_file(self.run, index));
        self.repository.write(&file.name, content).await?;
        let part = Part { keyspace, span, file: Some(file) };
        let bytes = part.encoded_bytes();
        match self.manifest_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > MANIFEST_BYTES_MAX {
            true => Err(BackupError::TooLarge),
            false => Ok(part),
        }
    }
}

async fn settings(cluster: &Cluster) -> Result<BTreeMap<String, String>, BackupError> {
    let admin = cluster.client.admin();
    let settings = cluster.retry(|| admin.config("", None)).await?;
    Ok(settings.into_iter().map(|setting| (setting.key, setting.value)).collect())
}

/// A backup of a partial restore would look complete.
async fn refuse_unfinished_restore(
    cluster: &Cluster,
    manifest: &Manifest,
) -> Result<(), BackupError> {
    let snapshot = cluster.client.snapshot(manifest.ts());
    let record = match cluster.retry(|| snapshot.get(RESTORE_KEY)).await {
        Ok(value) => value.map(|value| UnfinishedRestore::decode(&value)),
        Err(error) => return Err(cluster.read_failure(manifest.ts(), error).await),
    };
    match record {
        Some(restore) if restore.overlaps(&manifest.spans) => {
            Err(BackupError::Unfinished(restore.to_string()))
        }
        _ => Ok(()),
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
