//! Snapshots that are too large for memory.
//!
//! What arrives of one is *staged*: written to the store as it comes, where nobody looks for data. Once
//! it is whole, it is brought into place:
//!
//! 1. in one batch, the old data goes, the replica's record says that it holds none, and an
//!    [`Installation`] is noted;
//! 2. piece by piece, rows move from where they were staged to where they belong;
//! 3. in one batch, the record and the applied position of the snapshot come, and the note goes.
//!
//! A crash leaves a prefix of what was written ([`Engine`]). So whoever finds the note also finds every row
//! that has not moved yet, and ends the installation before anything else is looked at ([`resume`]): Raft
//! sees a replica as it was, or as the snapshot made it. What was staged and has no note is dropped.
//!
//! An installation that stops before its end is *half*: the node stops, or a row cannot be read. The next start
//! of the process goes on with it, so until then nothing else may happen to the replica or to its keys, and it
//! answers nobody ([`NodeShared::is_half_installed`]).
//!
//! Rows that move are written again before the room that they took is free, and others write, too. A write that
//! fails stops the node, so the move rests while the disk is full and most of the reserve is gone ([`DiskUsage`]). A start
//! that finds no room for all that is left leaves the range out of service, and goes on with it once there is.
//!
//! The apply task goes on with other groups between the first batch and the last. Meanwhile nobody else may
//! take the keys that the snapshot covers ([`NodeShared::check_overlap`]), and the replica's instance is not
//! built anew ([`Replica::installed`]).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_engine::Engine;
use cribwork_types::codec::{Reader, put_bytes};
use cribwork_types::quirk::{Quirk, hold_up};
use cribwork_types::seeded::{Bug, has};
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

/// Pause between two looks whether there is room to go on.
const SPACE_PAUSE: Duration = Duration::from_millis(250);

/// What a task of its own does with a snapshot that is staged: whoever takes messages must not wait for
/// a disk.
enum Work {
    /// Rows to be written.
    Body(Bytes),
    /// Everything before this is written.
    Tell(oneshot::Sender<()>),
}

/// One snapshot on its way into the store. Dropped, it leaves nothing behind.
pub(crate) struct Staging {
    id: u64,
    work: mpsc::Sender<Work>,
    /// It is being installed: what was written stays.
    is_taken: Arc<AtomicBool>,
}

impl Staging {
    pub(crate) fn begin(context: &Arc<StoreContext>) -> Self {
        let (work, jobs) = mpsc::channel(SNAPSHOT_BODIES_QUEUED_MAX);
        let (id, is_taken) = (context.next_number(), Arc::new(AtomicBool::new(false)));
        let writing = write_out(context.engine.clone(), id, jobs, is_taken.clone());
        context.runtime.spawn(Box::pin(writing));
        Self { id, work, is_taken }
    }

    /// Takes an encoded batch of puts.
    ///
    /// # Errors
    /// The queue is full, or the store has failed.
    pub(crate) fn push(&self, body: Bytes) -> Result<(), &'static str> {
        self.work.try_send(Work::Body(body)).map_err(|_| "it comes faster than the disk takes it")
    }

    /// True while something waits to be written.
    pub(crate) fn is_busy(&self) -> bool {
        self.work.capacity() < self.work.max_capacity()
    }

    /// Completes once everything that was pushed before is written; fails if it never will be.
    pub(crate) fn written(&self) -> oneshot::Receiver<()> {
        let (tell, written) = oneshot::channel();
        // Without room for the question, whoever waits for the answer hears at once that there is none.
        let _ = self.work.try_send(Work::Tell(tell));
        written
    }
}

async fn write_out(
    engine: Arc<dyn Engine>,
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
            tracing::error!(%error, "cannot drop what was staged of a snapshot");
        }
    }
}

/// The end of an installation: what the range is then.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Installation {
    /// Under which its rows are staged.
    staged: u64,
    pub(crate) record: ReplicaRecord,
    pub(crate) applied: AppliedRecord,
}

impl Installation {
    /// Of a snapshot that is in memory.
    pub(crate) fn at_once(record: ReplicaRecord, applied: AppliedRecord) -> Self {
        Self { staged: 0, record, applied }
    }

    /// Of a snapshot that was staged, and stays so until it is in place.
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

    /// From here on the replica, which was `old`, holds no data until the installation ends.
    pub(crate) fn begin(&self, batch: &mut WriteBatch, old: &RangeDescriptor) {
        let (id, descriptor) = (self.record.id, old.clone());
        put_record(batch, &ReplicaRecord { id, initialised: false, descriptor });
        batch.put(Cf::State, keys::installation(self.range()), self.encode());
    }

    /// The data is in place.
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

/// Moves the first staged rows of `span` to where they belong; what is left of it, if anything was there.
fn move_piece(engine: &dyn Engine, span: &KeyRange) -> Result<Option<KeyRange>, RaftError> {
    let snapshot = engine.snapshot();
    let mut cursor = snapshot.cursor(Cf::Raft, span);
    let (mut batch, mut bytes, mut end) = (WriteBatch::new(), 0, None);
    let mut found = cursor.seek_to_first()?;
    while found && bytes < SNAPSHOT_PIECE_BYTES {
        bytes += cursor.value().len();
        let mut body = Reader::new("staged snapshot", Bytes::copy_from_slice(cursor.value()));
        batch.append(WriteBatch::decode(&mut body)?);
        // With the rows themselves: whoever goes on after a crash finds each of them in one place. One by one:
        // the logs of all groups are in this family, and each interval that is deleted costs their readers.
        batch.delete(Cf::Raft, Bytes::copy_from_slice(cursor.key()));
        // The first key behind this one.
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
        if context.is_stopping() {
            // The next start of the process goes on from here.
            return Err(RaftError::Shutdown);
        }
        left = move_piece(context.engine.as_ref(), &span)?;
        // Not faster than the disk takes it: logs of other groups wait for the same one.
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
    tracing::warn!(%range, "no room on the disk to install a snapshot: the range is out of service");
    let _counted = Counted::one_more(&context.metrics.installations_waiting);
    while !has_space() && !context.is_stopping() {
        context.runtime.sleep(SPACE_PAUSE).await;
    }
}

/// True if the disk takes all that is left of an installation.
pub(crate) fn fits(engine: &dyn Engine, installation: &Installation) -> bool {
    let rows = keys::staged_rows(installation.staged);
    has_space(engine, engine.approximate_size_bytes(Cf::Raft, &rows))
}

/// Installations that a start has not ended.
#[derive(Default)]
pub(crate) struct Unfinished {
    /// They cannot be ended ([`NodeShared::mark_stalled`]).
    pub(crate) damaged: Vec<Installation>,
    /// The disk has no room for them now ([`x`]).
    pub(crate) postponed: Vec<Installation>,
}

/// Ends the installations that a crash has interrupted, and drops what arrived of other snapshots. Comes
/// before anybody looks at a replica. Gives those that are not ended: for the sake of one range, the others are
/// not to stay away.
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
        tracing::info!(%range, "ending the installation of a snapshot");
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
    let mut left = (!has(Bug::HalfIsWhole)).then_some(rows);
    while let Some(span) = left {
        left = move_piece(engine, &span)?;
    }
    let mut batch = WriteBatch::new();
    installation.end(&mut batch);
    Ok(engine.write(&batch)?)
}

/// Drops all that is staged, but for what is still needed.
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
