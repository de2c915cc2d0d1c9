//! A simulated disk: it can lose unsynced writes, fail, fill up, and corrupt blocks.
//!
//! Writes consume no space: only faults change the free space that it reports.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use bytes::Bytes;
use cribwork_engine::summary::{Found, Search, SizeProfile};
use cribwork_engine::{Cursor, DiskSpace, EncryptionGoal, Engine, EngineError, EngineSnapshot};
use cribwork_engine::{Incoming, IncomingStep, Intercepted};
use cribwork_mvcc::{WriteKind, WriteRef};
use cribwork_types::quirk::{Quirk, strikes};
use cribwork_types::{Cf, KeyRange, Mutation, SplitMix64, WriteBatch};
use parking_lot::Mutex;

use crate::env::clock::{HostClock, Stall};
use crate::env::store::{Store, StoreKind};
use crate::random::Random;

/// The I/O fault that is active on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum DiskFault {
    /// No fault.
    None,
    /// Writes fail.
    WriteFails,
    /// Syncs fail, and the writes that they covered are lost at the next crash.
    SyncFails,
    /// Writes and syncs fail for lack of space, although the disk reported enough.
    Full,
}

/// The disk of one host. It outlives the node.
pub(crate) struct SimDisk {
    kind: StoreKind,
    encryption: EncryptionGoal,
    /// The store that the current incarnation writes to. A crash may replace it.
    store: Mutex<Store>,
    /// Whether the store was replaced since the last [`Self::take_new`].
    is_new: AtomicBool,
    is_copy: AtomicBool,
    fault: AtomicU8,
    syncs: AtomicU64,
    /// Whether a sync has failed. Until the machine restarts, no later write becomes durable, even if later syncs
    /// succeed.
    lost: AtomicBool,
    /// The free space that the disk reports, bytes.
    available_bytes: AtomicU64,
    /// The corrupt block, or [`BLOCKS`] if there is none. A key's hash determines its block. Every read of the block
    /// fails its checksum.
    damaged: AtomicU64,
    /// Every commit record and transactional value that was ever written. Only committed entries are applied, so the
    /// rows stay true after a crash, garbage collection or the loss of the disk.
    pub(crate) archive: Mutex<BTreeMap<(Cf, Bytes), Bytes>>,
}

/// Number of blocks on a disk.
const BLOCKS: u64 = 64;
/// The capacity that the disk reports. Nodes keep 1 or 2 GiB of it free.
const CAPACITY_BYTES: u64 = 100 << 30;

impl SimDisk {
    /// The disk of the host with this number. Every second host encrypts its RocksDB.
    ///
    /// # Errors
    /// If RocksDB cannot be created.
    pub(crate) fn new(kind: StoreKind, host: usize) -> anyhow::Result<Arc<Self>> {
        let encryption = match host % 2 {
            0 => EncryptionGoal::Encrypted { now_ms: 0 },
            _ => EncryptionGoal::Plain,
        };
        Ok(Arc::new(Self {
            kind,
            encryption,
            store: Mutex::new(Store::new(kind, encryption)?),
            is_new: AtomicBool::new(false),
            is_copy: AtomicBool::new(false),
            fault: AtomicU8::new(DiskFault::None as u8),
            syncs: AtomicU64::new(0),
            lost: AtomicBool::new(false),
            available_bytes: AtomicU64::new(CAPACITY_BYTES / 2),
            damaged: AtomicU64::new(BLOCKS),
            archive: Mutex::default(),
        }))
    }

    /// Simulates a process crash. With `power`, the machine also loses power, and only a prefix of the unsynced writes
    /// survives.
    pub(crate) fn crash(&self, power: Option<&mut Random>) {
        let mut store = self.store.lock();
        let crashed = match self.lost.swap(false, Ordering::Relaxed) {
            true => store.lose_unsynced(),
            false => store.crash(power),
        };
        if let Err(error) = crashed {
            panic!("a store cannot be opened after a crash: {error:#}");
        }
    }

    /// Drops all unsynced writes: the worst outcome of a power loss. The node must be down.
    #[cfg(test)]
    pub(crate) fn lose_unsynced(&self) -> anyhow::Result<()> {
        self.store.lock().lose_unsynced()
    }

    /// Replaces the contents with an empty store. The node must be down.
    pub(crate) fn replace_with_empty(&self) {
        self.replace(Store::new(self.kind, self.encryption).unwrap_or_else(creation_failed), false);
    }

    /// A copy of the current contents.
    pub(crate) fn copy(&self) -> Store {
        self.store.lock().copy().unwrap_or_else(creation_failed)
    }

    /// Replaces the contents with a copy that the cluster must reject. The node must be down.
    pub(crate) fn restore(&self, copy: Store) {
        self.replace(copy, true);
    }

    fn replace(&self, store: Store, is_copy: bool) {
        *self.store.lock() = store;
        self.is_new.store(true, Ordering::Relaxed);
        self.is_copy.store(is_copy, Ordering::Relaxed);
    }

    /// Whether it holds a restored copy.
    pub(crate) fn is_copy(&self) -> bool {
        self.is_copy.load(Ordering::Relaxed)
    }

    /// Whether the contents were replaced since the last call.
    pub(crate) fn take_new(&self) -> bool {
        self.is_new.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn set_fault(&self, fault: DiskFault) {
        self.fault.store(fault as u8, Ordering::Relaxed);
    }

    /// Sets the free space that the disk reports.
    pub(crate) fn set_available_bytes(&self, available_bytes: u64) {
        self.available_bytes.store(available_bytes, Ordering::Relaxed);
    }

    /// Corrupts the block that `number` selects.
    pub(crate) fn flip_a_bit(&self, number: u64) {
        self.damaged.store(number % BLOCKS, Ordering::Relaxed);
    }

    /// Clears all faults, including corruption.
    pub(crate) fn repair(&self) {
        self.set_fault(DiskFault::None);
        self.set_available_bytes(CAPACITY_BYTES / 2);
        self.damaged.store(BLOCKS, Ordering::Relaxed);
    }

    fn check_block(&self, cf: Cf, key: &[u8]) -> Result<(), EngineError> {
        let damaged = self.damaged.load(Ordering::Relaxed);
        if damaged == BLOCKS {
            return Ok(());
        }
        let hash = key.iter().fold(cf as u64, |hash, byte| {
            SplitMix64::mix(hash.wrapping_mul(31).wrapping_add(u64::from(*byte)))
        });
        match hash % BLOCKS == damaged {
            true => {
                let detail = "block checksum mismatch (simulated)".to_owned();
                Err(EngineError::Corruption { what: "read", detail })
            }
            false => Ok(()),
        }
    }

    /// Number of successful syncs. It is part of the trace hash.
    pub(crate) fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }

    pub(crate) fn engine(&self) -> Arc<dyn Engine> {
        self.store.lock().engine()
    }

    fn check(&self, what: &'static str, failing: DiskFault) -> Result<(), EngineError> {
        let fault = self.fault.load(Ordering::Relaxed);
        let detail = "simulated".to_owned();
        match fault {
            _ if fault == failing as u8 => Err(EngineError::Io { what, detail }),
            _ if fault == DiskFault::Full as u8 => Err(EngineError::DiskFull { what, detail }),
            _ => Ok(()),
        }
    }
}

fn creation_failed(error: anyhow::Error) -> Store {
    panic!("cannot create another disk: {error:#}")
}

/// Whether a row belongs in [`SimDisk::archive`]. A rollback record does not: it can have the key of another
/// transaction's commit record, before that is written or after it is collected.
fn is_archived(cf: Cf, row: &[u8]) -> bool {
    let is_rollback = || WriteRef::decode(row).is_ok_and(|it| it.kind == WriteKind::Rollback);
    cf == Cf::Default || cf == Cf::Write && !is_rollback()
}

/// The disk as the engine of one incarnation of the node.
pub(crate) struct DiskEngine {
    disk: Arc<SimDisk>,
    engine: Arc<dyn Engine>,
    /// The host whose compactions may stall.
    host: Option<Arc<HostClock>>,
}

impl DiskEngine {
    pub(crate) fn new(disk: Arc<SimDisk>, host: Option<Arc<HostClock>>) -> Arc<Self> {
        let engine = disk.engine();
        Arc::new(Self { disk, engine, host })
    }
}

impl Engine for DiskEngine {
    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        self.disk.check("write", DiskFault::WriteFails)?;
        for mutation in &batch.mutations {
            if let Mutation::Put { cf, key, value } = mutation
                && is_archived(*cf, value)
            {
                self.disk.archive.lock().insert((*cf, key.clone()), value.clone());
            }
        }
        self.engine.write(batch)
    }

    fn sync(&self) -> Result<(), EngineError> {
        let checked = self.disk.check("sync", DiskFault::SyncFails);
        if checked.is_err() {
            self.disk.lost.store(true, Ordering::Relaxed);
        }
        checked?;
        self.disk.syncs.fetch_add(1, Ordering::Relaxed);
        match self.disk.lost.load(Ordering::Relaxed) {
            true => Ok(()),
            false => self.engine.sync(),
        }
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.disk.check_block(cf, key)?;
        self.engine.get(cf, key)
    }

    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        Arc::new(DiskSnapshot { disk: self.disk.clone(), snapshot: self.engine.snapshot() })
    }

    fn approximate_size_bytes(&self, cf: Cf, range: &KeyRange) -> u64 {
        self.engine.approximate_size_bytes(cf, range)
    }

    fn used_bytes(&self) -> u64 {
        self.engine.used_bytes()
    }

    fn write_pressure(&self) -> f64 {
        if self.host.as_ref().is_some_and(|host| host.has_stall(Stall::Compaction)) {
            1.0
        } else {
            0.0
        }
    }

    fn disk_space(&self) -> DiskSpace {
        let available_bytes = self.disk.available_bytes.load(Ordering::Relaxed);
        DiskSpace { capacity_bytes: CAPACITY_BYTES, available_bytes }
    }

    fn incoming(&self) -> Option<Arc<dyn Incoming>> {
        let (inner, disk) = (self.engine.incoming()?, self.disk.clone());
        let before = move |step| match step {
            IncomingStep::Append => disk.check("write", DiskFault::WriteFails),
            IncomingStep::Finish | IncomingStep::Ingest => disk.check("sync", DiskFault::SyncFails),
            IncomingStep::Remove => Ok(()),
        };
        Some(Arc::new(Intercepted { inner, before, on_error: |_: &EngineError| {} }))
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.sync()
    }
}

/// Fails some cache-only reads, as if their block had been evicted.
fn check_cache() -> Result<(), EngineError> {
    if strikes(Quirk::CacheMiss) { cribwork_engine::check_disk_read() } else { Ok(()) }
}

/// A snapshot whose reads detect corrupt blocks.
struct DiskSnapshot {
    disk: Arc<SimDisk>,
    snapshot: Arc<dyn EngineSnapshot>,
}

impl EngineSnapshot for DiskSnapshot {
    fn sizes(&self, cf: Cf, range: &KeyRange) -> Result<SizeProfile, EngineError> {
        self.snapshot.sizes(cf, range)
    }

    fn search(&self, cf: Cf, range: &KeyRange, search: Search) -> Result<Found, EngineError> {
        self.snapshot.search(cf, range, search)
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        check_cache()?;
        self.disk.check_block(cf, key)?;
        self.snapshot.get(cf, key)
    }

    fn cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        Box::new(DiskCursor { disk: &self.disk, cf, cursor: self.snapshot.cursor(cf, range) })
    }

    fn versions_cursor(&self, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        let cursor = self.snapshot.versions_cursor(range);
        Box::new(DiskCursor { disk: &self.disk, cf: Cf::Write, cursor })
    }
}

/// A cursor whose reads detect corrupt blocks.
struct DiskCursor<'a> {
    disk: &'a SimDisk,
    cf: Cf,
    cursor: Box<dyn Cursor + Send + 'a>,
}

impl DiskCursor<'_> {
    fn read(&self, valid: Result<bool, EngineError>) -> Result<bool, EngineError> {
        let valid = valid?;
        check_cache()?;
        if valid {
            self.disk.check_block(self.cf, self.cursor.key())?;
        }
        Ok(valid)
    }
}

impl Cursor for DiskCursor<'_> {
    fn seek_to_first(&mut self) -> Result<bool, EngineError> {
        let valid = self.cursor.seek_to_first();
        self.read(valid)
    }

    fn seek_to_last(&mut self) -> Result<bool, EngineError> {
        let valid = self.cursor.seek_to_last();
        self.read(valid)
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        let valid = self.cursor.seek(key);
        self.read(valid)
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        let valid = self.cursor.seek_for_prev(key);
        self.read(valid)
    }

    fn next(&mut self) -> Result<bool, EngineError> {
        let valid = self.cursor.next();
        self.read(valid)
    }

    fn prev(&mut self) -> Result<bool, EngineError> {
        let valid = self.cursor.prev();
        self.read(valid)
    }

    fn key(&self) -> &[u8] {
        self.cursor.key()
    }

    fn value(&self) -> &[u8] {
        self.cursor.value()
    }
}

#[cfg(test)]
mod tests {
    use cribwork_mvcc::WriteRecord;
    use cribwork_types::Timestamp;

    use super::*;

    #[test]
    fn a_replaced_disk_is_empty_and_reports_it_once() -> anyhow::Result<()> {
        let disk = SimDisk::new(StoreKind::Memory, 1)?;
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, "k", "v");
        disk.engine().write(&batch)?;
        assert!(!disk.take_new());
        disk.replace_with_empty();
        assert_eq!(disk.engine().get(Cf::Raw, b"k")?, None);
        assert_eq!((disk.take_new(), disk.take_new()), (true, false));
        Ok(())
    }

    #[test]
    fn a_late_rollback_leaves_a_collected_commit_in_the_archive() -> anyhow::Result<()> {
        let rollback = WriteRecord::rollback(Timestamp::ZERO);
        let commit = WriteRecord { kind: WriteKind::Delete, ..rollback.clone() };
        let mut batch = WriteBatch::new();
        batch.put(Cf::Write, "k", commit.encode());
        batch.delete(Cf::Write, "k");
        batch.put(Cf::Write, "k", rollback.encode());
        let disk = SimDisk::new(StoreKind::Memory, 1)?;
        DiskEngine::new(disk.clone(), None).write(&batch)?;
        assert_eq!(Vec::from_iter(disk.archive.lock().values()), [&commit.encode()]);
        Ok(())
    }
}
