//! Backups and restores, by commands that are killed or paused at random, on a storage that fails.
//!
//! - `storage`: the faulty storage.
//! - `chain`: backs up the bank, prunes, and checks the chain after each step.
//! - `applications`: backs up keys that expire, and logs.
//! - `history`: follows changes of keys of its own, and restores them to a random timestamp.
//! - `keyspace`: deletes and restores a keyspace under a chain.
//! - `restore`: backs up, deletes and restores keys of its own.

mod applications;
mod chain;
mod history;
mod keyspace;
mod restore;
mod storage;

pub(super) use self::applications::back_up_applications;
pub(super) use self::chain::back_up_bank;
pub(super) use self::keyspace::delete_and_restore_keyspace;
pub(super) use self::restore::restore_own_keys;
