//! A write-back cache over an engine, which saves most of the rows and reads of a transaction.
//!
//! ```text
//!  apply task --write_buffered--> buffer --last change of each key--+
//!  other writers ---------------- drain the buffer first -----------+--> lock index, version cache --> engine
//!  Raft entries and votes -------------------------------------------------------------------------> engine
//! ```
//!
//! Every write, range deletion and ingestion of the store passes through it, and it knows nothing of ranges. So splits,
//! merges, Raft snapshots and leader changes need no care.
//!
//! Invariants:
//! - A read returns exactly what it would if every write had gone to the engine at once.
//! - The engine gets buffered batches whole and in order. Only puts into [`Cf::Raft`] overtake them, so a crash leaves
//!   what it would have left with a slower apply task.
//!
//! Modules, lowest first:
//! - `buffer`, `merged`: the changes that the engine does not have yet, and a cursor over both;
//! - `generation`, `lock_index`, `version_cache`, `cached`: what is known about the engine's rows;
//! - `snapshot`, `layers`: reads through all of them;
//! - `parallel`: large writes on several threads.

mod buffer;
mod cached;
mod generation;
mod layers;
mod lock_index;
mod merged;
mod parallel;
mod snapshot;
#[cfg(test)]
mod tests;
mod version_cache;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::timing::DRAIN_DELAY;
use cribwork_types::{
    BoxFuture, Cf, FeatureLevel, KeyRange, Mutation, Runtime, RuntimeExt, WriteBatch, mutant, quirk,
};
use tokio::sync::Notify;

use self::buffer::{Buffer, View};
use self::cached::{Cached, is_transactional};
use self::layers::CurrentLayers;
use self::parallel::Helpers;
use crate::incoming::{Incoming, RangeEnds};
use crate::sync::Mutex;
use crate::{DiskSpace, Engine, EngineError, EngineSnapshot, EngineStatistics, check_keys};

/// The shortest time between two scans for the lock index.
const SCAN_PAUSE: Duration = Duration::from_secs(5);
/// The version cache takes the size of the block cache divided by this, and at most the second limit.
const CACHE_DIVISOR: usize = 16;
const CACHE_BYTES_MAX: usize = 64 << 20;

/// An engine with a write buffer, an index of its locks, and a cache of the newest versions of its keys. Nothing else
/// may write to the wrapped engine.
pub struct WriteBack {
    shared: Arc<Shared>,
}

struct Shared {
    cached: Arc<Cached>,
    layers: CurrentLayers,
    helpers: Helpers,
    /// Serialises all writes except those that may overtake the buffer. Holds the first failure.
    writer: Mutex<Option<EngineError>>,
    /// Notified when a buffer gets its first change.
    buffered: Arc<Notify>,
}

impl WriteBack {
    /// Wraps `engine`, whose block cache has `block_cache_bytes`. The caller must run [`Self::maintain`].
    pub fn new(engine: Arc<dyn Engine>, block_cache_bytes: usize) -> Arc<Self> {
        let cached = Arc::new(Cached::new(engine, cache_bytes(block_cache_bytes)));
        let (layers, helpers, writer, buffered) = Default::default();
        Arc::new(Self { shared: Arc::new(Shared { cached, layers, helpers, writer, buffered }) })
    }

    /// Lets [`Engine::write_parts`] use as many threads as suits a node with this many `workers`.
    #[doc(hidden)]
    pub fn start_threads(&self, workers: usize) {
        self.shared.helpers.start(workers);
    }

    /// The most memory that it takes beside a block cache of `block_cache_bytes`. A snapshot may keep an older buffer.
    pub fn memory_bytes(block_cache_bytes: usize) -> usize {
        buffer::BYTES_MAX + lock_index::BYTES_MAX + cache_bytes(block_cache_bytes)
    }

    /// The task that drains the buffer after a delay, and builds the lock index. It rests while nothing is buffered,
    /// and does not keep the engine open.
    pub fn maintain(&self, runtime: Arc<dyn Runtime>) -> BoxFuture<()> {
        let (shared, buffered) = (Arc::downgrade(&self.shared), self.shared.buffered.clone());
        Box::pin(async move {
            let mut next_scan = Duration::ZERO;
            loop {
                buffered.notified().await;
                runtime.sleep(DRAIN_DELAY).await;
                let Some(shared) = shared.upgrade() else { return };
                let draining = shared.clone();
                if shared.cached.engine.write_pressure() >= 1.0 {
                    // A write might block, and the apply task would wait for it.
                    buffered.notify_one();
                } else if runtime.blocking(move || draining.drain()).await.is_err() {
                    return;
                } else if !shared.cached.locks.is_complete() && runtime.now() >= next_scan {
                    runtime.blocking(move || shared.cached.scan_locks()).await;
                    next_scan = runtime.now() + SCAN_PAUSE;
                }
            }
        })
    }

    fn engine(&self) -> &dyn Engine {
        &*self.shared.cached.engine
    }

    fn buffer_view(&self) -> Option<View> {
        self.shared.layers.buffer().view()
    }
}

fn cache_bytes(block_cache_bytes: usize) -> usize {
    (block_cache_bytes / CACHE_DIVISOR).min(CACHE_BYTES_MAX)
}

/// True for a Raft entry or a vote, which depends on no applied data. A purge does, and always deletes a range.
fn may_overtake(mutation: &Mutation) -> bool {
    match mutation {
        Mutation::Put { cf, .. } => *cf == Cf::Raft,
        Mutation::Delete { .. } => false,
        Mutation::DeleteRange { cf, .. } => *cf == Cf::Raft && mutant!("purge-overtakes-buffer"),
    }
}

/// True if `batch` should join `buffer`. Only transactions gain by it, but other rows must not keep draining it.
fn is_worth_buffering(batch: &WriteBatch, buffer: &Buffer) -> bool {
    let fits = |mutation: &Mutation| match mutation {
        Mutation::Put { cf, .. } => *cf != Cf::Raft,
        // Garbage collection has nothing to cancel, and its batches are large.
        Mutation::Delete { cf, .. } => !matches!(cf, Cf::Raft | Cf::Write),
        Mutation::DeleteRange { .. } => false,
    };
    (batch.mutations.iter().any(is_transactional) || !buffer.is_empty())
        && batch.mutations.iter().all(fits)
        && buffer::memory_bytes(batch) < buffer::BYTES_MAX
}

impl Drop for Shared {
    /// Lets the task of [`WriteBack::maintain`] end.
    fn drop(&mut self) {
        self.buffered.notify_one();
    }
}

impl Shared {
    /// Runs `write` as the only writer, with the current buffer. After a failure no other write runs.
    fn exclusively(
        &self,
        write: impl FnOnce(&Buffer) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let mut failure = self.writer.lock();
        if let Some(first) = &*failure {
            return Err(first.stopped());
        }
        write(&self.layers.buffer()).inspect_err(|error| *failure = Some(error.clone()))
    }

    /// Writes the buffer's changes to the engine.
    fn drain(&self) -> Result<(), EngineError> {
        self.exclusively(|buffer| self.store(buffer))
    }

    /// For the only writer: writes the changes of the current `buffer` as one batch, and replaces it.
    fn store(&self, buffer: &Buffer) -> Result<(), EngineError> {
        if buffer.is_empty() {
            return Ok(());
        }
        let mut batch = buffer.net_changes();
        self.cached.locks.drop_needless_deletions(&mut batch);
        if mutant!("buffer-replaced-before-write") {
            self.layers.note_drain();
        }
        self.cached.write(&batch)?;
        self.layers.note_drain();
        Ok(())
    }

    /// For the only writer: writes the current `buffer`, and then `batch`, whose independent parts end at `ends`.
    fn write_through(
        &self,
        buffer: &Buffer,
        batch: &WriteBatch,
        ends: &[usize],
    ) -> Result<(), EngineError> {
        self.store(buffer)?;
        self.helpers.write(batch, ends, |share| self.cached.write(share))?;
        self.layers.note_change();
        Ok(())
    }
}

impl Engine for WriteBack {
    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        if batch.mutations.iter().all(may_overtake) {
            return self.engine().write(batch);
        }
        check_keys(batch)?;
        self.shared.exclusively(|buffer| self.shared.write_through(buffer, batch, &[]))
    }

    fn write_buffered(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        self.write_parts(batch, &[])
    }

    fn write_parts(&self, batch: &WriteBatch, ends: &[usize]) -> Result<(), EngineError> {
        check_keys(batch)?;
        let shared = &self.shared;
        shared.exclusively(|buffer| {
            if !is_worth_buffering(batch, buffer) {
                return shared.write_through(buffer, batch, ends);
            }
            if buffer.is_empty() {
                shared.buffered.notify_one();
            }
            buffer.add(batch);
            let is_full = buffer.is_full() || quirk::fires("full-write-buffer", 8);
            if is_full { shared.store(buffer) } else { Ok(()) }
        })
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.engine().sync()
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match self.buffer_view().and_then(|buffer| buffer.get(cf, key)) {
            Some(value) => Ok(value),
            None => self.engine().get(cf, key),
        }
    }

    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        Arc::new(self.shared.layers.snapshot(&self.shared.cached))
    }

    fn data_snapshot(&self) -> Arc<dyn EngineSnapshot> {
        Arc::new(self.shared.layers.data_snapshot(&self.shared.cached))
    }

    fn approximate_size_bytes(&self, cf: Cf, range: &KeyRange) -> u64 {
        let rows = self.buffer_view().map_or_else(Vec::new, |buffer| buffer.rows(cf, range));
        let buffered: usize = rows.iter().map(|(key, value)| key.len() + value.len()).sum();
        self.engine().approximate_size_bytes(cf, range) + buffered as u64
    }

    fn require_level(&self, level: FeatureLevel) -> Result<(), EngineError> {
        self.engine().require_level(level)
    }

    fn scratch(&self) -> std::io::Result<Box<dyn crate::Scratch>> {
        self.engine().scratch()
    }

    fn used_bytes(&self) -> u64 {
        self.engine().used_bytes()
    }

    fn fit_compactions(&self) -> u64 {
        self.engine().fit_compactions()
    }

    fn disk_space(&self) -> DiskSpace {
        self.engine().disk_space()
    }

    fn compact(&self, cf: Cf, range: &KeyRange) -> Result<(), EngineError> {
        self.shared.drain()?;
        self.engine().compact(cf, range)
    }

    fn rewrite_old_file(&self) -> Result<Option<KeyRange>, EngineError> {
        self.engine().rewrite_old_file()
    }

    fn maintain_blob_files(&self, is_disk_full: bool) -> Result<bool, EngineError> {
        self.engine().maintain_blob_files(is_disk_full)
    }

    fn blob_garbage(&self) -> crate::BlobGarbage {
        self.engine().blob_garbage()
    }

    fn cancel_compactions(&self) {
        self.engine().cancel_compactions();
    }

    fn encryption(&self) -> Option<Arc<dyn crate::Encryption>> {
        self.engine().encryption()
    }

    fn take_deleted_spans(&self, cf: Cf) -> Vec<KeyRange> {
        self.engine().take_deleted_spans(cf)
    }

    fn is_worth_compacting(&self, cf: Cf, range: &KeyRange) -> Result<bool, EngineError> {
        self.shared.drain()?;
        self.engine().is_worth_compacting(cf, range)
    }

    fn write_pressure(&self) -> f64 {
        self.engine().write_pressure()
    }

    fn probe(&self) -> bool {
        self.engine().probe()
    }

    fn statistics(&self) -> Option<EngineStatistics> {
        let buffered = self.shared.layers.buffer().bytes();
        let write_back_bytes = (buffered + self.shared.cached.bytes()) as u64;
        Some(EngineStatistics { write_back_bytes, ..self.engine().statistics()? })
    }

    fn incoming(&self) -> Option<Arc<dyn Incoming>> {
        let (files, shared) = (self.engine().incoming()?, self.shared.clone());
        Some(Arc::new(WriteBackIncoming { files, shared }))
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.shared.drain()?;
        self.engine().flush()
    }
}

/// The engine's incoming files. An ingestion may take long, so writes go on during it.
struct WriteBackIncoming {
    files: Arc<dyn Incoming>,
    shared: Arc<Shared>,
}

impl Incoming for WriteBackIncoming {
    fn append(&self, set: u64, rows: &WriteBatch) -> Result<(), EngineError> {
        self.files.append(set, rows)
    }

    fn finish(&self, set: u64) -> Result<Vec<(Cf, u32)>, EngineError> {
        self.files.finish(set)
    }

    fn ingest(&self, set: u64, cf: Cf, files: Range<u32>) -> Result<(), EngineError> {
        self.shared.drain()?;
        // RocksDB numbers the ingested rows if any snapshot exists, and may later rewrite their files for that.
        self.shared.layers.note_change();
        let ingested = self.shared.cached.ingest(cf, || self.files.ingest(set, cf, files));
        self.shared.layers.note_change();
        ingested
    }

    fn remove(&self, set: u64) -> Result<(), EngineError> {
        self.files.remove(set)
    }

    fn sets(&self) -> Result<Vec<u64>, EngineError> {
        self.files.sets()
    }

    fn align_files(&self, ends: RangeEnds) {
        self.files.align_files(ends);
    }
}
