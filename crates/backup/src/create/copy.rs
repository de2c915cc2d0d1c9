//! Copies whole keyspaces into data files.

use bytes::Bytes;
use cribwork_types::{KeyRange, Timestamp, mutant};

use super::job::Job;
use super::run::Run;
use crate::cluster::{Layout, Scan};
use crate::error::BackupError;
use crate::format::journal::Entry;
use crate::format::rows::FileWriter;
use crate::format::{Digest, KeyKind, Part, Row, spans};
use crate::repository::at_a_time;

/// Copies the job's spans of `keyspaces`, and returns parts that tile them. Transactional keys are read at `ts`. A
/// resumed run copies only what it lacks.
pub(super) async fn copy(
    job: &Job<'_>,
    run: &Run<'_>,
    keyspaces: &[KeyKind],
    ts: Timestamp,
) -> Result<Vec<Part>, BackupError> {
    let layout = job.cluster.layout().await?;
    let copier = Copier { job, run, ts, layout: &layout };
    let (mut parts, mut groups) = (Vec::new(), Vec::new());
    for &keyspace in keyspaces {
        let kept = copier.inherited(keyspace).await?;
        let (bounds, mut own) = (layout.group_bounds(keyspace, &job.spans), Vec::new());
        for gap in spans::without(&job.spans, kept.iter().map(|part| &part.span)) {
            own.extend(spans::divide(&gap, &bounds));
        }
        let order = layout.spread(&own, |span| (keyspace, &span.start));
        groups.extend(order.into_iter().map(|span| (keyspace, span.clone())));
        parts.extend(kept);
    }
    let copied =
        at_a_time(layout.files(), &groups, |(keyspace, span)| copier.copy(*keyspace, span.clone()));
    parts.extend(copied.await?.into_iter().flatten());
    parts.sort_by_key(|part| (part.keyspace as u8, part.span.start.clone()));
    Ok(parts)
}

/// The state that the tasks of one run share.
struct Copier<'r> {
    job: &'r Job<'r>,
    run: &'r Run<'r>,
    ts: Timestamp,
    layout: &'r Layout,
}

impl Copier<'_> {
    /// The parts of earlier processes that are still valid, ascending and disjoint.
    async fn inherited(&self, keyspace: KeyKind) -> Result<Vec<Part>, BackupError> {
        let mut parts = Vec::new();
        for entry in self.run.inherited.iter().flatten() {
            match entry {
                Entry::Part(part) if part.keyspace == keyspace => parts.push(part),
                _ => {}
            }
        }
        let checked = at_a_time(self.layout.files(), &parts, |part| self.if_current(part)).await?;
        let mut parts: Vec<&Part> = checked.into_iter().flatten().collect();
        parts.sort_by_key(|part| (&part.span.start, part.file.as_ref().map(|file| &file.name)));
        // Several processes may have copied the same keys.
        parts.dedup_by(|later, earlier| earlier.span.overlaps(&later.span));
        for part in &parts {
            self.job.repository.progress.advance(part.file.as_ref().map_or(0, |file| file.bytes));
        }
        Ok(parts.into_iter().cloned().collect())
    }

    /// `None` if the keys of `part` may have changed. Raw keys have no snapshot, so they are read and compared.
    async fn if_current<'p>(&self, part: &'p Part) -> Result<Option<&'p Part>, BackupError> {
        let (cluster, Some(file)) = (&self.job.cluster, &part.file) else { return Ok(None) };
        if part.keyspace == KeyKind::Txn || mutant!("resumed-raw-keys-stale") {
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
        Ok((found == file.digest).then_some(part))
    }

    /// Copies one span into files, and returns parts that tile it.
    async fn copy(&self, keyspace: KeyKind, span: KeyRange) -> Result<Vec<Part>, BackupError> {
        let ts = match mutant!("backup-mixes-snapshots") {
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
        keyspace: KeyKind,
        span: KeyRange,
        writer: Option<FileWriter>,
    ) -> Result<Part, BackupError> {
        let Some(writer) = writer else { return Ok(Part { keyspace, span, file: None }) };
        let file = self.job.repository.store(writer.finish(self.run.next_file())).await?;
        let part = Part { keyspace, span, file: Some(file) };
        self.run.record(Entry::Part(part.clone())).await?;
        Ok(part)
    }
}
