//! A simulated disk: what was not synced can be lost, it can fail or fill up, and bits on it can flip.
//! Nothing that is written takes room; how much is left is told by faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use bytes::Bytes;
use cribwork_engine::{Cursor, DiskSpace, Engine, EngineError, EngineSnapshot};
use cribwork_types::{Cf, KeyRange, WriteBatch};
use parking_lot::Mutex;

use crate::random::Random;
use crate::store::{Store, StoreKind};

/// How the disk misbehaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum DiskFault {
    /// It does not.
    None,
    /// Writes fail.
    WriteFails,
    /// Syncs fail, and what they should have made durable is gone with the next crash.
    SyncFails,
    /// There is no room, and was enough a moment ago.
    Full,
}

/// The disk of one host. It outlives the node.
pub(crate) struct SimDisk {
    kind: StoreKind,
    /// What the node of this life writes to; another object after a crash.
    store: Mutex<Store>,
    /// It has taken the place of one that was lost, and nobody has asked since.
    is_new: AtomicBool,
    is_copy: AtomicBool,
    fault: AtomicU8,
    syncs: AtomicU64,
    /// A sync failed: what it should have made durable is gone, and with it whatever comes later, whether
    /// later syncs succeed or not, until the machine starts again.
    lost: AtomicBool,
    /// What it says is left, bytes.
    available_bytes: AtomicU64,
    /// Which part of all keys lies in a damaged block: those whose hash is this, of [`BLOCKS`]; beyond
    /// it, none does. A checksum finds the damage whenever the block is read.
    damaged: AtomicU64,
}

/// Blocks that a disk is taken to have.
const BLOCKS: u64 = 64;
/// What it says its size is: nodes leave 1 GiB of it free.
const CAPACITY_BYTES: u64 = 100 << 30;

impl SimDisk {
    /// # Errors
    /// If there is no room for a RocksDB.
    pub(crate) fn new(kind: StoreKind) -> anyhow::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            kind,
            store: Mutex::new(Store::new(kind)?),
            is_new: AtomicBool::new(false),
            is_copy: AtomicBool::new(false),
            fault: AtomicU8::new(DiskFault::None as u8),
            syncs: AtomicU64::new(0),
            lost: AtomicBool::new(false),
            available_bytes: AtomicU64::new(CAPACITY_BYTES / 2),
            damaged: AtomicU64::new(BLOCKS),
        }))
    }

    /// The process ended; with `power` the machine did, too: of what was written since the last sync,
    /// only a prefix is there.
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

    /// An empty one takes its place. The process that wrote to it is dead.
    pub(crate) fn exchange(&self) {
        self.replace(Store::new(self.kind).unwrap_or_else(no_room), false);
    }

    /// A copy of what it holds now.
    pub(crate) fn copy(&self) -> Store {
        self.store.lock().copy().unwrap_or_else(no_room)
    }

    /// A copy takes its place, which no node may run on. The process that wrote to it is dead.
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

    /// Whether it was exchanged since this was asked last.
    pub(crate) fn take_new(&self) -> bool {
        self.is_new.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn set_fault(&self, fault: DiskFault) {
        self.fault.store(fault as u8, Ordering::Relaxed);
    }

    /// So many bytes are left.
    pub(crate) fn leave(&self, available_bytes: u64) {
        self.available_bytes.store(available_bytes, Ordering::Relaxed);
    }

    /// A bit flips in a block drawn from `number`.
    pub(crate) fn flip_a_bit(&self, number: u64) {
        self.damaged.store(number % BLOCKS, Ordering::Relaxed);
    }

    /// Fails no more, and what it holds is readable again.
    pub(crate) fn mend(&self) {
        self.set_fault(DiskFault::None);
        self.leave(CAPACITY_BYTES / 2);
        self.damaged.store(BLOCKS, Ordering::Relaxed);
    }

    fn check_block(&self, cf: Cf, key: &[u8]) -> Result<(), EngineError> {
        let damaged = self.damaged.load(Ordering::Relaxed);
        if damaged == BLOCKS {
            return Ok(());
        }
        let hash = key.iter().fold(cf as u64, |hash, byte| {
            crate::random::mix(hash.wrapping_mul(31).wrapping_add(u64::from(*byte)))
        });
        match hash % BLOCKS == damaged {
            true => {
                let detail = "block checksum mismatch (simulated)".to_owned();
                Err(EngineError::Corruption { what: "read", detail })
            }
            false => Ok(()),
        }
    }

    /// How often something was made durable: part of the trace.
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

fn no_room(error: anyhow::Error) -> Store {
    panic!("there is no room for another disk: {error:#}")
}

/// The disk as one life of the node sees it.
pub(crate) struct Mounted {
    disk: Arc<SimDisk>,
    engine: Arc<dyn Engine>,
}

impl Mounted {
    pub(crate) fn new(disk: Arc<SimDisk>) -> Arc<Self> {
        let engine = disk.engine();
        Arc::new(Self { disk, engine })
    }
}

impl Engine for Mounted {
    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        self.disk.check("write", DiskFault::WriteFails)?;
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
        Arc::new(View { disk: self.disk.clone(), snapshot: self.engine.snapshot() })
    }

    fn approximate_size_bytes(&self, cf: Cf, range: &KeyRange) -> u64 {
        self.engine.approximate_size_bytes(cf, range)
    }

    fn used_bytes(&self) -> u64 {
        self.engine.used_bytes()
    }

    fn disk_space(&self) -> DiskSpace {
        let available_bytes = self.disk.available_bytes.load(Ordering::Relaxed);
        DiskSpace { capacity_bytes: CAPACITY_BYTES, available_bytes }
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.sync()
    }
}

/// A snapshot that is read from the disk.
struct View {
    disk: Arc<SimDisk>,
    snapshot: Arc<dyn EngineSnapshot>,
}

impl EngineSnapshot for View {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.disk.check_block(cf, key)?;
        self.snapshot.get(cf, key)
    }

    fn cursor(&self, cf: Cf, range: &KeyRange) -> Box<dyn Cursor + Send + '_> {
        Box::new(Head { disk: &self.disk, cf, cursor: self.snapshot.cursor(cf, range) })
    }
}

/// A cursor that reads from the disk.
struct Head<'a> {
    disk: &'a SimDisk,
    cf: Cf,
    cursor: Box<dyn Cursor + Send + 'a>,
}

impl Head<'_> {
    fn read(&self, landed: Result<bool, EngineError>) -> Result<bool, EngineError> {
        let landed = landed?;
        if landed {
            self.disk.check_block(self.cf, self.cursor.key())?;
        }
        Ok(landed)
    }
}

impl Cursor for Head<'_> {
    fn seek_to_first(&mut self) -> Result<bool, EngineError> {
        let landed = self.cursor.seek_to_first();
        self.read(landed)
    }

    fn seek_to_last(&mut self) -> Result<bool, EngineError> {
        let landed = self.cursor.seek_to_last();
        self.read(landed)
    }

    fn seek(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        let landed = self.cursor.seek(key);
        self.read(landed)
    }

    fn seek_for_prev(&mut self, key: &[u8]) -> Result<bool, EngineError> {
        let landed = self.cursor.seek_for_prev(key);
        self.read(landed)
    }

    fn next(&mut self) -> Result<bool, EngineError> {
        let landed = self.cursor.next();
        self.read(landed)
    }

    fn prev(&mut self) -> Result<bool, EngineError> {
        let landed = self.cursor.prev();
        self.read(landed)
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
    use super::*;

    #[test]
    fn a_disk_that_was_exchanged_is_empty_and_says_so_once() -> anyhow::Result<()> {
        let disk = SimDisk::new(StoreKind::Memory)?;
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, "k", "v");
        disk.engine().write(&batch)?;
        assert!(!disk.take_new());
        disk.exchange();
        assert_eq!(disk.engine().get(Cf::Raw, b"k")?, None);
        assert_eq!((disk.take_new(), disk.take_new()), (true, false));
        Ok(())
    }
}
