//! Restores a backup with ordinary writes.
//!
//! - `plan`: chooses the spans and the split keys. Pure.
//! - `claim`: claims the target, and fences earlier processes.
//! - `records`: the security policy and the settings.
//! - `keyspaces`: the keyspaces of API V2.
//! - `level`: whether the target can store deadlines.
//! - `presplit`: splits and scatters the target.
//! - `write`: writes rows in batches.
//! - `namespaces`: restores etcd namespaces.

mod claim;
mod keyspaces;
mod level;
pub(crate) mod namespaces;
mod plan;
mod presplit;
mod records;
mod write;

use std::num::NonZeroU64;

use cribwork_client::feed::FeedError;
use cribwork_client::{Client, ClientError};
use cribwork_types::{KeyRange, mutant};
use futures_util::TryFutureExt;

use self::claim::Claim;
use self::keyspaces::KeyspacePlan;
pub use self::namespaces::{NamespaceOptions, REVISION_JUMP, cancel_namespace_restores};
use self::namespaces::{NamespaceRestore, PlannedNamespace};
pub use self::records::{Choice, Records, RestoredSecurity, RestoredSetting, Scope};
use self::write::Writer;
use crate::chain::Selection;
use crate::cluster::{self, Cluster, Expected, Imported, NamespaceImport, Scan};
use crate::error::BackupError;
use crate::format::{Digest, KeyKind, Row};
use crate::merge::{Merged, Piece};
use crate::progress::Stage;
use crate::rate_limit::RateLimit;
use crate::repository::{Repository, at_a_time, concurrently};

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
    /// The digest of the transactional keys that never expire, which the target was found to match.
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

/// What a restore finds in the backup.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The number of transactional keys.
    pub txn_rows: u64,
    /// Those that a restore has left out, because they have expired since the selected time. A check counts none.
    pub expired_txn_rows: u64,
    /// The number of raw keys, including those that have expired.
    pub raw_rows: u64,
    /// The selected spans in which the backup has no key.
    pub unmatched: Vec<KeyRange>,
    /// The names of the keyspaces.
    pub keyspaces: Vec<String>,
    /// The etcd namespaces.
    pub namespaces: Vec<PlannedNamespace>,
}

/// A restore whose backups and namespaces have passed their checks.
struct Prepared<'p> {
    cluster: Cluster,
    spans: Vec<KeyRange>,
    merged: Merged<'p>,
    keyspaces: KeyspacePlan,
    namespaces: NamespaceRestore,
}

impl Prepared<'_> {
    /// Sums up the number of rows of each piece.
    fn contents(&self, counts: &[(&Piece<'_>, u64)]) -> Contents {
        let mut contents =
            Contents { namespaces: self.namespaces.targets(), ..Contents::default() };
        contents.keyspaces = self.keyspaces.restored.iter().map(|it| it.name.clone()).collect();
        if contents.keyspaces.is_empty() {
            contents.unmatched.clone_from(&self.spans);
        }
        for (piece, rows) in counts.iter().filter(|(_, rows)| *rows > 0) {
            contents.unmatched.retain(|span| !span.covers(&piece.span));
            match piece.part.keyspace {
                KeyKind::Txn => contents.txn_rows += rows,
                _ => contents.raw_rows += rows,
            }
        }
        contents
    }
}

impl Repository {
    /// Writes the selected state into a cluster, and compares the result with the backups. The target's spans must be
    /// empty, or hold an unfinished restore of the same keys and the same selection. Its etcd namespaces must be empty.
    ///
    /// A restore of all keys into another cluster first applies the source's users, revocations and settings, unless
    /// the target has its own.
    ///
    /// # Errors
    /// [`BackupError`], also if the target would serve the data to a client that the source refused. Once writing has
    /// begun, the restore stays [unfinished](crate::unfinished_restore) until a later call completes it.
    pub async fn restore(
        &self,
        selection: &Selection,
        client: &Client,
        options: &RestoreOptions,
    ) -> Result<Restored, BackupError> {
        let scope = options.spans.as_deref().map_or(Scope::All, Scope::Keys);
        let mut records = self.plan_records(selection, client, scope, Default::default()).await?;
        let restore = self.restore_with(selection, client, options, &mut records, false);
        let (restored, _) = Box::pin(restore).await?;
        records.omitted.iter().for_each(|it| tracing::warn!("the restore leaves out {it}"));
        Ok(restored)
    }

    /// Makes the checks of [`Self::restore_with`], and writes nothing.
    #[doc(hidden)]
    pub async fn check_restore(
        &self,
        selection: &Selection,
        client: &Client,
        options: &RestoreOptions,
        records: &Records,
        replace: bool,
    ) -> Result<Contents, BackupError> {
        let prepared = self.prepare(selection, client, options, records, replace).await?;
        let vacated = prepared.keyspaces.vacated(&prepared.cluster).await?;
        Claim::check_target(&prepared.cluster, selection, prepared.spans.clone(), &vacated).await?;
        let pieces = prepared.merged.pieces();
        let count = |piece| prepared.merged.count(piece).map_ok(move |rows| (piece, rows));
        Ok(prepared.contents(&concurrently(&pieces, count).await?))
    }

    /// As [`Self::restore`], with the `records` of [`Self::plan_records`]. With `replace`, it first deletes what the
    /// etcd namespaces hold.
    #[doc(hidden)]
    pub async fn restore_with(
        &self,
        selection: &Selection,
        client: &Client,
        options: &RestoreOptions,
        records: &mut Records,
        replace: bool,
    ) -> Result<(Restored, Contents), BackupError> {
        let prepared = self.prepare(selection, client, options, records, replace).await?;
        let Prepared { cluster, spans, merged, keyspaces, namespaces } = &prepared;
        let pieces = merged.pieces();
        let vacated = keyspaces.vacated(cluster).await?;
        let claim = Claim::take(cluster, selection, spans.clone(), &vacated).await?;
        let imports = begin(&prepared, records, &claim).await?;
        let total = pieces.iter().map(Piece::bytes).sum();
        self.progress.begin(Stage::Restore, Some(total));
        if let Some(range_bytes) = options.range_bytes {
            presplit::presplit(cluster, plan::split_bounds(&pieces, range_bytes.get())).await;
        }
        let rate_limit = RateLimit::new(self.runtime.clone(), options.bytes_per_second);
        let writer = Writer::new(cluster, &claim, keyspaces, rate_limit, &*self.progress);
        let layout = cluster.layout().await?;
        let order = layout.write_order(&pieces, Piece::start);
        let resumed = claim.is_resumed();
        let write = |piece| {
            self.write_piece(cluster, merged, &writer, piece, resumed)
                .map_ok(move |rows| (piece, rows))
        };
        let counts = at_a_time(layout.files(), &order, |piece| write(*piece)).await?;
        let mut contents = prepared.contents(&counts);
        self.progress.begin(Stage::Compare, Some(total));
        let txn_digest = match self.compare_all(cluster, merged, &pieces).await {
            Ok(digest) => digest,
            // Applications may have written since another process finished the restore.
            Err(error) => return Err(claim.check().await.err().unwrap_or(error)),
        };
        let rate_limit = RateLimit::new(self.runtime.clone(), options.bytes_per_second);
        let namespaces = namespaces.complete(self, imports, &rate_limit).await?;
        // A consumer that has started during the restore has seen only a part of it.
        end_feeds(&prepared, records).await?;
        claim.release().await?;
        contents.expired_txn_rows = writer.expired_txn_rows();
        contents.txn_rows -= contents.expired_txn_rows;
        let expired_rows = writer.expired_raw_rows();
        let written_bytes = writer.written_bytes();
        let raw_rows = contents.raw_rows - expired_rows;
        Ok((
            Restored { resumed, txn_digest, raw_rows, expired_rows, written_bytes, namespaces },
            contents,
        ))
    }

    /// As [`Self::restore_namespace`], with `records` and `replace` as in [`Self::restore_with`].
    #[doc(hidden)]
    pub async fn restore_namespace_with(
        &self,
        selection: &Selection,
        client: &Client,
        options: &NamespaceOptions,
        records: &mut Records,
        replace: bool,
    ) -> Result<(Imported, PlannedNamespace), BackupError> {
        let cluster = Cluster::new(client, &self.runtime);
        let service = cluster::namespaces::namespaces(client, &self.runtime);
        let restore =
            NamespaceRestore::plan(self, service, selection, Some(options), replace).await?;
        restore.check_room(self, records).await?;
        records.apply(&cluster).await?;
        let imports = restore.begin().await?;
        let rate_limit = RateLimit::new(self.runtime.clone(), options.bytes_per_second);
        let restored = restore.complete(self, imports, &rate_limit).await?.pop();
        restored.zip(restore.targets().pop()).ok_or_else(namespaces::none_selected)
    }

    async fn prepare<'p>(
        &'p self,
        selection: &'p Selection,
        client: &Client,
        options: &RestoreOptions,
        records: &Records,
        replace: bool,
    ) -> Result<Prepared<'p>, BackupError> {
        self.require_key(&selection.full)?;
        let spans = plan::spans(&selection.full, options.spans.as_deref())?;
        self.check_presence(&selection.full).await?;
        if selection.raw.number != selection.full.number {
            self.check_presence(&selection.raw).await?;
        }
        let keyspaces = self.plan_keyspaces(selection, &spans).await?;
        let cluster = Cluster::new(&keyspaces.client(client)?, &self.runtime);
        keyspaces.missing(&cluster).await?;
        let merged = self.merge(selection, &keyspaces.spans).await?;
        if merged.may_have_deadlines() {
            level::require_deadlines(&cluster).await?;
        }
        let service = cluster::namespaces::namespaces(client, &self.runtime);
        let namespaces = match options.spans {
            Some(_) => NamespaceRestore::none(service),
            None => NamespaceRestore::plan(self, service, selection, None, replace).await?,
        };
        namespaces.check_room(self, records).await?;
        Ok(Prepared { cluster, spans, merged, keyspaces, namespaces })
    }

    /// Writes one piece, unless an earlier process has. Returns the number of its rows.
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
        Ok(count)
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
        let digest = merged.compare_all(cluster, pieces, ts).await;
        if let Some(hold) = hold {
            hold.release().await;
        }
        digest
    }
}

/// Protects the target, tells its consumers, and closes the namespaces to their clients. If that fails, a new claim is
/// released, because no data has been written.
async fn begin(
    prepared: &Prepared<'_>,
    records: &mut Records,
    claim: &Claim<'_>,
) -> Result<Vec<NamespaceImport>, BackupError> {
    let steps = async {
        records.apply(&prepared.cluster).await?;
        prepared.keyspaces.create(&prepared.cluster).await?;
        end_feeds(prepared, records).await?;
        prepared.namespaces.begin().await
    };
    let imports = steps.await;
    if imports.is_err()
        && !claim.is_resumed()
        && let Err(error) = claim.release().await
    {
        tracing::warn!(%error, "the record of the restore stays until it is cancelled");
    }
    Ok(imports?)
}

/// Makes the target refuse earlier feed positions. In the backup's own cluster, feeds deliver a restore as ordinary changes.
async fn end_feeds(prepared: &Prepared<'_>, records: &Records) -> Result<(), ClientError> {
    let Prepared { cluster, spans, .. } = prepared;
    if !records.is_foreign {
        return Ok(());
    }
    match cluster.retry(|| cluster.client.record_restore(spans)).await {
        Err(error) if FeedError::of(&error) == Some(FeedError::Unsupported) => {
            tracing::warn!(%error, "consumers of the feed will not notice the restore; rebuild their copies");
            Ok(())
        }
        recorded => recorded,
    }
}

/// True if the target already holds all of a piece. The target itself is the record of progress.
async fn is_written(
    cluster: &Cluster,
    piece: &Piece<'_>,
    digest: Digest,
) -> Result<bool, BackupError> {
    let (keyspace, ts) = (piece.part.keyspace, cluster.timestamp().await?);
    if mutant!("restore-skips-partial") {
        return Ok(Scan::new(cluster, keyspace, piece.span.clone(), ts).next().await?.is_some());
    }
    match cluster.compare(keyspace, &piece.span, ts, Expected::of_digest(digest)).await {
        Ok(()) => Ok(true),
        // Writing a piece again is harmless.
        Err(BackupError::Mismatch { .. } | BackupError::SnapshotGone(_)) => Ok(false),
        Err(error) => Err(error),
    }
}
