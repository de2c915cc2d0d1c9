//! Installing a staged snapshot, and resuming that after a crash.
//!
//! An ingestion covers one column family, and is outside the order of the write-ahead log. So once the files are synced:
//!
//! 1. The apply task marks the replica as uninitialised, and writes an [`Installation`] record.
//! 2. The old rows in the snapshot's spans are deleted, and the log is synced.
//! 3. The files are ingested.
//! 4. The apply task writes the snapshot's replica record and applied record, and deletes the installation record.
//! 5. The log is synced, and the files are deleted.
//!
//! A start that finds the installation record therefore also finds the files. It repeats steps 2 to 5 before it loads
//! any replica ([`resume`]), so Raft sees a replica either as it was or as the snapshot made it. Files without a record
//! are deleted.
//!
//! The apply task serves other groups between steps 1 and 4. Meanwhile no other range may take the snapshot's keys
//! ([`crate::registry::overlap`]), and the replica's Raft instance is not rebuilt. An installation that fails *stalls*:
//! until the next start resumes it, nothing may change the replica or its keys, and the replica serves nothing.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use cribwork_engine::{Engine, EngineError, Incoming};
use cribwork_types::codec::put_bytes;
use cribwork_types::mutant;
use cribwork_types::quirk::{Quirk, hold_up};
use cribwork_types::{Cf, CodecError, RangeDescriptor, RangeId, RuntimeExt, WriteBatch};
use tokio::sync::MutexGuard;

use crate::context::StoreContext;
use crate::error::RaftError;
use crate::format::initial_state::put_record;
use crate::format::keys;
use crate::format::records::{AppliedRecord, ReplicaRecord, open, seal};
use crate::snapshot::staged_rows;
use crate::snapshot::staging::Files;

/// The most files of one ingestion. They may all go to level 0, where too many would make the engine block writes.
const FILES_AT_ONCE: u32 = 4;
/// Below this write pressure, one ingestion cannot cause full pressure, at which the store's other ranges would stop.
const SAFE_PRESSURE_MAX: f64 = 0.75;
/// A learner ingests nothing at these write pressures or above: at first, and after [`PATIENCE`].
const LEARNER_PRESSURES_MAX: [f64; 2] = [0.5, SAFE_PRESSURE_MAX];
/// The same for a voter, which a quorum may be waiting for.
const VOTER_PRESSURES_MAX: [f64; 2] = [SAFE_PRESSURE_MAX, 1.0];
/// How long an installation keeps to its first limit. Its sender waits twice as long.
const PATIENCE: Duration = Duration::from_secs(30);
/// The pause between two checks of the write pressure.
const PRESSURE_PAUSE: Duration = Duration::from_millis(50);

/// Where the rows of a snapshot are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// In the batch that installs it.
    Batch,
    /// In table files.
    Files(Files),
    /// In the `raft` column family under this id, where an older release put them.
    Rows(u64),
}

/// The state that a replica will have once its snapshot is installed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Installation {
    pub(crate) source: Source,
    pub(crate) record: ReplicaRecord,
    pub(crate) applied: AppliedRecord,
}

impl Installation {
    /// The id under which the snapshot is staged, or 0.
    pub(crate) fn staged_id(&self) -> u64 {
        match &self.source {
            Source::Batch => 0,
            Source::Files(Files { set: id, .. }) | Source::Rows(id) => *id,
        }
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

    /// Steps 2 and 3, on the blocking pool.
    pub(crate) async fn put_in_place(&self, context: &StoreContext) -> Result<(), RaftError> {
        let files = match &self.source {
            Source::Batch => return Ok(()),
            Source::Rows(id) => return staged_rows::move_later(context, self.range(), *id).await,
            Source::Files(files) => files,
        };
        let (runtime, incoming) = (&context.runtime, self.incoming(context.engine.as_ref())?);
        hold_up(Quirk::StagedSnapshots, &**runtime).await;
        let (engine, descriptor) = (context.engine.clone(), self.record.descriptor.clone());
        runtime.blocking(move || clear(engine.as_ref(), &descriptor)).await?;
        if !mutant!("ingested-before-record") {
            context.writer.barrier().await?;
        }
        let votes = self.record.descriptor.replica(self.record.id).is_none_or(|it| it.role.votes());
        let pressures_max = if votes { VOTER_PRESSURES_MAX } else { LEARNER_PRESSURES_MAX };
        let patient_until = runtime.now() + PATIENCE;
        for (turn, (cf, numbers)) in ingestions(files).into_iter().enumerate() {
            let only_one = wait_to_ingest(context, pressures_max, patient_until).await;
            let (incoming, set) = (incoming.clone(), files.set);
            runtime.blocking(move || incoming.ingest(set, cf, numbers)).await?;
            drop(only_one);
            if turn == 0 {
                hold_up(Quirk::StagedSnapshots, &**runtime).await;
            }
        }
        Ok(())
    }

    /// Step 4: records that the data is in place.
    pub(crate) fn end(&self, batch: &mut WriteBatch) {
        batch.put(Cf::State, keys::applied(self.range()), self.applied.encode());
        put_record(batch, &self.record);
        if self.source != Source::Batch {
            batch.delete(Cf::State, keys::installation(self.range()));
        }
    }

    /// Step 5.
    pub(crate) async fn remove_files(&self, context: &StoreContext) -> Result<(), RaftError> {
        let Source::Files(Files { set, .. }) = self.source else { return Ok(()) };
        if !mutant!("files-removed-early") {
            context.writer.barrier().await?;
        }
        let incoming = self.incoming(context.engine.as_ref())?;
        Ok(context.runtime.blocking(move || incoming.remove(set)).await?)
    }

    /// Steps 2 to 4, before the store serves anything.
    fn repeat(&self, engine: &dyn Engine) -> Result<(), RaftError> {
        match &self.source {
            _ if mutant!("half-is-whole") => {}
            Source::Batch => {}
            Source::Rows(id) => staged_rows::move_at_start(engine, *id)?,
            Source::Files(files) => {
                let incoming = self.incoming(engine)?;
                clear(engine, &self.record.descriptor)?;
                // The record may have outlived only the process, and not be on the disk yet.
                engine.sync()?;
                for (cf, numbers) in ingestions(files) {
                    incoming.ingest(files.set, cf, numbers)?;
                }
            }
        }
        let mut batch = WriteBatch::new();
        self.end(&mut batch);
        Ok(engine.write(&batch)?)
    }

    fn incoming(&self, engine: &dyn Engine) -> Result<Arc<dyn Incoming>, RaftError> {
        let why = "the engine cannot ingest the files of its snapshot";
        engine.incoming().ok_or_else(|| RaftError::Refused { range: self.range(), why: why.into() })
    }

    /// The files follow the record of older releases, which therefore refuse it instead of ending the installation
    /// without them.
    fn encode(&self) -> Bytes {
        let mut body = BytesMut::new();
        body.put_u64(self.staged_id());
        put_bytes(&mut body, &self.record.encode());
        put_bytes(&mut body, &self.applied.encode());
        if let Source::Files(files) = &self.source {
            body.put_u8(files.counts.len() as u8);
            for (cf, count) in &files.counts {
                body.put_u8(*cf as u8);
                body.put_u32(*count);
            }
        }
        seal(&body)
    }

    fn decode(bytes: Bytes) -> Result<Self, CodecError> {
        let mut reader = open("installation", bytes)?;
        let id = reader.u64()?;
        let record = ReplicaRecord::decode(reader.bytes()?)?;
        let applied = AppliedRecord::decode(reader.bytes()?)?;
        if reader.remaining() == 0 {
            return Ok(Self { source: Source::Rows(id), record, applied });
        }
        let mut counts = Vec::new();
        for _ in 0..reader.u8()? {
            let cf = Cf::from_number(reader.u8()?);
            let cf = cf.ok_or_else(|| reader.malformed("unknown column family"))?;
            counts.push((cf, reader.u32()?));
        }
        reader.finish()?;
        Ok(Self { source: Source::Files(Files { set: id, counts }), record, applied })
    }
}

/// Waits until the engine has room for one more ingestion, which must run under the returned lock. Otherwise all
/// installations that have waited would ingest at once, and add enough files to make the engine block writes.
async fn wait_to_ingest(
    context: &StoreContext,
    [first_max, later_max]: [f64; 2],
    patient_until: Duration,
) -> MutexGuard<'_, ()> {
    let runtime = &context.runtime;
    loop {
        let only_one = context.installations.ingestion.lock().await;
        // The log writer's reading may be from before the last ingestion.
        let engine = context.engine.clone();
        let pressure = runtime.blocking(move || engine.write_pressure()).await;
        let pressure_max = if runtime.now() < patient_until { first_max } else { later_max };
        // A node that stops does not give up, so that it leaves no installation for an older release to find.
        if pressure < pressure_max || context.is_stopping() || context.writer.check_open().is_err()
        {
            return only_one;
        }
        drop(only_one);
        runtime.sleep(PRESSURE_PAUSE).await;
    }
}

/// Divides `files` into ingestions.
fn ingestions(files: &Files) -> Vec<(Cf, Range<u32>)> {
    let of_family = |&(cf, count): &(Cf, u32)| {
        let firsts = (0..count).step_by(FILES_AT_ONCE as usize);
        firsts.map(move |first| (cf, first..count.min(first.saturating_add(FILES_AT_ONCE))))
    };
    files.counts.iter().flat_map(of_family).collect()
}

/// Deletes the rows of `descriptor`. Spans without rows are left alone, because a deletion in a memtable makes the
/// ingestion flush it, and keeps the files out of the last level.
fn clear(engine: &dyn Engine, descriptor: &RangeDescriptor) -> Result<(), EngineError> {
    let (snapshot, mut batch) = (engine.snapshot(), WriteBatch::new());
    for (cf, span) in keys::data_spans(descriptor) {
        if snapshot.uncached_cursor(cf, &span).seek_to_first()?
            && !mutant!("snapshot-over-old-data")
        {
            batch.delete_range(cf, span);
        }
    }
    if batch.is_empty() { Ok(()) } else { engine.write(&batch) }
}

/// The installations that start-up could not finish.
#[derive(Default)]
pub(crate) struct Unfinished {
    /// These failed, and stay stalled.
    pub(crate) damaged: Vec<Installation>,
    /// These wait for disk space.
    pub(crate) postponed: Vec<Installation>,
}

/// Finishes the installations that a crash has interrupted, and deletes all other staged snapshots. Runs before any
/// replica is loaded. Returns the unfinished installations instead of failing, so that one range does not keep the store
/// down.
pub(crate) fn resume(engine: &dyn Engine) -> Result<Unfinished, RaftError> {
    let snapshot = engine.snapshot();
    let mut cursor = snapshot.cursor(Cf::State, &keys::all_installations());
    let (mut found, mut unfinished) = (cursor.seek_to_first()?, Unfinished::default());
    while found {
        let installation = Installation::decode(Bytes::copy_from_slice(cursor.value()))?;
        let range = installation.range();
        found = cursor.next()?;
        if matches!(installation.source, Source::Rows(id) if !staged_rows::fits(engine, id)) {
            unfinished.postponed.push(installation);
            continue;
        }
        tracing::info!(%range, "resuming the installation of a snapshot");
        if let Err(error) = installation.repeat(engine) {
            tracing::error!(%range, %error, "cannot install a snapshot: the range is out of service");
            unfinished.damaged.push(installation);
        }
    }
    let needed = unfinished.damaged.iter().chain(&unfinished.postponed);
    let needed: BTreeSet<u64> = needed.map(Installation::staged_id).collect();
    staged_rows::remove_others(engine, &needed)?;
    remove_other_files(engine, &needed)?;
    Ok(unfinished)
}

/// Deletes all incoming files except the `needed` sets.
fn remove_other_files(engine: &dyn Engine, needed: &BTreeSet<u64>) -> Result<(), EngineError> {
    let Some(incoming) = engine.incoming() else { return Ok(()) };
    let mut sets = incoming.sets()?;
    sets.retain(|set| !needed.contains(set));
    if !sets.is_empty() && !mutant!("orphans-removed-early") {
        // A power cut must not bring back the record of an installation that has ended.
        engine.sync()?;
    }
    sets.into_iter().try_for_each(|set| incoming.remove(set))
}

#[cfg(test)]
pub(crate) mod older_tests;
#[cfg(test)]
mod tests;
