//! The contents of a simulated disk: an in-memory engine that tracks unsynced writes, or a real RocksDB.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use cribwork_encryption::MasterKey;
use cribwork_engine::{
    EncryptionGoal, Engine, EngineOptions, MemoryEngine, RocksEngine, StoreKeys,
};
use serde::Serialize;
use tempfile::TempDir;

use crate::random::Random;

/// Attempts to get a consistent copy of a directory that RocksDB is writing to.
const COPIES_MAX: u32 = 20;

/// The storage engine of the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum StoreKind {
    /// The in-memory engine. It models exactly which writes a power loss can drop.
    Memory,
    /// RocksDB in a temporary directory. It simulates process crashes but not power loss.
    Rocks,
}

/// The store of one disk.
pub(crate) enum Store {
    Memory(Arc<MemoryEngine>),
    Rocks(Rocks),
}

/// A RocksDB. Each incarnation uses its own subdirectory of `base`: `0`, `1` and so on.
pub(crate) struct Rocks {
    base: TempDir,
    incarnation: u32,
    engine: Arc<RocksEngine>,
}

impl Store {
    /// An empty store.
    ///
    /// # Errors
    /// If RocksDB cannot be created.
    pub(crate) fn new(kind: StoreKind, goal: EncryptionGoal) -> anyhow::Result<Self> {
        Ok(match kind {
            StoreKind::Memory => Store::Memory(MemoryEngine::new()),
            StoreKind::Rocks => {
                let base = TempDir::new().context("cannot create a store directory")?;
                let engine = open(&base.path().join("0"), goal)?;
                Store::Rocks(Rocks { base, incarnation: 0, engine })
            }
        })
    }

    pub(crate) fn engine(&self) -> Arc<dyn Engine> {
        match self {
            Store::Memory(engine) => engine.clone(),
            Store::Rocks(rocks) => rocks.engine.clone(),
        }
    }

    /// A copy of the current contents, like a disk snapshot.
    ///
    /// # Errors
    /// If another RocksDB cannot be created.
    pub(crate) fn copy(&self) -> anyhow::Result<Self> {
        Ok(match self {
            Store::Memory(engine) => Store::Memory(engine.crash_keeping(usize::MAX)),
            Store::Rocks(rocks) => {
                let base = TempDir::new().context("cannot create a store directory")?;
                let (incarnation, engine) = open_copy(&rocks.directory(), base.path(), 0)?;
                Store::Rocks(Rocks { base, incarnation, engine })
            }
        })
    }

    /// Drops all unsynced writes.
    ///
    /// # Errors
    /// If RocksDB cannot be reopened.
    pub(crate) fn lose_unsynced(&mut self) -> anyhow::Result<()> {
        match self {
            Store::Memory(engine) => *engine = engine.crash_keeping(0),
            Store::Rocks(rocks) => rocks.crash()?,
        }
        Ok(())
    }

    /// Simulates a process crash, and with `power` a power loss. Leaves the state that the next incarnation finds.
    ///
    /// # Errors
    /// If RocksDB cannot be reopened.
    pub(crate) fn crash(&mut self, power: Option<&mut Random>) -> anyhow::Result<()> {
        match self {
            Store::Memory(engine) => {
                let Some(random) = power else { return Ok(()) };
                // Usually few unsynced writes survive; sometimes the kernel has written all of them back.
                let kept = match random.below(4) {
                    0 => usize::MAX,
                    1 => 0,
                    2 => random.below(4) as usize,
                    _ => random.below(32) as usize,
                };
                *engine = engine.crash_keeping(kept);
                Ok(())
            }
            Store::Rocks(rocks) => rocks.crash(),
        }
    }
}

impl Rocks {
    /// The old incarnation may still hold its directory open, so the next one gets a copy. The copy has the files that
    /// a killed process would leave.
    fn crash(&mut self) -> anyhow::Result<()> {
        (self.incarnation, self.engine) =
            open_copy(&self.directory(), self.base.path(), self.incarnation + 1)?;
        Ok(())
    }

    fn directory(&self) -> PathBuf {
        self.base.path().join(self.incarnation.to_string())
    }
}

fn open(directory: &Path, goal: EncryptionGoal) -> anyhow::Result<Arc<RocksEngine>> {
    let masters = vec![MasterKey::parse(&[b'7'; 64]).map_err(anyhow::Error::msg)?];
    Ok(RocksEngine::open_with(directory, EngineOptions::small(), &StoreKeys { masters, goal })?)
}

/// Opens a copy of the store at `from` in a subdirectory of `base`, numbered `first` or higher. Returns the number and
/// the engine.
fn open_copy(from: &Path, base: &Path, first: u32) -> anyhow::Result<(u32, Arc<RocksEngine>)> {
    let mut incarnation = first;
    loop {
        let to = base.join(incarnation.to_string());
        match copy(from, &to).and_then(|()| open(&to, EncryptionGoal::Unchanged)) {
            Ok(engine) => return Ok((incarnation, engine)),
            Err(error) if incarnation + 1 >= first + COPIES_MAX => return Err(error),
            // RocksDB removed or renamed a file during the copy.
            Err(_) => incarnation += 1,
        }
    }
}

fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let (name, target) = (entry.file_name(), to.join(entry.file_name()));
        match entry.file_type()?.is_dir() {
            true => copy(&entry.path(), &target)?,
            false if name == "LOCK" => {}
            false => drop(std::fs::copy(entry.path(), target)?),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use cribwork_types::{Cf, WriteBatch};

    use super::*;

    #[test]
    fn a_crash_leaves_what_was_synced() -> anyhow::Result<()> {
        for kind in [StoreKind::Memory, StoreKind::Rocks] {
            let mut store = Store::new(kind, EncryptionGoal::Encrypted { now_ms: 0 })?;
            let engine = store.engine();
            let mut batch = WriteBatch::new();
            batch.put(Cf::Raw, "k", "v");
            engine.write(&batch)?;
            engine.sync()?;
            store.crash(Some(&mut Random::new(1, 1)))?;
            assert_eq!(store.engine().get(Cf::Raw, b"k")?.as_deref(), Some(&b"v"[..]), "{kind:?}");
        }
        Ok(())
    }
}
