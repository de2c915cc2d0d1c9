//! Copies etcd namespaces, or their changes since the backup before, into data files.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cribwork_client::ClientError;
use cribwork_client::proto::namespaces::{ExportRequest, HistoryRequest, LeasesRequest, Summary};
use cribwork_types::KeyRange;

use super::holds::Holds;
use crate::cluster::Cluster;
use crate::cluster::namespaces::{Namespaces, is_purged, is_unused, readable};
use crate::error::BackupError;
use crate::format::journal::{Entry, Pairs};
use crate::format::pairs::{self, Event, Revisions};
use crate::format::rows::FileWriter;
use crate::format::{DataFile, LeaseTable, NamespaceBackup, Omission, OmissionKind, Row};
use crate::rate_limit::RateLimit;

/// `follow` reads a table of more leases than this at most once per [`LARGE_TABLE_INTERVAL`]. Only leases without keys
/// can be missing meanwhile, because each pair has its lease's time to live.
const SMALL_TABLE_MAX: u64 = 4096;
const LARGE_TABLE_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// When an increment reads the leases of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leases {
    Always,
    /// If the revision or the number of leases has changed, and the table is small or old.
    IfChanged,
}

fn is_table_due(table: &LeaseTable, now: &Summary, now_ms: u64) -> bool {
    let has_changed =
        now.leases != table.count || (now.leases > 0 && now.revision != table.revision);
    let age = Duration::from_millis(now_ms.saturating_sub(table.time_ms));
    has_changed && (now.leases <= SMALL_TABLE_MAX || age >= LARGE_TABLE_INTERVAL)
}

/// The namespace of `now` in the backup `before`, unless it has been imported since.
fn base_of<'b>(before: &'b [NamespaceBackup], now: &Summary) -> Option<&'b NamespaceBackup> {
    before.iter().find(|it| it.name == now.name && it.imported == now.imported)
}

/// True if an increment of `follow` would hold more than the backup `before`.
pub(crate) async fn have_changed(
    service: &dyn Namespaces,
    before: &[NamespaceBackup],
) -> Result<bool, ClientError> {
    let listed = readable(service).await?;
    let now_ms = if listed.is_empty() { 0 } else { service.now_ms().await? };
    Ok(listed.iter().filter(|now| now.importing.is_empty()).any(|now| match base_of(before, now) {
        Some(base) => now.revision != base.revision || is_table_due(&base.leases, now, now_ms),
        None => !is_unused(now),
    }))
}

/// The namespaces that a backup leaves out, given those that its user sees and the number of `hidden` ones.
pub(crate) async fn omissions(
    cluster: &Cluster,
    listed: &[Summary],
    hidden: Option<u64>,
) -> Result<Vec<Omission>, ClientError> {
    let omission = |name, why| Omission::new(OmissionKind::Namespace, name, why);
    let mut omitted = Vec::new();
    for now in listed.iter().filter(|now| !now.importing.is_empty()) {
        omitted.push(omission(Some(&now.name), "it is being imported or deleted".to_owned()));
    }
    if hidden != Some(0) {
        let user = cluster.user().await?;
        let which = match hidden {
            Some(count) => format!("read on {count} of them"),
            // An older node does not say whether there are any.
            None => "read on all of them".to_owned(),
        };
        if hidden.is_some() || !user.reads_all_namespaces() {
            let why = format!("{}; grant it with --space etcd --prefix \"\"", user.lacks(&which));
            omitted.push(omission(None, why));
        }
    }
    Ok(omitted)
}

/// Writes the namespaces of one backup.
pub(crate) struct NamespaceCopier<'c> {
    pub(crate) holds: &'c Holds<'c>,
    pub(crate) rate_limit: &'c RateLimit,
    pub(crate) file_bytes: usize,
}

impl NamespaceCopier<'_> {
    /// Backs up the `listed` namespaces. It writes only the changes of those that continue `before`.
    pub(crate) async fn back_up(
        &self,
        listed: Vec<Summary>,
        before: &[NamespaceBackup],
        leases: Leases,
    ) -> Result<Vec<NamespaceBackup>, BackupError> {
        // All revisions are chosen before any is read, so that they are close to the backup's timestamp.
        let mut chosen = Vec::new();
        for now in listed {
            let base = base_of(before, &now);
            if now.importing.is_empty() && (base.is_some() || !is_unused(&now)) {
                chosen.push(self.choose(now, base).await?);
            }
        }
        let time_ms = if chosen.is_empty() { 0 } else { self.holds.service.now_ms().await? };
        let mut backups = Vec::new();
        for (now, base) in chosen {
            let begun = self.inherited(&now).find(|it| it.revision == now.revision);
            let time_ms = begun.filter(|_| base.is_none()).map_or(time_ms, |it| it.time_ms);
            let files = match base {
                Some(base) => self.changes(&now, base.revision).await?,
                None => self.pairs(&now, time_ms).await?,
            };
            let table = match base {
                Some(base)
                    if leases == Leases::IfChanged
                        && !is_table_due(&base.leases, &now, time_ms) =>
                {
                    LeaseTable { files: None, ..base.leases }
                }
                _ => self.leases(&now, time_ms).await?,
            };
            let (Summary { name, imported, revision, .. }, from) =
                (now, base.map(|it| it.revision));
            let leases = table;
            backups.push(NamespaceBackup {
                name,
                imported,
                revision,
                from,
                time_ms,
                files,
                leases,
            });
        }
        Ok(backups)
    }

    /// Holds what the backup will read. Returns the state to back up, and `base` if the changes since then are readable.
    async fn choose<'b>(
        &self,
        now: Summary,
        base: Option<&'b NamespaceBackup>,
    ) -> Result<(Summary, Option<&'b NamespaceBackup>), ClientError> {
        if let Some(NamespaceBackup { name, revision, .. }) = base {
            if *revision == now.revision {
                return Ok((now, base));
            }
            match self.holds.take(name, Some(*revision)).await {
                Err(error) if is_purged(&error) => tracing::warn!(
                    "etcd namespace {name} is copied again: its changes since revision {revision} have been purged"
                ),
                held => return Ok((held?, base)),
            }
        }
        let begun = self.inherited(&now).map(|it| it.revision).max();
        if let Some(revision) = begun {
            match self.holds.take(&now.name, Some(revision)).await {
                Err(error) if is_purged(&error) => {}
                held => return Ok((Summary { revision, ..held? }, None)),
            }
        }
        Ok((self.holds.take(&now.name, None).await?, None))
    }

    /// The files that earlier processes of a resumed full backup have written for this namespace.
    fn inherited(&self, now: &Summary) -> impl Iterator<Item = &Pairs> + use<'_> {
        let (name, imported) = (now.name.clone(), now.imported.clone());
        let entries = self.holds.run.inherited.as_deref().unwrap_or_default();
        entries.iter().filter_map(move |entry| match entry {
            Entry::Pairs(it) if it.name == name && it.imported == imported => Some(it),
            _ => None,
        })
    }

    async fn pairs(&self, now: &Summary, time_ms: u64) -> Result<Vec<DataFile>, BackupError> {
        let (mut files, mut start) = (Files::default(), Bytes::new());
        let inherited = self.inherited(now).filter(|it| it.revision == now.revision);
        let inherited: BTreeMap<_, _> = inherited.map(|it| (&it.span.start, it)).collect();
        while let Some(Pairs { span, file, .. }) = inherited.get(&start) {
            self.holds.run.repository.progress.advance(file.bytes);
            files.stored.push(file.clone());
            if span.end.is_empty() {
                return Ok(files.stored);
            }
            start = span.end.clone();
        }
        // The first key of the open file.
        let mut first = start.clone();
        loop {
            let request =
                ExportRequest { namespace: now.name.clone(), revision: now.revision, start };
            let page = self.holds.service.export(request).await?;
            for pair in &page.pairs {
                if self.is_full(&files) {
                    let end = Bytes::copy_from_slice(&pair.key);
                    let span = KeyRange::new(std::mem::replace(&mut first, end.clone()), end);
                    self.store_pairs(&mut files, now, time_ms, span).await?;
                }
                self.add(&mut files, pairs::pair_row(pair)).await?;
            }
            if page.next.is_empty() {
                self.store_pairs(&mut files, now, time_ms, KeyRange::new(first, "")).await?;
                return Ok(files.stored);
            }
            start = page.next;
        }
    }

    /// Stores the open file, which has all pairs of `span`, and records it in the journal.
    async fn store_pairs(
        &self,
        files: &mut Files,
        now: &Summary,
        time_ms: u64,
        span: KeyRange,
    ) -> Result<(), BackupError> {
        let Some(file) = self.store(files).await? else { return Ok(()) };
        let (name, imported, revision) = (now.name.clone(), now.imported.clone(), now.revision);
        let pairs = Pairs { name, imported, revision, time_ms, span, file };
        self.holds.run.record(Entry::Pairs(pairs)).await
    }

    async fn changes(&self, now: &Summary, after: i64) -> Result<Vec<DataFile>, BackupError> {
        if after == now.revision {
            return Ok(Vec::new());
        }
        let incomplete = |why| ClientError::Protocol { what: "the history of a namespace", why };
        let (mut files, mut page) = (Files::default(), Bytes::new());
        let mut revisions = Revisions::new(after, now.revision);
        loop {
            let (namespace, until) = (now.name.clone(), now.revision);
            let request = HistoryRequest { namespace, after, until, page };
            let response = self.holds.service.history(request).await?;
            for change in response.changes {
                let event = Event::from(change);
                revisions.add(event.revision).map_err(incomplete)?;
                let row = pairs::event_row(files.rows, &event);
                self.add(&mut files, row).await?;
            }
            if response.next.is_empty() {
                revisions.finish().map_err(incomplete)?;
                return self.finish(files).await;
            }
            page = response.next;
        }
    }

    async fn leases(&self, now: &Summary, time_ms: u64) -> Result<LeaseTable, BackupError> {
        let (mut files, mut page) = (Files::default(), Bytes::new());
        loop {
            let request = LeasesRequest { namespace: now.name.clone(), page };
            let response = self.holds.service.leases(request).await?;
            for lease in &response.leases {
                let row = pairs::lease_row(files.rows, lease);
                self.add(&mut files, row).await?;
            }
            if response.next.is_empty() {
                let files = Some(self.finish(files).await?);
                return Ok(LeaseTable {
                    revision: now.revision,
                    count: now.leases,
                    time_ms,
                    files,
                });
            }
            page = response.next;
        }
    }

    fn is_full(&self, files: &Files) -> bool {
        files.writer.as_ref().is_some_and(|writer| writer.is_full(self.file_bytes))
    }

    async fn add(&self, files: &mut Files, row: Row) -> Result<(), BackupError> {
        if self.is_full(files) {
            self.store(files).await?;
        }
        files.writer.get_or_insert_with(FileWriter::new).add(&row);
        files.rows += 1;
        self.holds.run.repository.progress.advance(row.bytes());
        self.rate_limit.consume(row.bytes()).await;
        Ok(())
    }

    /// Stores the open file, if there is one.
    async fn store(&self, files: &mut Files) -> Result<Option<DataFile>, BackupError> {
        let (run, Some(writer)) = (self.holds.run, files.writer.take()) else { return Ok(None) };
        let file = run.repository.store(writer.finish(run.next_file())).await?;
        files.stored.push(file.clone());
        Ok(Some(file))
    }

    async fn finish(&self, mut files: Files) -> Result<Vec<DataFile>, BackupError> {
        self.store(&mut files).await?;
        Ok(files.stored)
    }
}

/// A sequence of rows on its way into files.
#[derive(Default)]
struct Files {
    stored: Vec<DataFile>,
    writer: Option<FileWriter>,
    rows: u64,
}
