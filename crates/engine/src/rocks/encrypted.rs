//! Opens an encrypted database, and brings its files to the keys that they should have.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cribwork_types::{Cf, FeatureLevel, mutant};
use parking_lot::Mutex;
use rocksdb::{FlushOptions, InfoLogger, LogLevel, Options};

use super::database::Database;
use super::stopped::StoppedStore;
use super::{background, file_system, separation, summaries};
use crate::EngineError;
use crate::data_dir::format::DataDir;
use crate::encryption::files::Files;
use crate::encryption::reader::is_log;
use crate::encryption::rewrite::{remove_copy, rewrite};
use crate::encryption::survey::{Outdated, Survey};
use crate::encryption::{Encryption, EncryptionGoal, EncryptionStatus, StoreKeys, keys_file};

/// Refuses to begin the encryption of a store whose cluster may still return to an older build.
pub(super) fn check_level(dir: &Path, keys: &StoreKeys) -> Result<(), EngineError> {
    if !matches!(keys.goal, EncryptionGoal::Encrypted { .. }) || mutant!("encryption-before-level")
    {
        return Ok(());
    }
    let level = match DataDir::open_existing(dir) {
        Err(EngineError::NoStore { .. }) => return Ok(()),
        opened => opened?.level(),
    };
    // A store that has joined no cluster has not learned a level.
    if level >= FeatureLevel::ENCRYPTION
        || StoppedStore::open_with(dir, &keys.masters)?.identity()?.is_none()
    {
        return Ok(());
    }
    Err(EngineError::key(format!(
        "{} cannot be encrypted before it has run in a cluster at feature level {}",
        dir.display(),
        FeatureLevel::ENCRYPTION
    )))
}

/// Brings the data keys in line with `keys`. Returns `None` for a plain store.
pub(super) fn prepare(dir: &DataDir, keys: &StoreKeys) -> Result<Option<Arc<Files>>, EngineError> {
    let Some(ring) = keys_file::prepare(dir, keys)? else { return Ok(None) };
    if !dir.is_new() {
        dir.set_encrypted(true)?;
    }
    let files = Files::new(dir.database(), ring);
    remove_leftovers(&files)?;
    Ok(Some(files))
}

/// Makes the options of a database and of its column families use `files`.
pub(super) fn install(files: &Arc<Files>, database: &mut Options, families: &mut [Options]) {
    let environment = file_system::environment(files.clone());
    database.set_env(&environment);
    // RocksDB's own log quotes keys.
    database.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Header, |_, _| {}));
    // The writer of an incoming file takes its environment from these.
    if !mutant!("incoming-files-plain") {
        families.iter_mut().for_each(|family| family.set_env(&environment));
    }
}

/// Removes RocksDB's logs from the time before the encryption, and a copy that a crash has left.
fn remove_leftovers(files: &Files) -> Result<(), EngineError> {
    let failed = |error| EngineError::from_io("remove logs", &files.directory, &error);
    for entry in fs::read_dir(&files.directory).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        if entry.file_name().to_string_lossy().starts_with("LOG") {
            fs::remove_file(entry.path()).map_err(failed)?;
        }
    }
    remove_copy(files)
}

/// The [`Encryption`] of a RocksDB store.
pub(super) struct RocksEncryption {
    database: Arc<Database>,
    files: Arc<Files>,
    /// The files that the last survey has found outdated, without those that have been rewritten since.
    outdated: Mutex<BTreeMap<String, Outdated>>,
    /// The names among them that are next. Held during a survey or a rewrite, so that neither misses a file.
    queue: Mutex<Vec<String>>,
    /// A key may have become unused.
    is_survey_due: AtomicBool,
}

impl RocksEncryption {
    pub(super) fn new(database: Arc<Database>, files: Arc<Files>) -> Result<Self, EngineError> {
        let (outdated, queue) = Default::default();
        let is_survey_due = AtomicBool::new(files.ring().keys().len() > 1);
        let encryption = Self { database, files, outdated, queue, is_survey_due };
        if encryption.files.ring().may_have_outdated_files() {
            encryption.survey()?;
        }
        Ok(encryption)
    }

    fn survey(&self) -> Result<Survey, EngineError> {
        let survey = Survey::of(&self.files)?;
        self.outdated.lock().clone_from(&survey.outdated);
        Ok(survey)
    }

    fn add_key(&self, now_ms: u64, retires_others: bool) -> Result<(), EngineError> {
        let ring = self.files.ring();
        if ring.active().is_none() {
            return Err(EngineError::key("the store is being decrypted".to_owned()));
        }
        if ring.is_full() {
            return Err(EngineError::key("too many data keys wait for their files".to_owned()));
        }
        drop(ring);
        self.files.change_ring(&self.database.dir, |ring| {
            if retires_others {
                ring.retire_all();
            }
            ring.add_key(now_ms);
        })?;
        self.is_survey_due.store(true, Ordering::SeqCst);
        tracing::info!(retires_others, "new files get a new data key");
        Ok(())
    }

    /// Surveys the files, and returns the outdated ones that can be rewritten now.
    fn plan(&self) -> Result<Vec<String>, EngineError> {
        let ring = self.files.ring();
        let is_due =
            self.is_survey_due.swap(false, Ordering::SeqCst) || ring.may_have_outdated_files();
        if !is_due || ring.keys().is_empty() {
            return Ok(Vec::new());
        }
        let was_rewriting = ring.may_have_outdated_files();
        drop(ring);
        let survey = self.survey()?;
        let concluded = survey.conclude(&self.files, &self.database.dir);
        self.is_survey_due.fetch_or(survey.is_inconclusive || concluded.is_err(), Ordering::SeqCst);
        concluded?;
        let ring = self.files.ring();
        if ring.keys().is_empty() {
            tracing::info!("the store is decrypted, and starts without a key from now on");
        } else if was_rewriting && !ring.may_have_outdated_files() {
            tracing::info!("all files of the store have its current data keys");
        }
        drop(ring);
        if survey.outdated.keys().any(|name| is_log(name.as_ref())) {
            self.start_new_logs()?;
        }
        // Any other file is still being written, or about to be deleted.
        let complete = self.complete_files()?;
        Ok(survey.outdated.into_keys().filter(|name| complete.contains(name)).collect())
    }

    /// The names of the table files and blob files that the manifest lists.
    fn complete_files(&self) -> Result<BTreeSet<String>, EngineError> {
        let tables = self.database.db.live_files();
        let tables = tables.map_err(|error| EngineError::from_rocks("list files", error))?;
        let tables = tables.into_iter().map(|file| file.name.trim_start_matches('/').to_owned());
        let blobs =
            separation::FAMILIES.map(|cf| summaries::files_of(&self.database, cf).list_blobs());
        Ok(tables.chain(blobs.into_iter().flatten().map(|file| file.name)).collect())
    }

    /// Has RocksDB replace its write-ahead log and its manifest.
    fn start_new_logs(&self) -> Result<(), EngineError> {
        let db = &self.database.db;
        let families = Cf::ALL.map(|cf| self.database.family(cf));
        let flushed = db.flush_cfs_opt(&families.each_ref(), &FlushOptions::default());
        background::renew_manifests(db, true);
        // A flush without any row does nothing, so RocksDB's own column family gets one.
        let flushed = flushed.and_then(|()| db.delete("")).and_then(|()| db.flush());
        background::renew_manifests(db, false);
        flushed.map_err(|error| EngineError::from_rocks("flush", error))
    }
}

impl Encryption for RocksEncryption {
    fn status(&self) -> Option<EncryptionStatus> {
        let (ring, outdated) = (self.files.ring(), self.outdated.lock());
        let bytes = |is_plain| {
            outdated.values().filter(|it| it.is_plain == is_plain).map(|it| it.bytes).sum()
        };
        (!ring.keys().is_empty()).then(|| EncryptionStatus {
            master_key: ring.master.id(),
            data_key: ring.active().map(|key| (key.id, key.created_ms)),
            data_keys: ring.keys().len(),
            plain_bytes: bytes(true),
            retired_bytes: bytes(false),
            is_rewriting: ring.may_have_outdated_files(),
        })
    }

    fn retire_keys(&self, now_ms: u64) -> Result<(), EngineError> {
        let mut queue = self.queue.lock();
        self.add_key(now_ms, true)?;
        queue.clear();
        self.survey().map(drop)
    }

    fn rotate_if_due(&self, now_ms: u64, lifetime: Duration) -> Result<(), EngineError> {
        let created_ms = self.files.ring().active().map(|key| key.created_ms);
        // A key that a wrong clock has dated into the future must not last until then.
        let age = created_ms.map(|it| Duration::from_millis(it.abs_diff(now_ms)));
        if age.is_some_and(|age| age >= lifetime) { self.add_key(now_ms, false) } else { Ok(()) }
    }

    fn rewrite_one(&self) -> Result<bool, EngineError> {
        let mut queue = self.queue.lock();
        if queue.is_empty() {
            *queue = self.plan()?;
        }
        let Some(name) = queue.pop() else { return Ok(false) };
        rewrite(&self.files, &name, &self.database.is_cancelled)?;
        self.outdated.lock().remove(&name);
        Ok(true)
    }
}
