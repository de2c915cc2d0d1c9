//! Staging: snapshots that are too large for memory.
//!
//! The chunks are written to the store as they arrive, under keys that no reader uses. A complete snapshot is installed
//! in three steps:
//!
//! 1. One batch deletes the old data, marks the replica as uninitialised, and writes an [`Installation`] record.
//! 2. The rows move to their real keys, piece by piece.
//! 3. One batch writes the snapshot's replica record and applied record, and deletes the installation record.
//!
//! A crash leaves a prefix of the writes ([`Engine`]). So a start that finds the installation record also finds every
//! row that has not moved, and finishes the installation before it loads any replica ([`resume`]). Raft sees a replica
//! either as it was or as the snapshot made it. Staged rows without an installation record are deleted.
//!
//! An installation *stalls* if the node stops or a row cannot be read. The next process start resumes it. Until then
//! nothing else may change the replica or its keys, and the replica serves nothing.
//!
//! Moved rows are written before their staged copies free any space, and other writers use the disk too. A failed write
//! stops the node, so the move pauses at [`DiskUsage::Spent`]. A start that lacks space for the remaining rows leaves
//! the range out of service until there is space.
//!
//! The apply task serves other groups between the first batch and the last. Meanwhile no other range may take the
//! snapshot's keys ([`crate::registry::overlap`]), and the replica's Raft instance is not rebuilt.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_engine::{Engine, LogWriter};
use cribwork_types::codec::{Reader, put_bytes};
use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, hold_up};
use cribwork_types::{Cf, CodecError, KeyRange, RangeDescriptor, RangeId, WriteBatch};
use tokio::sync::{mpsc, oneshot};

use crate::context::StoreContext;
use crate::context::disk_usage::DiskUsage;
use crate::error::RaftError;
use crate::format::initial_state::put_record;
use crate::format::keys;
use crate::format::records::{AppliedRecord, ReplicaRecord, open, seal};
use crate::options::{SNAPSHOT_BODIES_QUEUED_MAX, SNAPSHOT_PIECE_BYTES};
use crate::snapshot::{Counted, has_space};

/// The pause between two checks for disk space.
const SPACE_PAUSE: Duration = Duration::from_millis(250);

/// A job for the staging task. Staging has its own task, because the message handler must not wait for the disk.
enum Work {
    /// Rows to be written.
    Body(Bytes),
    /// A barrier: completes once all earlier bodies are written.
    Tell(oneshot::Sender<()>),
}

/// One snapshot that is being staged. Dropping it deletes the staged rows.
pub(crate) struct Staging {
    id: u64,
    work: mpsc::Sender<Work>,
    /// True once the installation has begun, so that the staged rows are kept.
    is_taken: Arc<AtomicBool>,
}

impl Staging {
    pub(crate) fn begin(context: &Arc<StoreContext>) -> Self {
        let (work, jobs) = mpsc::channel(SNAPSHOT_BODIES_QUEUED_MAX);
        let (id, is_taken) = (context.next_number(), Arc::new(AtomicBool::new(false)));
        let writing =
            write_out(context.engine.clone(), context.writer.clone(), id, jobs, is_taken.clone());
        context.runtime.spawn(Box::pin(writing));
        Self { id, work, is_taken }
    }

    /// Queues an encoded batch of puts.
    ///
    /// # Errors
    /// The queue is full, or the engine has failed.
    pub(crate) fn push(&self, body: Bytes) -> Result<(), &'static str> {
        self.work
            .try_send(Work::Body(body))
            .map_err(|_| "it arrives faster than the disk can write it")
    }

    /// True while something waits to be written.
    pub(crate) fn is_busy(&self) -> bool {
        self.work.capacity() < self.work.max_capacity()
    }

    /// Completes once everything that was pushed before is written; fails if it never will be.
    pub(crate) fn written(&self) -> oneshot::Receiver<()> {
        let (tell, written) = oneshot::channel();
        // If the queue is full, the sender is dropped and the receiver fails at once.
        let _ = self.work.try_send(Work::Tell(tell));
        written
    }
}

async fn write_out(
    engine: Arc<dyn Engine>,
    writer: LogWriter,
    id: u64,
    mut jobs: mpsc::Receiver<Work>,
    is_taken: Arc<AtomicBool>,
) {
    let mut number = 0;
    while let Some(work) = jobs.recv().await {
        match work {
            Work::Tell(tell) => {
                let _ = tell.send(());
            }
            Work::Body(body) => {
                writer.wait_for_compaction().await;
                let mut batch = WriteBatch::new();
                batch.put(Cf::Raft, keys::staged(id, number), body);
                number += 1;
                if let Err(error) = engine.write(&batch) {
                    return tracing::error!(%error, "cannot stage a snapshot");
                }
                tokio::task::yield_now().await;
            }
        }
    }
    if number > 0 && !is_taken.load(Ordering::Acquire) {
        let mut batch = WriteBatch::new();
        batch.delete_range(Cf::Raft, keys::staged_rows(id));
        if let Err(error) = engine.write(&batch) {
            tracing::error!(%error, "cannot delete a staged snapshot");
        }
    }
}

/// The state that a replica will have once its snapshot is installed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Installation {
    /// The id under which the rows are staged; 0 for an in-memory snapshot.
    staged: u64,
    pub(crate) record: ReplicaRecord,
    pub(crate) applied: AppliedRecord,
}

impl Installation {
    /// The installation of an in-memory snapshot.
    pub(crate) fn at_once(record: ReplicaRecord, applied: AppliedRecord) -> Self {
        Self { staged: 0, record, applied }
    }

    /// The installation of a staged snapshot, whose rows are kept from now on.
    pub(crate) fn of(staging: &Staging, record: ReplicaRecord, applied: AppliedRecord) -> Self {
        staging.is_taken.store(true, Ordering::Release);
        Self { staged: staging.id, record, applied }
    }

    /// The id under which the rows are staged.
    pub(crate) fn staged_id(&self) -> u64 {
        self.staged
    }

    pub(crate) fn range(&self) -> RangeId {
        self.record.descriptor.id
    }

    /// Step 1: marks the replica, whose descriptor was `old`, as uninitialised until the installation ends.
    pub(crate) fn begin(&self, batch: &mut WriteBatch, old: &RangeDescriptor) {
        let (id, descriptor) = (self.record.id, old.clone());
        put_record(batch, &ReplicaRecord { id, initialised: false, descriptor });
        batch.put(Cf::State, keys::installation(self.range()), self.encode());
    }

    /// Step 3: records that the data is in place.
    pub(crate) fn end(&self, batch: &mut WriteBatch) {
        batch.put(Cf::State, keys::applied(self.range()), self.applied.encode());
        put_record(batch, &self.record);
        if self.staged != 0 {
            batch.delete(Cf::State, keys::installation(self.range()));
        }
    }

    fn encode(&self) -> Bytes {
        let mut body = BytesMut::new();
        body.put_u64(self.staged);
        put_bytes(&mut body, &self.record.encode());
        put_bytes(&mut body, &self.applied.encode());
        seal(&body)
    }

    fn decode(bytes: Bytes) -> Result<Self, CodecError> {
        let mut reader = open("installation", bytes)?;
        let staged = reader.u64()?;
        let record = ReplicaRecord::decode(reader.bytes()?)?;
        let applied = AppliedRecord::decode(reader.bytes()?)?;
        reader.finish()?;
        Ok(Self { staged, record, applied })
    }
}

/// Moves the first staged rows of `span` to their real keys. Returns the rest of the span, or `None` if it was empty.
fn move_piece(engine: &dyn Engine, span: &KeyRange) -> Result<Option<KeyRange>, RaftError> {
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

pub(crate) async fn move_all(
    context: &StoreContext,
    installation: &Installation,
) -> Result<(), RaftError> {
    hold_up(Quirk::StagedSnapshots, &*context.runtime).await;
    let mut left = Some(keys::staged_rows(installation.staged));
    while let Some(span) = left {
        wait_for_space(context, installation, || context.disks.own() < DiskUsage::Spent).await;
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
pub(crate) async fn wait_for_space(
    context: &StoreContext,
    installation: &Installation,
    has_space: impl Fn() -> bool,
) {
    if has_space() {
        return;
    }
    let range = installation.range();
    tracing::warn!(%range, "not enough disk space to install a snapshot: the range is out of service");
    let _counted = Counted::one_more(&context.metrics.installations_waiting);
    while !has_space() && !context.is_stopping() {
        context.runtime.sleep(SPACE_PAUSE).await;
    }
}

/// True if the disk has space for the rest of an installation.
pub(crate) fn fits(engine: &dyn Engine, installation: &Installation) -> bool {
    let rows = keys::staged_rows(installation.staged);
    has_space(engine, engine.approximate_size_bytes(Cf::Raft, &rows))
}

/// The installations that start-up could not finish.
#[derive(Default)]
pub(crate) struct Unfinished {
    /// These failed, and stay stalled.
    pub(crate) damaged: Vec<Installation>,
    /// These wait for disk space.
    pub(crate) postponed: Vec<Installation>,
}

/// Finishes the installations that a crash has interrupted, and deletes all other staged rows. Runs before any replica
/// is loaded. Returns the unfinished installations instead of failing, so that one range does not keep the store down.
pub(crate) fn resume(engine: &dyn Engine) -> Result<Unfinished, RaftError> {
    let snapshot = engine.snapshot();
    let mut cursor = snapshot.cursor(Cf::State, &keys::all_installations());
    let (mut found, mut unfinished) = (cursor.seek_to_first()?, Unfinished::default());
    while found {
        let installation = Installation::decode(Bytes::copy_from_slice(cursor.value()))?;
        let range = installation.range();
        found = cursor.next()?;
        if !fits(engine, &installation) {
            unfinished.postponed.push(installation);
            continue;
        }
        tracing::info!(%range, "resuming the installation of a snapshot");
        if let Err(error) = finish(engine, &installation) {
            tracing::error!(%range, %error, "cannot install a snapshot: the range is out of service");
            unfinished.damaged.push(installation);
        }
    }
    let mut dropped = snapshot.cursor(Cf::Raft, &keys::all_staged());
    if dropped.seek_to_first()? {
        drop_staged(engine, &unfinished)?;
    }
    Ok(unfinished)
}

fn finish(engine: &dyn Engine, installation: &Installation) -> Result<(), RaftError> {
    let rows = keys::staged_rows(installation.staged);
    let mut left = (!mutant!(HalfIsWhole)).then_some(rows);
    while let Some(span) = left {
        left = move_piece(engine, &span)?;
    }
    let mut batch = WriteBatch::new();
    installation.end(&mut batch);
    Ok(engine.write(&batch)?)
}

/// Deletes all staged rows except those of unfinished installations.
fn drop_staged(engine: &dyn Engine, unfinished: &Unfinished) -> Result<(), RaftError> {
    let needed = unfinished.damaged.iter().chain(&unfinished.postponed);
    let needed: BTreeSet<u64> = needed.map(|installation| installation.staged).collect();
    let (mut batch, mut rest) = (WriteBatch::new(), keys::all_staged());
    for rows in needed.into_iter().map(keys::staged_rows) {
        batch.delete_range(Cf::Raft, KeyRange::new(rest.start, rows.start));
        rest.start = rows.end;
    }
    batch.delete_range(Cf::Raft, rest);
    Ok(engine.write(&batch)?)
}

#[cfg(test)]
pub(crate) mod tests;
