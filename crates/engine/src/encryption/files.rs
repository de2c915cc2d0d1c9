//! The keys and the open files of one encrypted database. RocksDB's file system calls into this.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use cribwork_encryption::{DataKey, FileCipher, KeyId, KeyRing};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use super::keys_file::{self, KEYS};
use super::reader::Content;
use crate::EngineError;
use crate::data_dir::format::DataDir;

/// False for the files that hold no keys or values of users. They are never encrypted.
pub(crate) fn holds_rows(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_bookkeeping = matches!(&*name, "CURRENT" | "IDENTITY" | "LOCK")
        || name.starts_with("OPTIONS-")
        || name.starts_with(KEYS)
        || name.ends_with(".dbtmp");
    !is_bookkeeping
}

/// The cipher of a file that is being written.
pub(crate) struct NewFile {
    pub(crate) cipher: FileCipher,
    pub(crate) header: Vec<u8>,
    /// Keeps the key in the ring, although the header may not be on disk yet.
    _key: Arc<DataKey>,
}

/// A file that RocksDB reads. A rewritten file takes the place of its content, so that the old one is freed.
pub(crate) struct OpenFile {
    pub(crate) content: ArcSwap<Content>,
    pub(crate) expects_random_reads: AtomicBool,
    pub(crate) path: PathBuf,
    number: u64,
    files: Arc<Files>,
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.files.open.lock().remove(&self.number);
    }
}

/// The files of one database.
pub(crate) struct Files {
    pub(crate) directory: PathBuf,
    ring: RwLock<Arc<KeyRing>>,
    /// Held while the ring is changed and saved.
    changing: Mutex<()>,
    /// Exclusive while a file is replaced, and shared while one is opened or deleted.
    names: RwLock<()>,
    open: Mutex<BTreeMap<u64, Weak<OpenFile>>>,
    opened: AtomicU64,
    /// How often a file has got a further name.
    pub(crate) links: AtomicU64,
}

impl Files {
    pub(crate) fn new(directory: PathBuf, ring: KeyRing) -> Arc<Self> {
        let (changing, names, open, opened, links) = Default::default();
        let ring = RwLock::new(Arc::new(ring));
        Arc::new(Self { directory, ring, changing, names, open, opened, links })
    }

    pub(crate) fn ring(&self) -> Arc<KeyRing> {
        self.ring.read().clone()
    }

    /// Changes the ring durably, and then for new files. A ring without keys leaves `dir` a plain store.
    pub(crate) fn change_ring(
        &self,
        dir: &DataDir,
        change: impl FnOnce(&mut KeyRing),
    ) -> Result<(), EngineError> {
        let _changing = self.changing.lock();
        let mut ring = KeyRing::clone(&self.ring());
        change(&mut ring);
        match ring.keys().is_empty() {
            true => keys_file::remove(dir)?,
            false => keys_file::save(&self.directory, &ring)?,
        }
        *self.ring.write() = Arc::new(ring);
        Ok(())
    }

    /// The keys under which no file is being written, and none will be.
    pub(crate) fn idle_keys(&self) -> Vec<KeyId> {
        let ring = self.ring();
        let is_active = |key: &Arc<DataKey>| ring.active().is_some_and(|it| it.id == key.id);
        let is_idle = |key: &&Arc<DataKey>| !is_active(key) && Arc::strong_count(key) == 1;
        ring.keys().iter().filter(is_idle).map(|key| key.id).collect()
    }

    /// `None` if new files are plain.
    pub(crate) fn new_file(&self) -> Option<NewFile> {
        let key = self.ring().active()?.clone();
        let (cipher, header) = FileCipher::create(&key);
        Some(NewFile { cipher, header: header.encode(), _key: key })
    }

    pub(crate) fn content(&self, path: &Path) -> io::Result<Content> {
        Content::open(path, &self.ring())
    }

    pub(crate) fn open(self: &Arc<Self>, path: &Path) -> io::Result<Arc<OpenFile>> {
        let _names = self.keep_names();
        let file = Arc::new(OpenFile {
            content: ArcSwap::from_pointee(self.content(path)?),
            expects_random_reads: AtomicBool::new(false),
            path: path.to_owned(),
            number: self.opened.fetch_add(1, Ordering::Relaxed),
            files: self.clone(),
        });
        self.open.lock().insert(file.number, Arc::downgrade(&file));
        Ok(file)
    }

    /// No file is replaced while the guard lives.
    pub(crate) fn keep_names(&self) -> RwLockReadGuard<'_, ()> {
        self.names.read()
    }

    /// Renames `copy` to `path`, also for its readers. Does nothing if RocksDB has deleted that file.
    pub(super) fn replace(&self, copy: &Path, path: &Path) -> io::Result<()> {
        let content = Arc::new(self.content(copy)?);
        let names = self.names.write();
        if !path.try_exists()? {
            return Ok(());
        }
        std::fs::rename(copy, path)?;
        drop(names);
        let open: Vec<Arc<OpenFile>> =
            self.open.lock().values().filter_map(Weak::upgrade).collect();
        for file in open.iter().filter(|file| file.path == path) {
            if file.expects_random_reads.load(Ordering::Relaxed) {
                content.expect_random_reads();
            }
            file.content.store(content.clone());
        }
        Ok(())
    }
}
