//! Restores a backup with ordinary writes.
//!
//! - `plan`: orders the pieces, and chooses split keys. Pure.
//! - `claim`: claims the target, and fences earlier processes.
//! - `presplit`: splits and scatters the target.
//! - `write`: writes rows in batches.
//! - `namespaces`: restores etcd namespaces.

mod claim;
pub(crate) mod namespaces;
mod plan;
mod presplit;
mod write;

use std::num::NonZeroU64;

use cribwork_client::Client;
use cribwork_types::{KeyRange, mutant};

use self::claim::Claim;
use self::namespaces::NamespaceRestore;
pub use self::namespaces::{NamespaceOptions, REVISION_JUMP, cancel_namespace_restores};
use self::write::Writer;
use crate::chain::Selection;
use crate::cluster::{self, Cluster, Expected, Imported, NamespaceImport, Scan};
use crate::error::BackupError;
use crate::format::{Digest, Keyspace, Row};
use crate::merge::{Merged, Piece};
use crate::progress::Stage;
use crate::rate_limit::RateLimit;
use crate::repository::{Repository, concurrently};

/// Options of [`Repository::restore`].
#[derive(Clone, Debug, Default)]
pub struct RestoreOptions {
    /// The user keys to restore; `None` for all that the backup has, and its etcd namespaces.
    pub spans: Option<Vec<KeyRange>>,
    /// Limits the bytes of keys and values that are written.
    pub bytes_per_second: Option<NonZeroU64>,
    /// Splits the target in advance into ranges of about this size.
    pub range_bytes: Option<NonZeroU64>,
}

/// The result of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// True if this call continued an interrupted restore.
    pub resumed: bool,
    /// The digest of the transactional keys, which the target was found to match.
    pub txn_digest: Digest,
    /// The raw keys that were restored.
    pub raw_rows: u64,
    /// The raw keys that were left out because they had expired.
    pub expired_rows: u64,
    /// The bytes of keys and values that this call wrote, apart from those of namespaces.
    pub written_bytes: u64,
    /// The etcd namespaces.
    pub namespaces: Vec<Imported>,
}

impl Repository {
    /// Writes the selected state into a cluster, and compares the result with the backups. The target's spans must be
    /// empty, or hold an unfinished restore of the same keys and the same selection. Its etcd namespaces must be new.
    ///
    /// # Errors
    /// [`BackupError`]. Once writing has begun, the restore stays [unfinished](crate::unfinished_restore) until a later
    /// call completes it.
    pub async fn restore(
        &self,
        selection: &Selection,
        client: &Client,
        options: &RestoreOptions,
    ) -> Result<Restored, BackupError> {
        let spans = plan::spans(&selection.full, options.spans.as_deref())?;
        self.check_presence(&selection.full).await?;
        if selection.raw.number != selection.full.number {
            self.check_presence(&selection.raw).await?;
        }
        let merged = self.merge(selection, &spans).await?;
        let pieces = merged.pieces();
        let cluster = Cluster::new(client, &self.runtime);
        let service = cluster::namespaces::namespaces(client, &self.runtime);
        let namespaces = match options.spans {
            Some(_) => NamespaceRestore::none(service),
            None => NamespaceRestore::plan(self, service, selection, None).await?,
        };
        let claim = Claim::take(&cluster, selection, spans).await?;
        let imports = begin_imports(&namespaces, &claim).await?;
        let total = pieces.iter().map(Piece::bytes).sum();
        self.progress.begin(Stage::Restore, Some(total));
        if let Some(range_bytes) = options.range_bytes {
            presplit::presplit(&cluster, plan::split_keys(&pieces, range_bytes.get())).await;
        }
        let rate_limit = RateLimit::new(self.runtime.clone(), options.bytes_per_second);
        let writer = Writer::new(&cluster, &claim, rate_limit, &*self.progress);
        let (order, is_resumed) = (plan::interleave(&pieces), claim.is_resumed());
        let rows =
            concurrently(&order, |it| self.write_piece(&cluster, &merged, &writer, it, is_resumed))
                .await?;
        self.progress.begin(Stage::Compare, Some(total));
        let txn_digest = match self.compare_all(&cluster, &merged, &pieces).await {
            Ok(digest) => digest,
            // Applications may have written since another process finished the restore.
            Err(error) => return Err(claim.check().await.err().unwrap_or(error)),
        };
        let rate_limit = RateLimit::new(self.runtime.clone(), options.bytes_per_second);
        let namespaces = namespaces.complete(self, imports, &rate_limit).await?;
        claim.release().await?;
        let expired_rows = writer.expired_rows();
        Ok(Restored {
            resumed: is_resumed,
            txn_digest,
            raw_rows: rows.into_iter().sum::<u64>() - expired_rows,
            expired_rows,
            written_bytes: writer.written_bytes(),
            namespaces,
        })
    }

    /// Writes one piece, unless an earlier process has. Returns the number of its raw rows.
    async fn write_piece(
        &self,
        cluster: &Cluster,
        merged: &Merged<'_>,
        writer: &Writer<'_>,
        piece: &Piece<'_>,
        is_resumed: bool,
    ) -> Result<u64, BackupError> {
        if piece.is_empty() {
            return Ok(0);
        }
        let keyspace = piece.part.keyspace;
        let digest = if is_resumed { merged.digest(piece).await? } else { None };
        let count = match digest {
            Some(digest) if is_written(cluster, piece, digest).await? => {
                self.progress.advance(piece.bytes());
                digest.rows
            }
            _ => {
                let rows = merged.rows(piece).await?;
                let bytes = rows.iter().map(Row::bytes).sum();
                self.progress.advance(piece.bytes().saturating_sub(bytes));
                writer.write(keyspace, &rows).await?;
                rows.len() as u64
            }
        };
        Ok(if keyspace == Keyspace::Txn { 0 } else { count })
    }

    /// Compares every piece at one timestamp, and returns the digest of the transactional keys.
    async fn compare_all(
        &self,
        cluster: &Cluster,
        merged: &Merged<'_>,
        pieces: &[Piece<'_>],
    ) -> Result<Digest, BackupError> {
        let (ts, hold) = match cluster.hold_now().await {
            Ok(hold) => (hold.ts(), Some(hold)),
            Err(BackupError::Client(error)) if error.is_denied() => {
                tracing::warn!(%error, "the comparison must finish within gc_life_time");
                (cluster.timestamp().await?, None)
            }
            Err(error) => return Err(error),
        };
        let digests = concurrently(pieces, |it| merged.compare(cluster, it, ts)).await;
        if let Some(hold) = hold {
            hold.release().await;
        }
        Ok(digests?.into_iter().sum())
    }
}

/// Closes the namespaces to their clients. If that fails, a new claim is released, because nothing has been written.
async fn begin_imports(
    namespaces: &NamespaceRestore,
    claim: &Claim<'_>,
) -> Result<Vec<NamespaceImport>, BackupError> {
    let imports = namespaces.begin().await;
    if imports.is_err()
        && !claim.is_resumed()
        && let Err(error) = claim.release().await
    {
        tracing::warn!(%error, "the record of the restore stays until it is cancelled");
    }
    Ok(imports?)
}

/// True if the target already holds all of a piece. The target itself is the record of progress.
async fn is_written(
    cluster: &Cluster,
    piece: &Piece<'_>,
    digest: Digest,
) -> Result<bool, BackupError> {
    let (keyspace, ts) = (piece.part.keyspace, cluster.timestamp().await?);
    if mutant!(RestoreSkipsPartial) {
        return Ok(Scan::new(cluster, keyspace, piece.span.clone(), ts).next().await?.is_some());
    }
    match cluster.compare(keyspace, &piece.span, ts, Expected::of_digest(digest)).await {
        Ok(()) => Ok(true),
        // Writing a piece again is harmless.
        Err(BackupError::Mismatch { .. } | BackupError::SnapshotGone(_)) => Ok(false),
        Err(error) => Err(error),
    }
}
