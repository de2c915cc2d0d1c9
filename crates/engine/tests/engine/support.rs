//! Shared by the engine's integration tests.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_encryption::MasterKey;
use cribwork_engine::{
    EncryptionGoal, Engine, EngineError, EngineOptions, EngineSnapshot, RocksEngine, StoreKeys,
};
use cribwork_types::{Cf, KeyRange, WriteBatch};

/// A temporary directory for a RocksDB engine.
pub(crate) struct RocksDir {
    dir: tempfile::TempDir,
    /// What the next open is given.
    pub(crate) keys: StoreKeys,
}

/// The master key that has only this digit.
pub(crate) fn master(digit: char) -> MasterKey {
    MasterKey::parse(digit.to_string().repeat(64).as_bytes()).unwrap()
}

/// Encrypts with the first of these master keys.
pub(crate) fn encrypted_by(digits: &str) -> StoreKeys {
    StoreKeys {
        masters: digits.chars().map(master).collect(),
        goal: EncryptionGoal::Encrypted { now_ms: 0 },
    }
}

impl RocksDir {
    pub(crate) fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), keys: StoreKeys::default() }
    }

    pub(crate) fn encrypted() -> Self {
        Self { keys: encrypted_by("1"), ..Self::new() }
    }

    /// Runs `test` on a plain store, and on an encrypted one.
    pub(crate) fn each(test: impl Fn(Self)) {
        for dir in [Self::new(), Self::encrypted()] {
            println!("{:?}", dir.keys);
            test(dir);
        }
    }

    /// The files that a killed process would leave. RocksDB must be idle, apart from deleting files.
    pub(crate) fn killed(&self) -> Self {
        let copy = Self { keys: self.keys.clone(), ..Self::new() };
        std::fs::copy(self.path().join("FORMAT"), copy.path().join("FORMAT")).unwrap();
        std::fs::create_dir(copy.path().join("db")).unwrap();
        for file in self.files("") {
            let copied =
                std::fs::copy(&file, copy.path().join("db").join(file.file_name().unwrap()));
            assert!(copied.is_ok() || !file.exists(), "{copied:?}");
        }
        copy
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn try_open(&self) -> Result<Arc<RocksEngine>, EngineError> {
        RocksEngine::open_with(self.path(), EngineOptions::small(), &self.keys)
    }

    pub(crate) fn open(&self) -> Arc<RocksEngine> {
        self.try_open().unwrap()
    }

    /// The database files whose names end in `suffix`, oldest first.
    pub(crate) fn files(&self, suffix: &str) -> Vec<std::path::PathBuf> {
        let entries = std::fs::read_dir(self.path().join("db")).unwrap();
        let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        files.retain(|path| path.to_str().unwrap().ends_with(suffix));
        files.sort();
        files
    }
}

pub(crate) fn batch_of(fill: impl FnOnce(&mut WriteBatch)) -> WriteBatch {
    let mut batch = WriteBatch::new();
    fill(&mut batch);
    batch
}

/// All rows of a column family.
pub(crate) fn rows(engine: &dyn Engine, cf: Cf) -> Vec<(Bytes, Bytes)> {
    view_rows(&*engine.snapshot(), cf).unwrap()
}

/// All rows of a column family in a snapshot.
pub(crate) fn view_rows(
    view: &dyn EngineSnapshot,
    cf: Cf,
) -> Result<Vec<(Bytes, Bytes)>, EngineError> {
    let mut cursor = view.cursor(cf, &KeyRange::all());
    let mut rows = Vec::new();
    let mut landed = cursor.seek_to_first()?;
    while landed {
        let row = (cursor.key(), cursor.value());
        rows.push((Bytes::copy_from_slice(row.0), Bytes::copy_from_slice(row.1)));
        landed = cursor.next()?;
    }
    Ok(rows)
}
