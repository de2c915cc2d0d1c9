//! The layout, lock and format version of a data directory.
//!
//! ```text
//!  <dir>/LOCK        held (flock) while a process has the store open
//!  <dir>/FORMAT      the format version, as text; exists once creation has completed
//!  <dir>/FORMAT.new  the same, while the store is being created
//!  <dir>/FORMAT.next its replacement, while that is being written
//!  <dir>/db/         RocksDB
//! ```
//!
//! Invariant: a directory with `FORMAT` has a complete database. A crash during creation leaves `FORMAT.new`. No write
//! has been acknowledged at that point, so the next start creates the store again.
//!
//! From [`FeatureLevel::SAFEGUARDS`] on, `FORMAT` also states the cluster's feature level. A build below that level must
//! not open the database, because RocksDB rewrites files as soon as it is opened. Builds below `SAFEGUARDS` accept only
//! the text without a level, so they refuse the store too (docs/decisions/0098). It also states whether the store is
//! encrypted.

use std::fs::{self, File, TryLockError};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use cribwork_types::{FeatureLevel, mutant};
use parking_lot::Mutex;

use crate::EngineError;

/// The format that this build reads and writes.
pub const FORMAT_VERSION: u32 = 1;

const LOCK: &str = "LOCK";
pub(crate) const FORMAT: &str = "FORMAT";
pub(crate) const FORMAT_NEW: &str = "FORMAT.new";
/// Not [`FORMAT_NEW`], which would allow the database to be removed if `FORMAT` were lost.
const FORMAT_NEXT: &str = "FORMAT.next";
pub(crate) const DATABASE: &str = "db";
/// Created by `mkfs.ext4` in the root of every file system.
const LOST_AND_FOUND: &str = "lost+found";
const PREFIX: &str = "cribwork store, format ";
/// Stands between the format version and the feature level.
const AT_LEVEL: &str = " at feature level ";
/// Follows the feature level of an encrypted store.
const ENCRYPTED: &str = ", encrypted";
/// Maximum characters of an unknown `FORMAT` that an error quotes.
const FOUND_CHARS_MAX: usize = 64;

/// What `FORMAT` states besides the format version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Stated {
    /// 0 if it states none.
    level: FeatureLevel,
    is_encrypted: bool,
}

/// True if `FORMAT` in `dir` can be read, and says that the store is encrypted. It takes no lock.
pub(crate) fn states_encryption(dir: &Path) -> bool {
    fs::read_to_string(dir.join(FORMAT)).is_ok_and(|text| text.trim_end().ends_with(ENCRYPTED))
}

/// A locked data directory of the right format. Dropping it releases the lock.
#[derive(Debug)]
pub(crate) struct DataDir {
    dir: PathBuf,
    is_new: bool,
    stated: Mutex<Stated>,
    /// `None` only for a read-only open of a copy without a lock file, which no process can have locked.
    _lock: Option<File>,
}

impl DataDir {
    /// Locks `dir`, creating it if needed.
    pub(crate) fn open(dir: &Path) -> Result<Self, EngineError> {
        create_private(dir).map_err(|e| EngineError::from_io("create directory", dir, &e))?;
        check_not_foreign(dir)?;
        let lock = lock(dir)?;
        // Check again: another process may have changed the directory before the lock was taken.
        check_not_foreign(dir)?;
        let is_new = !exists(&dir.join(FORMAT))?;
        let data =
            DataDir { is_new, stated: Mutex::default(), dir: dir.to_owned(), _lock: Some(lock) };
        if data.is_new {
            data.begin_creation()?;
        } else {
            data.check_existing()?;
        }
        Ok(data)
    }

    /// Opens `dir` read-only, under a shared lock.
    pub(crate) fn open_existing(dir: &Path) -> Result<Self, EngineError> {
        if fs::read_dir(dir).is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            return Err(EngineError::NoStore { dir: dir.to_owned() });
        }
        check_not_foreign(dir)?;
        let lock = lock_shared(dir)?;
        if !exists(&dir.join(FORMAT))? {
            return Err(EngineError::NoStore { dir: dir.to_owned() });
        }
        let data =
            DataDir { is_new: false, stated: Mutex::default(), dir: dir.to_owned(), _lock: lock };
        data.check_existing()?;
        Ok(data)
    }

    /// The directory that was opened.
    pub(crate) fn path(&self) -> &Path {
        &self.dir
    }

    /// The RocksDB directory.
    pub(crate) fn database(&self) -> PathBuf {
        self.dir.join(DATABASE)
    }

    /// True until [`Self::finish_creation`]: there is no database yet.
    pub(crate) fn is_new(&self) -> bool {
        self.is_new
    }

    fn begin_creation(&self) -> Result<(), EngineError> {
        let database = self.database();
        match fs::remove_dir_all(&database) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(EngineError::from_io("remove incomplete store", &database, &error));
            }
            _ => {}
        }
        let path = self.dir.join(FORMAT_NEW);
        let write = || {
            let mut file = File::create(&path)?;
            writeln!(file, "{PREFIX}{FORMAT_VERSION}")?;
            file.sync_all()?;
            sync_dir(&self.dir)
        };
        write().map_err(|error| EngineError::from_io("write FORMAT", &path, &error))
    }

    /// Declares the database complete, durably.
    pub(crate) fn finish_creation(&mut self) -> Result<(), EngineError> {
        let rename = || {
            fs::rename(self.dir.join(FORMAT_NEW), self.dir.join(FORMAT))?;
            sync_dir(&self.dir)?;
            match self.dir.canonicalize()?.parent() {
                Some(parent) => sync_dir(parent),
                None => Ok(()),
            }
        };
        rename().map_err(|error| EngineError::from_io("write FORMAT", &self.dir, &error))?;
        self.is_new = false;
        Ok(())
    }

    /// The feature level below which builds refuse this directory.
    pub(crate) fn level(&self) -> FeatureLevel {
        self.stated.lock().level
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.stated.lock().is_encrypted
    }

    /// States durably whether the store has data keys.
    pub(crate) fn set_encrypted(&self, is_encrypted: bool) -> Result<(), EngineError> {
        self.restate(|stated| Stated {
            level: stated.level.max(FeatureLevel::ENCRYPTION),
            is_encrypted,
        })
    }

    /// Makes builds below `level` refuse this directory, durably. The stated level never falls.
    pub(crate) fn require_level(&self, level: FeatureLevel) -> Result<(), EngineError> {
        if level < FeatureLevel::SAFEGUARDS {
            return Ok(());
        }
        self.restate(|stated| Stated { level: stated.level.max(level), ..stated })
    }

    fn restate(&self, change: impl FnOnce(Stated) -> Stated) -> Result<(), EngineError> {
        let mut stated = self.stated.lock();
        let changed = change(*stated);
        if changed == *stated {
            return Ok(());
        }
        let suffix = if changed.is_encrypted { ENCRYPTED } else { "" };
        let path = self.dir.join(FORMAT_NEXT);
        let replace = || {
            let mut file = File::create(&path)?;
            writeln!(file, "{PREFIX}{FORMAT_VERSION}{AT_LEVEL}{}{suffix}", changed.level)?;
            file.sync_all()?;
            fs::rename(&path, self.dir.join(FORMAT))?;
            sync_dir(&self.dir)
        };
        replace().map_err(|error| EngineError::from_io("write FORMAT", &path, &error))?;
        *stated = changed;
        Ok(())
    }

    fn check_existing(&self) -> Result<(), EngineError> {
        let path = self.dir.join(FORMAT);
        let bytes =
            fs::read(&path).map_err(|error| EngineError::from_io("read FORMAT", &path, &error))?;
        let text = String::from_utf8_lossy(&bytes);
        let found = text.trim_end();
        let number = found.strip_prefix(PREFIX).unwrap_or(found);
        let is_known = |level: &_| *level <= FeatureLevel::OWN || mutant!("store-level-unchecked");
        let without_suffix = found.strip_suffix(ENCRYPTED);
        let Some(level) = stated_level(without_suffix.unwrap_or(found)).filter(is_known) else {
            return Err(EngineError::UnknownFormat {
                dir: self.dir.clone(),
                found: number.chars().take(FOUND_CHARS_MAX).collect(),
                known: FORMAT_VERSION,
            });
        };
        *self.stated.lock() = Stated { level, is_encrypted: without_suffix.is_some() };
        // RocksDB would replace a lost database with an empty one, and the store would forget its votes.
        let current = self.database().join("CURRENT");
        if !exists(&current)? {
            let detail = format!("{} is missing", current.display());
            return Err(EngineError::Corruption { what: "database", detail });
        }
        Ok(())
    }
}

/// The feature level in the text of `FORMAT`, or 0 if it has none. `None` unless the text names this build's format.
fn stated_level(text: &str) -> Option<FeatureLevel> {
    let text = text.strip_prefix(PREFIX)?;
    let (version, level) = text.split_once(AT_LEVEL).unwrap_or((text, "0"));
    level.parse().ok().filter(|_| version == FORMAT_VERSION.to_string()).map(FeatureLevel)
}

/// Accepts a directory that is empty or has `FORMAT` or `FORMAT.new`.
fn check_not_foreign(dir: &Path) -> Result<(), EngineError> {
    let fail = |error| EngineError::from_io("list directory", dir, &error);
    let mut foreign = false;
    for entry in fs::read_dir(dir).map_err(fail)? {
        match entry.map_err(fail)?.file_name().to_str() {
            Some(FORMAT | FORMAT_NEW) => return Ok(()),
            Some(LOCK | FORMAT_NEXT | LOST_AND_FOUND) => {}
            // The audit log and the console's history outlive a store that was deleted.
            Some(name) if name.starts_with("audit.log") || name.starts_with("console.history") => {}
            _ => foreign = true,
        }
    }
    match foreign {
        true => Err(EngineError::ForeignDirectory { dir: dir.to_owned() }),
        false => Ok(()),
    }
}

/// Whether `path` exists. An I/O error must not count as absence, because a store without `FORMAT` is treated as
/// half-created and removed.
pub(crate) fn exists(path: &Path) -> Result<bool, EngineError> {
    path.try_exists().map_err(|error| EngineError::from_io("check for file", path, &error))
}

/// Locks the directory exclusively; dropping the file releases the lock.
pub(crate) fn lock(dir: &Path) -> Result<File, EngineError> {
    let path = dir.join(LOCK);
    let file = File::options().create(true).truncate(false).write(true).open(&path);
    let file = file.map_err(|error| EngineError::from_io("lock", &path, &error))?;
    let taken = file.try_lock();
    locked(dir, taken).map(|()| file)
}

/// Takes a shared lock for read-only access. It conflicts with a running node's lock.
fn lock_shared(dir: &Path) -> Result<Option<File>, EngineError> {
    let path = dir.join(LOCK);
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(EngineError::from_io("lock", &path, &error)),
    };
    let taken = file.try_lock_shared();
    locked(dir, taken).map(|()| Some(file))
}

fn locked(dir: &Path, taken: Result<(), TryLockError>) -> Result<(), EngineError> {
    taken.map_err(|error| match error {
        TryLockError::WouldBlock => EngineError::Locked { dir: dir.to_owned() },
        TryLockError::Error(error) => EngineError::from_io("lock", &dir.join(LOCK), &error),
    })
}

/// Creates `dir` with mode 0700, unless it exists. Its parents get the default mode.
fn create_private(dir: &Path) -> std::io::Result<()> {
    dir.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Makes renames and new files in `dir` durable.
pub(crate) fn sync_dir(dir: &Path) -> std::io::Result<()> {
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn created(dir: &Path) -> DataDir {
        let mut data = DataDir::open(dir).unwrap();
        fs::create_dir_all(data.database()).unwrap();
        fs::write(data.database().join("CURRENT"), "x").unwrap();
        data.finish_creation().unwrap();
        data
    }

    #[test]
    fn an_incomplete_store_is_recreated_and_a_complete_one_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path()).unwrap();
        fs::create_dir_all(data.database()).unwrap();
        fs::write(data.database().join("half"), "x").unwrap();
        drop(data);

        let data = created(dir.path());
        assert!(!data.database().join("half").exists());
        drop(data);
        let data = DataDir::open(dir.path()).unwrap();
        assert!(!data.is_new());
        // Golden: older stores must stay readable.
        let text = fs::read_to_string(dir.path().join(FORMAT)).unwrap();
        assert_eq!(text, "cribwork store, format 1\n");
    }

    #[test]
    fn rejects_foreign_directories_and_unknown_formats() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("letter.txt"), "dear").unwrap();
        let error = DataDir::open(dir.path()).unwrap_err();
        assert!(matches!(error, EngineError::ForeignDirectory { .. }), "{error}");
        assert!(!dir.path().join(LOCK).exists(), "leaves nothing behind in a foreign directory");

        let dir = tempfile::tempdir().unwrap();
        drop(created(dir.path()));
        for (text, found) in [("cribwork store, format 7\n", "7"), ("what?", "what?"), ("", "")] {
            fs::write(dir.path().join(FORMAT), text).unwrap();
            let error = DataDir::open(dir.path()).unwrap_err();
            let expected = EngineError::UnknownFormat {
                dir: dir.path().to_owned(),
                found: found.to_owned(),
                known: 1,
            };
            assert_eq!(error, expected);
        }
    }

    #[test]
    fn the_stated_level_waits_for_its_own_level_and_never_falls() {
        let dir = tempfile::tempdir().unwrap();
        let text_after = |data: DataDir, level| {
            data.require_level(level).unwrap();
            fs::read_to_string(dir.path().join(FORMAT)).unwrap()
        };
        let (held, raised) = (FeatureLevel::MIGRATION, FeatureLevel::SAFEGUARDS);
        // Golden: earlier releases accept exactly the first text.
        assert_eq!(text_after(created(dir.path()), held), "cribwork store, format 1\n");
        fs::write(dir.path().join(FORMAT_NEXT), "left by a crash, and longer than the new text")
            .unwrap();
        for level in [raised, held] {
            let text = text_after(DataDir::open(dir.path()).unwrap(), level);
            assert_eq!(text, "cribwork store, format 1 at feature level 12\n");
        }
        for rest in
            ["1 at feature level ", "1 at feature level 12 and more", "2 at feature level 12"]
        {
            assert_eq!(stated_level(&format!("{PREFIX}{rest}")), None, "{rest}");
        }
    }

    #[test]
    fn a_lost_database_is_not_replaced_by_an_empty_one() {
        let dir = tempfile::tempdir().unwrap();
        drop(created(dir.path()));
        fs::remove_dir_all(dir.path().join(DATABASE)).unwrap();
        let error = DataDir::open(dir.path()).unwrap_err();
        assert!(matches!(error, EngineError::Corruption { .. }), "{error}");
    }

    #[test]
    fn the_directory_lock_is_exclusive() {
        let dir = tempfile::tempdir().unwrap();
        let held = created(dir.path());
        let error = DataDir::open(dir.path()).unwrap_err();
        assert_eq!(error, EngineError::Locked { dir: dir.path().to_owned() });
        drop(held);
        DataDir::open(dir.path()).unwrap();
    }

    #[test]
    fn a_new_directory_is_private_and_an_existing_one_keeps_its_mode() {
        use std::os::unix::fs::PermissionsExt;
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("nodes/one");
        let mode = || fs::metadata(&dir).unwrap().permissions().mode() & 0o777;
        drop(created(&dir));
        assert_eq!(mode(), 0o700);
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o750)).unwrap();
        DataDir::open(&dir).unwrap();
        assert_eq!(mode(), 0o750);
    }
}
