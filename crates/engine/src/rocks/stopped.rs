//! Read-only access to the store of a stopped node.
//!
//! Invariant: no file is created or modified. The write-ahead log is replayed into memory. The checks are those of a
//! starting node, so a store that a node would reject is rejected here too.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use cribwork_encryption::MasterKey;
use cribwork_types::Cf;
use rocksdb::DB;

use super::blob_check::check_blob_files;
use super::cursor::RocksSnapshot;
use super::database::Database;
use super::log_check::check_logs;
use super::{encrypted, options, separation, summaries};
use crate::data_dir::format::DataDir;
use crate::encryption::files::Files;
use crate::encryption::keys_file;
use crate::{EngineError, EngineOptions, EngineSnapshot, IDENTITY_KEY, StoreIdentity};

/// A store opened read-only. While it is open, no node can start on its directory, but other readers can open it.
pub struct StoppedStore {
    database: Arc<Database>,
}

/// A table file or a blob file of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableFile {
    /// Its column family.
    pub cf: Cf,
    /// Its name in the database's directory.
    pub name: String,
    /// Its size.
    pub bytes: u64,
}

impl StoppedStore {
    /// Opens the store in `dir`.
    ///
    /// # Errors
    /// - [`EngineError::Locked`] if a node is running on it;
    /// - [`EngineError::NoStore`], [`EngineError::ForeignDirectory`], [`EngineError::UnknownFormat`] if the directory
    ///   holds no store of this format;
    /// - [`EngineError::Corruption`] if files are missing or corrupt, except for a torn log tail.
    pub fn open(dir: &Path) -> Result<StoppedStore, EngineError> {
        Self::open_with(dir, &[])
    }

    /// As [`Self::open`], for a store that one of `masters` may encrypt.
    ///
    /// # Errors
    /// As [`Self::open`], and if the store needs another key.
    #[doc(hidden)]
    pub fn open_with(dir: &Path, masters: &[MasterKey]) -> Result<StoppedStore, EngineError> {
        let dir = DataDir::open_existing(dir)?;
        let files = keys_file::load(&dir, masters)?.map(|ring| Files::new(dir.database(), ring));
        check_logs(&dir.database(), files.as_deref())?;
        let options = EngineOptions::default();
        let mut db_options = options::database(&options, false)?;
        let mut families = options::families(&options)?;
        if let Some(files) = &files {
            encrypted::install(files, &mut db_options, &mut families);
        }
        let families = options::named(&families);
        let db = DB::open_cf_descriptors_read_only(&db_options, dir.database(), families, false)
            .map_err(|error| EngineError::from_rocks("open database", error))?;
        let database = Arc::new(Database::new(db, dir, files));
        check_blob_files(&database)?;
        Ok(StoppedStore { database })
    }

    /// A snapshot of the store's contents.
    pub fn view(&self) -> Arc<dyn EngineSnapshot> {
        Arc::new(RocksSnapshot::new(Arc::clone(&self.database)))
    }

    /// The store's identity, or `None` if it has not joined a cluster.
    ///
    /// # Errors
    /// [`EngineError`] if it cannot be read.
    pub fn identity(&self) -> Result<Option<StoreIdentity>, EngineError> {
        self.view().get(Cf::State, IDENTITY_KEY)?.map(StoreIdentity::decode).transpose()
    }

    /// The store's table files, and then its blob files. They do not include writes that are only in the write-ahead log.
    ///
    /// # Errors
    /// [`EngineError`] if RocksDB cannot list them.
    pub fn table_files(&self) -> Result<Vec<TableFile>, EngineError> {
        let files = self.database.db.live_files();
        let files = files.map_err(|error| EngineError::from_rocks("list files", error))?;
        let known = files.into_iter().filter_map(|file| {
            let cf = Cf::ALL.into_iter().find(|cf| cf.name() == file.column_family_name)?;
            let name = file.name.trim_start_matches('/').to_owned();
            Some(TableFile { cf, name, bytes: file.size as u64 })
        });
        let blobs = separation::FAMILIES.into_iter().flat_map(|cf| {
            let files = summaries::files_of(&self.database, cf).list_blobs().into_iter();
            files.map(move |file| TableFile { cf, name: file.name, bytes: file.bytes })
        });
        Ok(known.chain(blobs).collect())
    }

    /// Bytes of its write-ahead log.
    pub fn log_bytes(&self) -> u64 {
        let files = fs::read_dir(self.database.directory()).into_iter().flatten().flatten();
        let logs = files.filter(|file| file.path().extension().is_some_and(|it| it == "log"));
        logs.flat_map(|file| file.metadata()).map(|metadata| metadata.len()).sum()
    }
}
