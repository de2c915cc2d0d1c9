//! A disk that fails at a chosen moment.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use cribwork_engine::{DiskSpace, Engine, EngineError, EngineSnapshot, MemoryEngine};
use cribwork_types::{Cf, KeyRange, Mutation, WriteBatch};

/// Accepts the first batch with a given mutation, and then fails every write and sync.
pub struct Dying {
    engine: Arc<MemoryEngine>,
    is_last: fn(&Mutation) -> bool,
    pub is_dead: AtomicBool,
    space: DiskSpace,
}

impl Dying {
    pub fn new(
        engine: &Arc<MemoryEngine>,
        is_last: fn(&Mutation) -> bool,
        space: DiskSpace,
    ) -> Arc<Self> {
        Arc::new(Self { engine: engine.clone(), is_last, is_dead: AtomicBool::new(false), space })
    }

    fn check(&self) -> Result<(), EngineError> {
        match self.is_dead.load(Ordering::SeqCst) {
            true => Err(EngineError::Io { what: "disk", detail: "the power is off".to_owned() }),
            false => Ok(()),
        }
    }
}

impl Engine for Dying {
    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError> {
        self.check()?;
        self.engine.write(batch)?;
        if batch.mutations.iter().any(self.is_last) {
            self.is_dead.store(true, Ordering::SeqCst);
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.check()?;
        self.engine.sync()
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.engine.get(cf, key)
    }

    fn snapshot(&self) -> Arc<dyn EngineSnapshot> {
        self.engine.snapshot()
    }

    fn approximate_size_bytes(&self, cf: Cf, range: &KeyRange) -> u64 {
        self.engine.approximate_size_bytes(cf, range)
    }

    fn used_bytes(&self) -> u64 {
        self.engine.used_bytes()
    }

    fn disk_space(&self) -> DiskSpace {
        self.space
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.sync()
    }
}
