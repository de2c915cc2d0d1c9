//! Snapshots that an older release staged as rows of the `raft` column family, and stopped while installing.
//!
//! That release deleted the old data when it wrote the installation record, and then moved the rows into place. A crash
//! left each row either staged or moved, so the rest can be moved now.
//!
//! Moved rows are written before their staged copies free any space, and a failed write stops the node. So the range
//! stays out of service until the disk has space for them, and the move pauses at [`DiskUsage::Spent`].

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use cribwork_engine::Engine;
use cribwork_types::codec::Reader;
use cribwork_types::{Cf, KeyRange, RangeId, WriteBatch};

use crate::context::StoreContext;
use crate::context::disk_usage::DiskUsage;
use crate::error::RaftError;
use crate::format::keys;
use crate::options::SNAPSHOT_PIECE_BYTES;
use crate::snapshot::{Counted, has_space};

/// The pause between two checks for disk space.
const SPACE_PAUSE: Duration = Duration::from_millis(250);

/// Moves the first staged rows of `span` to their real keys. Returns the rest of the span, or `None` if it was empty.
pub(super) fn move_piece(
    engine: &dyn Engine,
    span: &KeyRange,
) -> Result<Option<KeyRange>, RaftError> {
    let snapshot = engine.snapshot();
    let mut cursor = snapshot.cursor(Cf::Raft, span);
    let (mut batch, mut bytes, mut end) = (WriteBatch::new(), 0, None);
    let mut found = cursor.seek_to_first()?;
    while found && bytes < SNAPSHOT_PIECE_BYTES {
        bytes += cursor.value().len();
        let mut body = Reader::new("staged snapshot", Bytes::copy_from_slice(cursor.value()));
        batch.append(WriteBatch::decode(&mut body)?);
        // Delete in the same batch, so that after a crash each row is in exactly one place. Use point deletes: this
        // column family holds all Raft logs, and each range deletion slows their readers.
        batch.delete(Cf::Raft, Bytes::copy_from_slice(cursor.key()));
        // The first key after this one.
        end = Some([cursor.key(), &[0]].concat());
        found = cursor.next()?;
    }
    let Some(end) = end.map(Bytes::from) else { return Ok(None) };
    engine.write(&batch)?;
    Ok(Some(KeyRange::new(end, span.end.clone())))
}

/// Moves the rows staged under `id`, before the store serves anything.
pub(super) fn move_at_start(engine: &dyn Engine, id: u64) -> Result<(), RaftError> {
    let mut left = Some(keys::staged_rows(id));
    while let Some(span) = left {
        left = move_piece(engine, &span)?;
    }
    Ok(())
}

/// Moves the rows of `range` that are staged under `id`, once there is space, while the store serves other ranges.
pub(super) async fn move_later(
    context: &StoreContext,
    range: RangeId,
    id: u64,
) -> Result<(), RaftError> {
    wait_for_space(context, range, || fits(context.engine.as_ref(), id)).await;
    let mut left = Some(keys::staged_rows(id));
    while let Some(span) = left {
        wait_for_space(context, range, || context.disks.own() < DiskUsage::Spent).await;
        context.writer.wait_for_compaction().await;
        if context.is_stopping() {
            // The next process start resumes from here.
            return Err(RaftError::Shutdown);
        }
        left = move_piece(context.engine.as_ref(), &span)?;
        // Go no faster than the disk, which the logs of other groups share.
        context.writer.barrier().await?;
    }
    Ok(())
}

/// Waits until `has_space`, or until the node stops.
async fn wait_for_space(context: &StoreContext, range: RangeId, has_space: impl Fn() -> bool) {
    if has_space() {
        return;
    }
    tracing::warn!(%range, "not enough disk space to install a snapshot: the range is out of service");
    let _counted = Counted::one_more(&context.metrics.installations_waiting);
    while !has_space() && !context.is_stopping() {
        context.runtime.sleep(SPACE_PAUSE).await;
    }
}

/// True if the disk has space to move the rows staged under `id`.
pub(super) fn fits(engine: &dyn Engine, id: u64) -> bool {
    has_space(engine, engine.approximate_size_bytes(Cf::Raft, &keys::staged_rows(id)))
}

/// Deletes all staged rows except those under the `needed` ids.
pub(super) fn remove_others(engine: &dyn Engine, needed: &BTreeSet<u64>) -> Result<(), RaftError> {
    let (mut batch, mut rest) = (WriteBatch::new(), keys::all_staged());
    if !engine.snapshot().cursor(Cf::Raft, &rest).seek_to_first()? {
        return Ok(());
    }
    for rows in needed.iter().copied().map(keys::staged_rows) {
        batch.delete_range(Cf::Raft, KeyRange::new(rest.start, rows.start));
        rest.start = rows.end;
    }
    batch.delete_range(Cf::Raft, rest);
    Ok(engine.write(&batch)?)
}
