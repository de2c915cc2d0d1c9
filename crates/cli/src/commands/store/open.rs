//! Opens the stores of stopped nodes, and checks that they belong together.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cribwork_encryption::{KeySource, MasterKey};
use cribwork_engine::{EngineError, StoppedStore, StoreIdentity};
use cribwork_server::{EncryptionConfig, ServerError};
use cribwork_types::{CodedError, RangeId, StoreId};

use crate::args::MasterKeys;
use crate::output::failure::Failure;

pub(super) fn read_keys(flags: &MasterKeys) -> Result<Vec<MasterKey>, Failure> {
    let files = flags.encryption_key_file.iter().cloned().map(KeySource::File);
    let commands = flags.encryption_key_command.iter().cloned().map(KeySource::Command);
    let limit = EncryptionConfig::default().key_timeout;
    let keys: Result<_, String> = files.chain(commands).map(|source| source.load(limit)).collect();
    keys.map_err(|why| ServerError::Engine(EngineError::key(why)).into())
}

/// A stopped node's store, opened read-only.
pub(super) struct OpenedStore {
    pub(super) dir: PathBuf,
    pub(super) identity: StoreIdentity,
    pub(super) store: StoppedStore,
}

impl OpenedStore {
    pub(super) fn new(dir: &Path, keys: &[MasterKey]) -> Result<Self, Failure> {
        let store = StoppedStore::open_with(dir, keys).map_err(|error| dir_failure(dir, &error))?;
        let identity = store.identity().map_err(|error| dir_failure(dir, &error))?;
        let identity = identity.ok_or_else(|| {
            let message = format!("{}: this store has not joined a cluster yet", dir.display());
            Failure::new("CW-CLI-STORES", message, "pass the data directory of a cluster member")
        })?;
        Ok(Self { dir: dir.to_owned(), identity, store })
    }
}

/// Converts an error to a failure whose message names the directory.
pub(super) fn dir_failure(dir: &Path, error: &impl CodedError) -> Failure {
    let mut message = error.to_string();
    if !message.contains(&dir.display().to_string()) {
        message = format!("{}: {message}", dir.display());
    }
    Failure::new(error.code(), message, error.hint())
}

/// How tables and messages refer to a range.
pub(super) fn name(range: RangeId) -> String {
    match range {
        RangeId::PLACEMENT => "placement".to_owned(),
        range => format!("range {range}"),
    }
}

fn wrong_stores(message: String) -> Failure {
    let hint = "pass each node's directory once; all must belong to the same cluster";
    Failure::new("CW-CLI-STORES", message, hint)
}

/// Checks that the stores are distinct and belong to the same cluster.
pub(super) fn check_same_cluster(opened: &[OpenedStore]) -> Result<(), Failure> {
    for it in opened {
        let (first, dir) = (&opened[0], it.dir.display());
        if it.identity.cluster != first.identity.cluster {
            let (ours, theirs) = (first.identity.cluster, it.identity.cluster);
            return Err(wrong_stores(format!(
                "{} belongs to cluster {ours}, {dir} to cluster {theirs}",
                first.dir.display()
            )));
        }
    }
    check_distinct(opened.iter().map(|it| (it.identity.store, &*it.dir)))
}

/// Checks that no store appears twice.
pub(super) fn check_distinct<'a>(
    stores: impl IntoIterator<Item = (StoreId, &'a Path)>,
) -> Result<(), Failure> {
    let mut seen: BTreeMap<StoreId, &Path> = BTreeMap::new();
    for (store, dir) in stores {
        if let Some(other) = seen.insert(store, dir) {
            let (dir, other) = (dir.display(), other.display());
            return Err(wrong_stores(format!("{other} and {dir} are both store {store}")));
        }
    }
    Ok(())
}
