//! The file `KEYS` in the database's directory, which holds the wrapped data keys.
//!
//! Invariant: a key is durable before a file has it. `FORMAT` says that the store is encrypted only while `KEYS` exists,
//! and no file is encrypted before it says so.

use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use cribwork_encryption::{KeyRing, MasterKey, RingError};
use cribwork_types::mutant;

use super::{EncryptionGoal, StoreKeys};
use crate::EngineError;
use crate::data_dir::format::{DATABASE, DataDir, states_encryption, sync_dir};

pub(crate) const KEYS: &str = "KEYS";
const KEYS_NEXT: &str = "KEYS.next";
/// Far more than a full ring takes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Checks that `masters` open the store in `dir`, if there is an encrypted one. It changes no file, and takes no lock.
///
/// # Errors
/// If the key is wrong or missing. Opening the store reports any damage.
#[doc(hidden)]
pub fn check_master_keys(dir: &Path, masters: &[MasterKey]) -> Result<(), EngineError> {
    match read(dir, masters) {
        Err(error) if error.is_about_key() => Err(error),
        // A damaged store must not be rebuilt as a plain one, only because its key was forgotten.
        _ if masters.is_empty() && states_encryption(dir) => {
            Err(EngineError::key(format!("{} is encrypted, and no key is given", dir.display())))
        }
        _ => Ok(()),
    }
}

fn read(dir: &Path, masters: &[MasterKey]) -> Result<Option<KeyRing>, EngineError> {
    let (path, mut content) = (dir.join(DATABASE).join(KEYS), Vec::new());
    match File::open(&path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut content)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| EngineError::from_io("read data keys", &path, &error))?,
    };
    KeyRing::open(&content, masters).map(Some).map_err(|error| match error {
        RingError::Needs(id) if !mutant!("wrong-key-as-damage") => {
            let given: Vec<String> = masters.iter().map(|key| key.id().to_string()).collect();
            let given = match given.is_empty() {
                true => "and no key is given".to_owned(),
                false => format!("not with {}", given.join(" or ")),
            };
            let dir = dir.display();
            EngineError::key(format!("{dir} is encrypted with the master key {id}, {given}"))
        }
        RingError::Needs(_) | RingError::Damaged => {
            let detail = format!("{} fails its check", path.display());
            EngineError::Corruption { what: "the file of the data keys", detail }
        }
    })
}

/// The ring of the store in `dir`; `None` if it is not encrypted. It changes no file.
pub(crate) fn load(dir: &DataDir, masters: &[MasterKey]) -> Result<Option<KeyRing>, EngineError> {
    let ring = read(dir.path(), masters)?;
    if ring.is_none() && dir.is_encrypted() {
        let detail = format!("{} is missing", dir.database().join(KEYS).display());
        return Err(EngineError::Corruption { what: "database", detail });
    }
    Ok(ring)
}

/// Loads the ring, and changes it durably for the goal of `keys`.
pub(crate) fn prepare(dir: &DataDir, keys: &StoreKeys) -> Result<Option<KeyRing>, EngineError> {
    let found = load(dir, &keys.masters)?;
    let Some(changed) = changed_for(keys, found.as_ref(), dir.is_new()) else { return Ok(found) };
    save(&dir.database(), &changed)?;
    let master_key = changed.master.id();
    match changed.active() {
        Some(key) => {
            tracing::info!(%master_key, data_key = %key.id, "the store has a new master key")
        }
        None => tracing::info!(%master_key, "decrypting the store"),
    }
    Ok(Some(changed))
}

/// The ring that the goal of `keys` needs, unless that is the one `found`.
fn changed_for(keys: &StoreKeys, found: Option<&KeyRing>, is_new: bool) -> Option<KeyRing> {
    match (keys.goal, found) {
        (EncryptionGoal::Encrypted { now_ms }, None) => {
            Some(KeyRing::new(keys.masters.first()?.clone(), now_ms, !is_new))
        }
        (EncryptionGoal::Encrypted { now_ms }, Some(found)) => {
            let master = keys.masters.first()?;
            if found.master.id() == master.id() && found.active().is_some() {
                return None;
            }
            // The old master key, with a copy of the old file, must not open new files.
            let mut ring = found.clone();
            ring.master = master.clone();
            ring.add_key(now_ms);
            Some(ring)
        }
        (EncryptionGoal::Plain, Some(found)) if found.active().is_some() => {
            let mut ring = found.clone();
            ring.retire_all();
            ring.set_may_have_plain_files(true);
            Some(ring)
        }
        (EncryptionGoal::Plain | EncryptionGoal::Unchanged, _) => None,
    }
}

/// Replaces the file atomically and durably.
pub(super) fn save(database: &Path, ring: &KeyRing) -> Result<(), EngineError> {
    let next = database.join(KEYS_NEXT);
    let replace = || {
        fs::create_dir_all(database)?;
        let mut options = File::options();
        let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(&next)?;
        file.write_all(&ring.seal())?;
        file.sync_all()?;
        fs::rename(&next, database.join(KEYS))?;
        sync_dir(database)
    };
    replace().map_err(|error| EngineError::from_io("write data keys", &next, &error))
}

/// Removes the file from a store whose files are all plain.
pub(super) fn remove(dir: &DataDir) -> Result<(), EngineError> {
    dir.set_encrypted(false)?;
    let path = dir.database().join(KEYS);
    let removed = match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => sync_dir(&dir.database()),
    };
    removed.map_err(|error| EngineError::from_io("remove data keys", &path, &error))
}
