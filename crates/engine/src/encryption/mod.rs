//! Encryption at rest, for the files of one database (docs/decisions/0134). A store that does not encrypt uses none of it.
//!
//! - `keys_file`: the file `KEYS`, and what opening a store does to it.
//! - `reader`: reads a file, whether it is encrypted or plain.
//! - `files`: the keys and the open files of a database.
//! - `survey`: which files have which key.
//! - `rewrite`: replaces a file by a copy under the active key.

pub(crate) mod files;
pub(crate) mod keys_file;
pub(crate) mod reader;
pub(crate) mod rewrite;
pub(crate) mod survey;

use std::time::Duration;

use cribwork_encryption::{KeyId, MasterKey};

use crate::EngineError;

/// The keys with which a store is opened. The default opens only a store that is not encrypted.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct StoreKeys {
    /// Any of these may wrap the store's data keys.
    pub masters: Vec<MasterKey>,
    pub goal: EncryptionGoal,
}

/// What is to become of a store's files.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
pub enum EncryptionGoal {
    /// Whatever its node has last asked for.
    #[default]
    Unchanged,
    /// They are encrypted, and the first master key wraps their keys.
    Encrypted {
        /// The time in Unix milliseconds, which a new data key records.
        now_ms: u64,
    },
    Plain,
}

/// The keys of a store, and how far its files have them.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncryptionStatus {
    pub master_key: KeyId,
    /// The key of new files and the time of its creation; `None` while the store is being decrypted.
    pub data_key: Option<(KeyId, u64)>,
    pub data_keys: usize,
    /// The files that are still to be encrypted.
    pub plain_bytes: u64,
    /// The files that still have a retired key.
    pub retired_bytes: u64,
    /// Some file may still be plain, or have a retired key.
    pub is_rewriting: bool,
}

/// The encryption of a running store.
#[doc(hidden)]
pub trait Encryption: Send + Sync {
    /// `None` once the store is completely decrypted. Reads no file.
    fn status(&self) -> Option<EncryptionStatus>;

    /// Gives new files a new data key, and has the files of all earlier ones rewritten.
    ///
    /// # Errors
    /// If the key cannot be stored. The store keeps working.
    fn retire_keys(&self, now_ms: u64) -> Result<(), EngineError>;

    /// Gives new files a new data key if the current one has reached `lifetime`.
    ///
    /// # Errors
    /// As [`Self::retire_keys`].
    fn rotate_if_due(&self, now_ms: u64, lifetime: Duration) -> Result<(), EngineError>;

    /// Rewrites one outdated file, or else removes unused keys. Returns false if no file was due. Call it periodically.
    /// Blocks until done, which may take seconds.
    ///
    /// # Errors
    /// On I/O failure. The store keeps working, and the call may be repeated.
    fn rewrite_one(&self) -> Result<bool, EngineError>;
}
