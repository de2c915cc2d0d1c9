//! Reads the master keys that a node's store needs, before anything in its data directory changes.

use std::path::Path;

use cribwork_config::{EncryptionConfig, NodeSettings};
use cribwork_encryption::KeySource;
use cribwork_engine::{EncryptionGoal, EngineError, StoreKeys, check_master_keys};
use cribwork_rpc::ServerError;
use cribwork_types::{Runtime, RuntimeExt};

/// Refuses a key for a node that does not open its own store.
pub(super) fn check_engine(config: &NodeSettings, has_engine: bool) -> Result<(), ServerError> {
    if has_engine && config.encryption.is_on() {
        let why = "a node cannot encrypt an engine that its program has opened";
        return Err(ServerError::Config(why.to_owned()));
    }
    Ok(())
}

/// The keys of the node's store.
///
/// # Errors
/// If a key cannot be read, or none opens the store.
pub(super) async fn read(
    config: &NodeSettings,
    runtime: &dyn Runtime,
) -> Result<StoreKeys, EngineError> {
    let (encryption, dir) = (config.encryption.clone(), config.data_dir.clone());
    let goal = match encryption.is_on() {
        true => EncryptionGoal::Encrypted { now_ms: runtime.wall_ms() },
        false => EncryptionGoal::Plain,
    };
    runtime.blocking(move || load(&encryption, &dir, goal)).await
}

fn load(
    config: &EncryptionConfig,
    dir: &Path,
    goal: EncryptionGoal,
) -> Result<StoreKeys, EngineError> {
    let load = |source: KeySource| source.load(config.key_timeout);
    let mut masters = Vec::from_iter(config.key().map(load).transpose().map_err(EngineError::key)?);
    // The old key may be gone once the store has the new one.
    if let Some(old) = config.old_key()
        && check_master_keys(dir, &masters).is_err()
    {
        let needs_old = |why| EngineError::key(format!("the store needs the old key, but {why}"));
        masters.push(load(old).map_err(needs_old)?);
    }
    check_master_keys(dir, &masters)?;
    Ok(StoreKeys { masters, goal })
}
