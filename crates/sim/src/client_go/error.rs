//! The errors that an application gets from client-go.

use std::fmt;

use cribwork_proto::kvrpcpb::{KeyError, LockInfo};

/// Why a call failed. Every variant but [`GoError::Undetermined`] tells the application that the transaction did not
/// commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GoError {
    /// Another transaction wrote a key first.
    WriteConflict,
    /// A key that had to be absent exists.
    KeyExists,
    /// Any other certain failure.
    Failed(String),
    /// The transaction may have committed, or may still commit.
    Undetermined(String),
}

impl From<KeyError> for GoError {
    /// client-go does not read the texts of a key error: none of them means an unknown outcome to it.
    fn from(error: KeyError) -> Self {
        if error.conflict.is_some() {
            GoError::WriteConflict
        } else if error.already_exist.is_some() {
            GoError::KeyExists
        } else {
            GoError::Failed(format!("{error:?}"))
        }
    }
}

impl fmt::Display for GoError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GoError::WriteConflict => write!(out, "client-go: write conflict"),
            GoError::KeyExists => write!(out, "client-go: key exists"),
            GoError::Failed(why) => write!(out, "client-go: {why}"),
            GoError::Undetermined(why) => write!(out, "client-go: result undetermined: {why}"),
        }
    }
}

/// The lock that `error` reports. Any other key error ends the call.
pub(super) fn lock_of(mut error: KeyError) -> Result<LockInfo, GoError> {
    error.locked.take().ok_or_else(|| error.into())
}
