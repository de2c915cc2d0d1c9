//! The open RocksDB database.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use cribwork_types::Cf;
use parking_lot::Mutex;
use rocksdb::{CStrLike, ColumnFamily, DB};

use super::separation::Separation;
use crate::data_dir::format::DataDir;
use crate::encryption::files::Files;
use crate::summary::cache::SummaryCache;

/// The open database and its directory. Shared by the engine and its snapshots; the last owner closes it.
pub(crate) struct Database {
    // Declared before `dir`, so that the database closes before the lock is released.
    pub(crate) db: DB,
    pub(crate) dir: DataDir,
    pub(crate) summaries: Mutex<SummaryCache>,
    pub(super) separation: Separation,
    /// Set if the store was encrypted when it was opened.
    pub(super) files: Option<Arc<Files>>,
    /// Set by [`Engine::cancel_compactions`](crate::Engine::cancel_compactions).
    pub(super) is_cancelled: AtomicBool,
}

impl Database {
    pub(crate) fn new(db: DB, dir: DataDir, files: Option<Arc<Files>>) -> Self {
        let (summaries, separation, is_cancelled) = Default::default();
        Self { db, dir, summaries, separation, files, is_cancelled }
    }

    pub(crate) fn family(&self, cf: Cf) -> &ColumnFamily {
        self.db.cf_handle(cf.name()).expect("every column family was opened with the database")
    }

    /// An integer property of a column family, or 0 if RocksDB does not report it.
    pub(crate) fn property(&self, cf: Cf, name: impl CStrLike) -> u64 {
        self.db.property_int_value_cf(&self.family(cf), name).ok().flatten().unwrap_or(0)
    }

    pub(super) fn has_blob_files(&self, cf: Cf) -> bool {
        self.property(cf, c"rocksdb.num-blob-files") > 0
    }

    /// Turns an option of a column family on or off.
    pub(super) fn set_flag(&self, cf: Cf, option: &str, is_on: bool) {
        self.set_options(cf, &[(option, if is_on { "true" } else { "false" })]);
    }

    /// Changes options of a column family, given their names and values.
    pub(super) fn set_options(&self, cf: Cf, options: &[(&str, &str)]) {
        // The options take effect even if RocksDB cannot write its copy of them.
        if let Err(error) = self.db.set_options_cf(&self.family(cf), options) {
            tracing::warn!(%error, family = cf.name(), ?options, "cannot store RocksDB's options");
        }
    }

    /// The RocksDB directory.
    pub(crate) fn directory(&self) -> PathBuf {
        self.dir.database()
    }
}
