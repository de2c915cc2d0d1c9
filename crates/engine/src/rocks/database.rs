//! The open RocksDB database.

use std::path::PathBuf;

use cribwork_types::Cf;
use parking_lot::Mutex;
use rocksdb::properties::PropName;
use rocksdb::{ColumnFamily, DB};

use crate::data_dir::format::DataDir;
use crate::summary::cache::SummaryCache;

/// The open database and its directory. Shared by the engine and its snapshots; the last owner closes it.
pub(crate) struct Database {
    // Declared before `dir`, so that the database closes before the lock is released.
    pub(crate) db: DB,
    pub(crate) dir: DataDir,
    pub(crate) summaries: Mutex<SummaryCache>,
}

impl Database {
    pub(crate) fn new(db: DB, dir: DataDir) -> Self {
        Self { db, dir, summaries: Mutex::default() }
    }

    pub(crate) fn family(&self, cf: Cf) -> &ColumnFamily {
        self.db.cf_handle(cf.name()).expect("every column family was opened with the database")
    }

    /// An integer property of a column family, or 0 if RocksDB does not report it.
    pub(crate) fn property(&self, cf: Cf, name: &PropName) -> u64 {
        self.db.property_int_value_cf(&self.family(cf), name).ok().flatten().unwrap_or(0)
    }

    /// The RocksDB directory.
    pub(crate) fn directory(&self) -> PathBuf {
        self.dir.database()
    }
}
