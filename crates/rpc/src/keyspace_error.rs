//! The errors of keyspaces.

use cribwork_proto::cribwork::keyspaces::Keyspace;
use cribwork_proto::keyspace::state_name;
use cribwork_proto::keyspacepb::KeyspaceState;
use cribwork_types::keyspace::{KeyspaceId, Mode, NOT_FOUND_CODE, UNSUPPORTED_CODE};
use tonic::Code;

use crate::ServerError;

/// Why a keyspace cannot be used or changed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum KeyspaceError {
    /// No keyspace has this id.
    #[error("the keyspace with the id {0} does not exist")]
    NotFound(u32),
    /// It serves no requests.
    #[error("keyspace {} is {}", .0.name, state_name(.0.state()))]
    NotEnabled(Keyspace),
    /// V1 keys lie under its prefixes.
    #[error("keyspace {0} needs the key prefixes {prefixes}, and V1 keys or their old versions use them", prefixes = prefixes(*.1))]
    PrefixUsed(String, KeyspaceId),
    /// Another keyspace has the name or the id.
    #[error("{0}")]
    Conflict(String),
    /// Not every node supports keyspaces.
    #[error(
        "keyspaces cannot be used until every node runs this release, and hold_features is off"
    )]
    Unsupported,
}

fn prefixes(id: KeyspaceId) -> String {
    Mode::ALL.map(|mode| format!("0x{:02x}{:06x}", mode as u8, id.0)).join(" and ")
}

/// The keyspace `id` among `keyspaces`, which are sorted by id.
pub fn find(keyspaces: &[Keyspace], id: KeyspaceId) -> Option<&Keyspace> {
    keyspaces.get(keyspaces.binary_search_by_key(&id.0, |it| it.id).ok()?)
}

/// As [`find`], for a keyspace that serves requests.
///
/// # Errors
/// Why it does not.
pub fn find_enabled(keyspaces: &[Keyspace], id: KeyspaceId) -> Result<&Keyspace, KeyspaceError> {
    match find(keyspaces, id) {
        Some(found) if found.state() == KeyspaceState::Enabled => Ok(found),
        Some(found) => Err(KeyspaceError::NotEnabled(found.clone())),
        None => Err(KeyspaceError::NotFound(id.0)),
    }
}

impl From<KeyspaceError> for ServerError {
    fn from(error: KeyspaceError) -> Self {
        const LIST: &str = "`cribwork keyspace list` shows the keyspaces";
        let (grpc, code, hint) = match &error {
            KeyspaceError::NotFound(_) | KeyspaceError::NotEnabled(_) => {
                (Code::NotFound, NOT_FOUND_CODE, LIST)
            }
            KeyspaceError::PrefixUsed(..) => (
                Code::FailedPrecondition,
                "CW-KEYSPACE-PREFIX-USED",
                "use another keyspace, or delete those keys and wait for gc_life_time",
            ),
            KeyspaceError::Conflict(_) => (Code::AlreadyExists, "CW-KEYSPACE-CONFLICT", LIST),
            KeyspaceError::Unsupported => {
                (Code::FailedPrecondition, UNSUPPORTED_CODE, "finish the upgrade")
            }
        };
        let (code, hint) = (code.to_owned(), hint.to_owned());
        ServerError::Remote { grpc, code, message: error.to_string(), hint }
    }
}
