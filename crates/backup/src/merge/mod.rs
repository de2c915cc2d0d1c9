//! The state at one timestamp: the files of a full backup, overlaid with the newest change of each key.
//!
//! The changes are sorted in bounded memory, through temporary files. The full backup is read only when a piece of the
//! state is needed, so the temporary files grow with the changes and not with the backup.
//!
//! - `sort`: an external sort that keeps the newest version of each key.
//! - `piece`: divides the state into pieces that fit into memory.
//! - `namespace`: the state of an etcd namespace, through the same sort.

mod namespace;
mod piece;
mod sort;

use cribwork_types::{KeyRange, Timestamp, mutant};
use futures_util::future::try_join_all;

pub(crate) use self::namespace::{NamespaceState, PairSink};
pub(crate) use self::piece::Piece;
use self::sort::{Sorted, Sorter};
use crate::chain::{Selection, Walk};
use crate::cluster::{Cluster, Expected};
use crate::error::BackupError;
use crate::format::changes::{self, Bounds, Version};
use crate::format::rows::Totals;
use crate::format::{DataFile, Digest, KeyKind, Row, spans};
use crate::progress::Stage;
use crate::repository::{CONCURRENT_FILES, Repository, at_a_time};

/// The state of some spans at the timestamp of a selection.
pub(crate) struct Merged<'m> {
    repository: &'m Repository,
    selection: &'m Selection,
    spans: Vec<KeyRange>,
    /// The newest change of each key since the full backup.
    changes: Sorted,
    /// True if some change up to the selected time has a deadline.
    has_expiring_changes: bool,
}

impl Repository {
    /// Reads, checks and merges all change files of `selection`. `spans` must be normalized.
    pub(crate) async fn merge<'m>(
        &'m self,
        selection: &'m Selection,
        spans: &[KeyRange],
    ) -> Result<Merged<'m>, BackupError> {
        let mut sorter = Sorter::new(&self.scratch);
        if selection.backup.increment.is_some() {
            self.progress.begin(Stage::Merge, None);
            let (mut walk, mut batch) = (Walk::new(self, selection.numbers()), Vec::new());
            while let Some(manifest) = walk.next().await? {
                for file in manifest.change_files() {
                    batch.push((file.clone(), manifest.bounds()));
                    if batch.len() == CONCURRENT_FILES {
                        let files = std::mem::take(&mut batch);
                        self.sort_files(files, selection.ts, spans, &mut sorter).await?;
                    }
                }
            }
            self.sort_files(batch, selection.ts, spans, &mut sorter).await?;
        }
        let has_expiring_changes = sorter.has_deadlines;
        let changes = sorter.finish()?;
        Ok(Merged {
            repository: self,
            selection,
            spans: spans.to_vec(),
            changes,
            has_expiring_changes,
        })
    }

    /// Reads `files` at the same time, and decodes them one by one.
    async fn sort_files(
        &self,
        files: Vec<(DataFile, Bounds)>,
        ts: Timestamp,
        spans: &[KeyRange],
        sorter: &mut Sorter,
    ) -> Result<(), BackupError> {
        let mut reads = Vec::new();
        for (file, _) in &files {
            reads.push(self.load(file));
        }
        let contents = try_join_all(reads).await?;
        for (content, (file, bounds)) in contents.into_iter().zip(&files) {
            let versions = changes::decode(&content, file, bounds)
                .map_err(|why| BackupError::damaged(&file.name, why))?;
            for version in &versions {
                let is_in_time = version.commit_ts <= ts || mutant!("restore-past-target");
                if is_in_time && spans::contains(spans, &version.key) {
                    sorter.add(version)?;
                }
            }
            self.progress.advance(file.bytes);
        }
        Ok(())
    }
}

impl Merged<'_> {
    /// The pieces that tile the spans in each keyspace.
    pub(crate) fn pieces(&self) -> Vec<Piece<'_>> {
        let Selection { full, raw, .. } = self.selection;
        let txn = full.parts.iter().filter(|part| part.keyspace == KeyKind::Txn);
        let raw = raw.parts.iter().filter(|part| part.keyspace != KeyKind::Txn);
        let mut pieces = Vec::new();
        for part in txn.chain(raw) {
            let spans = self.spans.iter().map(|span| span.intersection(&part.span));
            for span in spans.filter(|span| !span.is_empty()) {
                match part.keyspace {
                    KeyKind::Txn => pieces.extend(piece::divide(part, span, self.changes.chunks())),
                    _ => pieces.push(Piece::unchanged(part, span)),
                }
            }
        }
        pieces
    }

    /// False if no transactional value of the state expires. It reads no file, and so may give a false positive.
    pub(crate) fn may_have_deadlines(&self) -> bool {
        self.has_expiring_changes || self.pieces().iter().any(|piece| piece.part.has_deadlines())
    }

    /// The rows of a piece, in key order.
    pub(crate) async fn rows(&self, piece: &Piece<'_>) -> Result<Vec<Row>, BackupError> {
        let mut rows = self.overlaid(piece).await?;
        // The deletion of an expired value may come after the selected time, and the target's clock may be behind.
        if piece.part.keyspace == KeyKind::Txn && !mutant!("restore-revives-expired") {
            rows.retain(|row| !row.is_expired_at(self.selection.ts));
        }
        Ok(rows)
    }

    /// The rows of the full backup, with the changes applied.
    async fn overlaid(&self, piece: &Piece<'_>) -> Result<Vec<Row>, BackupError> {
        let mut base = self.repository.read_rows(piece.part).await?;
        base.retain(|row| piece.span.contains(&row.key));
        if piece.chunks.is_empty() {
            return Ok(base);
        }
        let mut rows = Vec::with_capacity(base.len());
        let mut base = base.into_iter().peekable();
        for chunk in piece.chunks {
            let versions = self.changes.read(chunk)?.into_iter();
            for version in versions.filter(|version| piece.span.contains(&version.key)) {
                rows.extend(std::iter::from_fn(|| base.next_if(|row| row.key < version.key)));
                base.next_if(|row| row.key == version.key);
                let Version { key, value, deadline_ms, .. } = version;
                rows.extend(value.map(|value| Row { deadline_ms, ..Row::new(key, value) }));
            }
        }
        rows.extend(base);
        Ok(rows)
    }

    /// The digest of a piece; `None` if it has rows that expire, or raw keys that the manifest's digest does not describe.
    pub(crate) async fn digest(&self, piece: &Piece<'_>) -> Result<Option<Digest>, BackupError> {
        match piece.listed_digest() {
            None if piece.part.keyspace == KeyKind::Txn => {
                let Totals { rows, digest, .. } = Totals::of(&self.rows(piece).await?);
                Ok((digest.rows == rows || mutant!("resumed-restore-skips-expiring"))
                    .then_some(digest))
            }
            listed => Ok(listed),
        }
    }

    /// The number of rows of a piece. It reads the piece only if the manifest does not say.
    pub(crate) async fn count(&self, piece: &Piece<'_>) -> Result<u64, BackupError> {
        match piece.listed_digest() {
            Some(digest) => Ok(digest.rows),
            None => Ok(self.rows(piece).await?.len() as u64),
        }
    }

    /// Compares `pieces` with the cluster at `ts`, and returns the digest of their transactional keys.
    pub(crate) async fn compare_all(
        &self,
        cluster: &Cluster,
        pieces: &[Piece<'_>],
        ts: Timestamp,
    ) -> Result<Digest, BackupError> {
        let layout = cluster.layout().await?;
        let order = layout.spread(pieces, Piece::start);
        let digests = at_a_time(layout.files(), &order, |it| self.compare(cluster, it, ts)).await?;
        Ok(digests.into_iter().sum())
    }

    async fn compare(
        &self,
        cluster: &Cluster,
        piece: &Piece<'_>,
        ts: Timestamp,
    ) -> Result<Digest, BackupError> {
        let expected = match piece.listed_digest() {
            Some(digest) => Expected::of_digest(digest),
            None => Expected::of_rows(&self.rows(piece).await?),
        };
        let (keyspace, digest) = (piece.part.keyspace, expected.digest);
        cluster.compare(keyspace, &piece.span, ts, expected).await?;
        self.repository.progress.advance(piece.bytes());
        Ok(if keyspace == KeyKind::Txn { digest } else { Digest::default() })
    }
}
