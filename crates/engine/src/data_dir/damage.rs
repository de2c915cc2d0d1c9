//! The corruption marker of a data directory, and setting a corrupt store aside.
//!
//! ```text
//!  <dir>/DAMAGED             marker: the text of the corruption error
//!  <dir>/damaged/            the store that was set aside: a complete data directory, for inspection
//!  <dir>/damaged/UNDER-WAY   exists while the move is in progress
//! ```
//!
//! A corrupt store is never repaired in place: other blocks may be corrupt too, and a replica that lost part of its log
//! or its vote must not continue under its id. The whole store is set aside, and the node rejoins empty under a new
//! store id. Nothing is deleted, so the data is still available if the other replicas turn out to be worse.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use super::format::{self, DATABASE, FORMAT, FORMAT_NEW, exists, sync_dir};
use crate::EngineError;

const DAMAGED: &str = "DAMAGED";
const SET_ASIDE: &str = "damaged";
const IN_PROGRESS: &str = "UNDER-WAY";
/// Maximum number of bytes read from the marker.
const MARKER_BYTES_MAX: usize = 4096;

/// Marks the store in `dir` as corrupt, durably, so that later starts see it. The marker stays until the store is set
/// aside, or an operator who has repaired the disk removes it.
///
/// # Errors
/// [`EngineError::Io`], [`EngineError::DiskFull`] from the operating system.
pub fn note_damage(dir: &Path, found: &EngineError) -> Result<(), EngineError> {
    let path = dir.join(DAMAGED);
    let write = || {
        let mut file = File::create(&path)?;
        writeln!(file, "{found}")?;
        file.sync_all()?;
        sync_dir(dir)
    };
    write().map_err(|error| EngineError::from_io("write corruption marker", &path, &error))
}

/// The error text that [`note_damage`] recorded for the store in `dir`, if any.
///
/// # Errors
/// [`EngineError::Io`] from the operating system.
pub fn noted_damage(dir: &Path) -> Result<Option<String>, EngineError> {
    let path = dir.join(DAMAGED);
    match fs::read(&path) {
        Ok(bytes) => {
            let note = &bytes[..bytes.len().min(MARKER_BYTES_MAX)];
            Ok(Some(String::from_utf8_lossy(note).trim_end().to_owned()))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(EngineError::from_io("read corruption marker", &path, &error)),
    }
}

/// True if `dir` contains a database, intact or corrupt. An unmounted file system has none, which is a configuration
/// error and not corruption.
///
/// # Errors
/// [`EngineError::Io`] from the operating system.
pub fn has_database(dir: &Path) -> Result<bool, EngineError> {
    exists(&dir.join(DATABASE).join("CURRENT"))
}

/// Moves the store in `dir` to a subdirectory and returns that path. The next open of `dir` creates a new store.
///
/// # Errors
/// [`EngineError::Locked`] if a process has the store open, [`EngineError::SetAsideBefore`] if an earlier store is
/// still in the subdirectory, [`EngineError::Io`] from the operating system.
pub fn set_aside(dir: &Path) -> Result<PathBuf, EngineError> {
    let _lock = format::lock(dir)?;
    let aside = dir.join(SET_ASIDE);
    if exists(&aside)? && !exists(&aside.join(IN_PROGRESS))? {
        return Err(EngineError::SetAsideBefore { dir: aside });
    }
    let begin = || {
        fs::create_dir_all(&aside)?;
        fs::copy(dir.join(FORMAT), aside.join(FORMAT))?;
        File::open(aside.join(FORMAT))?.sync_all()?;
        File::create(aside.join(IN_PROGRESS))?.sync_all()?;
        sync_dir(&aside)?;
        sync_dir(dir)
    };
    begin().map_err(|error| EngineError::from_io("set store aside", &aside, &error))?;
    move_all(dir, &aside)?;
    Ok(aside)
}

/// Completes a [`set_aside`] that a crash interrupted, if there is one.
///
/// # Errors
/// As [`set_aside`].
pub fn finish_set_aside(dir: &Path) -> Result<(), EngineError> {
    let aside = dir.join(SET_ASIDE);
    if !exists(&aside.join(IN_PROGRESS))? {
        return Ok(());
    }
    let _lock = format::lock(dir)?;
    move_all(dir, &aside)
}

fn move_all(dir: &Path, aside: &Path) -> Result<(), EngineError> {
    let (database, format) = (dir.join(DATABASE), dir.join(FORMAT));
    let rename = |from: &Path, to: &Path| match fs::rename(from, to) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    };
    let moved = exists(&aside.join(DATABASE))?;
    let work = || {
        // Move the database first. While FORMAT exists, a directory without a database is rejected, so it cannot be
        // mistaken for a half-created store and removed. A database found here after the move belongs to the new store.
        if !moved {
            rename(&database, &aside.join(DATABASE))?;
            sync_dir(aside)?;
            sync_dir(dir)?;
        }
        rename(&dir.join(DAMAGED), &aside.join(DAMAGED))?;
        if !database.try_exists()? {
            rename(&format, &dir.join(FORMAT_NEW))?;
        }
        sync_dir(dir)?;
        fs::remove_file(aside.join(IN_PROGRESS))?;
        sync_dir(aside)
    };
    work().map_err(|error| EngineError::from_io("set store aside", aside, &error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Engine, EngineOptions, RocksEngine, StoppedStore};
    use bytes::Bytes;
    use cribwork_types::{Cf, WriteBatch};

    fn store_with(dir: &Path, value: &'static str) {
        let engine = RocksEngine::open(dir, EngineOptions::default()).unwrap();
        let mut batch = WriteBatch::new();
        batch.put(Cf::Raw, &b"k"[..], value);
        engine.write(&batch).unwrap();
        engine.flush().unwrap();
    }

    fn value(dir: &Path) -> Option<Bytes> {
        let engine = RocksEngine::open(dir, EngineOptions::default()).unwrap();
        engine.get(Cf::Raw, b"k").unwrap()
    }

    #[test]
    fn damage_is_noted() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(noted_damage(dir.path()).unwrap(), None);
        let found = EngineError::Corruption { what: "block", detail: "checksum mismatch".into() };
        note_damage(dir.path(), &found).unwrap();
        let noted = noted_damage(dir.path()).unwrap();
        assert_eq!(noted.as_deref(), Some("block is corrupt: checksum mismatch"));
    }

    #[test]
    fn a_store_set_aside_is_intact_and_replaced_by_a_new_one() {
        let dir = tempfile::tempdir().unwrap();
        store_with(dir.path(), "old");
        let found = EngineError::Corruption { what: "block", detail: "x".into() };
        note_damage(dir.path(), &found).unwrap();
        let aside = set_aside(dir.path()).unwrap();
        assert_eq!(noted_damage(dir.path()).unwrap(), None);
        assert!(noted_damage(&aside).unwrap().is_some());
        assert_eq!(value(dir.path()), None);
        assert_eq!(value(&aside), Some(Bytes::from_static(b"old")));
        StoppedStore::open(&aside).unwrap();
        // Only one store can be set aside, and it is never overwritten.
        store_with(dir.path(), "new");
        let error = set_aside(dir.path()).unwrap_err();
        assert!(matches!(error, EngineError::SetAsideBefore { .. }), "{error}");
        assert_eq!(value(dir.path()), Some(Bytes::from_static(b"new")));
        assert_eq!(value(&aside), Some(Bytes::from_static(b"old")));
    }

    /// The state of the directory after each step of [`set_aside`].
    #[test]
    fn set_aside_resumes_after_a_crash_at_any_step() {
        for steps in 0..5 {
            let dir = tempfile::tempdir().unwrap();
            let (dir, aside) = (dir.path(), dir.path().join(SET_ASIDE));
            store_with(dir, "old");
            fs::create_dir(&aside).unwrap();
            fs::copy(dir.join(FORMAT), aside.join(FORMAT)).unwrap();
            fs::write(aside.join(IN_PROGRESS), "").unwrap();
            if steps >= 1 {
                fs::rename(dir.join(DATABASE), aside.join(DATABASE)).unwrap();
                assert!(!has_database(dir).unwrap());
            }
            if steps == 1 {
                let error = RocksEngine::open(dir, EngineOptions::default()).err().unwrap();
                assert!(matches!(error, EngineError::Corruption { .. }), "{error}");
            }
            if steps >= 2 {
                fs::rename(dir.join(FORMAT), dir.join(FORMAT_NEW)).unwrap();
            }
            if steps >= 3 {
                // The node started without completing the move.
                store_with(dir, "new");
            }
            finish_set_aside(dir).unwrap();
            finish_set_aside(dir).unwrap();
            let new = (steps >= 3).then(|| Bytes::from_static(b"new"));
            assert_eq!(value(dir), new, "after {steps} steps");
            assert_eq!(value(&aside), Some(Bytes::from_static(b"old")), "after {steps} steps");
        }
    }

    #[test]
    fn a_missing_database_is_not_mistaken_for_an_interrupted_move() {
        let dir = tempfile::tempdir().unwrap();
        store_with(dir.path(), "old");
        set_aside(dir.path()).unwrap();
        store_with(dir.path(), "new");
        let elsewhere = tempfile::tempdir().unwrap();
        fs::rename(dir.path().join(DATABASE), elsewhere.path().join(DATABASE)).unwrap();
        finish_set_aside(dir.path()).unwrap();
        assert!(!has_database(dir.path()).unwrap());
        let error = RocksEngine::open(dir.path(), EngineOptions::default()).err().unwrap();
        assert!(matches!(error, EngineError::Corruption { .. }), "{error}");
    }

    #[test]
    fn a_store_that_is_open_is_not_set_aside() {
        let dir = tempfile::tempdir().unwrap();
        let engine = RocksEngine::open(dir.path(), EngineOptions::default()).unwrap();
        let error = set_aside(dir.path()).unwrap_err();
        assert!(matches!(error, EngineError::Locked { .. }), "{error}");
        drop(engine);
    }
}
