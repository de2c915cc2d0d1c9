//! Refusals with etcd's codes and texts. Clients compare both, and log in again after some of them.

use cribwork_auth::Denied;
use cribwork_rpc::{HINT_METADATA, ServerError};
use cribwork_security::policy::refusal;
use tonic::{Code, Status};

/// What each of etcd's texts starts with.
const PREFIX: &str = "etcdserver: ";
const LIST_HINT: &str = "list what exists with `etcdctl user list` and `etcdctl role list`";

/// A refusal that etcd's clients know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Known {
    UserEmpty,
    PermissionDenied,
    InvalidToken,
    AuthFailed,
    AuthNotEnabled,
    UserExists,
    UserNotFound,
    RoleEmpty,
    RoleExists,
    RoleNotFound,
    RoleNotGranted,
    PermissionNotGiven,
    PermissionNotGranted,
    InvalidManagement,
    RootUserMissing,
    RootRoleMissing,
}

impl Known {
    /// The code and the text. Within the node a missing object has [`Code::NotFound`], which [`status`] replaces.
    fn wire(self) -> (Code, &'static str) {
        match self {
            Self::UserEmpty => (Code::InvalidArgument, "user name is empty"),
            Self::PermissionDenied => (Code::PermissionDenied, "permission denied"),
            Self::InvalidToken => (Code::Unauthenticated, "invalid auth token"),
            Self::AuthFailed => {
                (Code::InvalidArgument, "authentication failed, invalid user ID or password")
            }
            Self::AuthNotEnabled => (Code::FailedPrecondition, "authentication is not enabled"),
            Self::RootUserMissing => (Code::NotFound, "root user does not exist"),
            Self::RootRoleMissing => (Code::NotFound, "root user does not have root role"),
            Self::UserExists => (Code::FailedPrecondition, "user name already exists"),
            Self::UserNotFound => (Code::NotFound, "user name not found"),
            Self::RoleEmpty => (Code::InvalidArgument, "role name is empty"),
            Self::RoleExists => (Code::FailedPrecondition, "role name already exists"),
            Self::RoleNotFound => (Code::NotFound, "role name not found"),
            Self::RoleNotGranted => (Code::NotFound, "role is not granted to the user"),
            Self::PermissionNotGiven => (Code::InvalidArgument, "permission not given"),
            Self::PermissionNotGranted => (Code::NotFound, "permission is not granted to the role"),
            Self::InvalidManagement => (Code::InvalidArgument, "invalid auth management"),
        }
    }

    /// The stable code and the hint, which go into the status's metadata.
    fn explanation(self) -> (&'static str, &'static str) {
        match self {
            Self::UserEmpty | Self::InvalidToken | Self::AuthFailed => {
                (Denied::CODE, "log in with a user's name and password, or use a certificate")
            }
            Self::PermissionDenied => {
                (Denied::CODE, "an administrator adds a right with `cribwork role grant`")
            }
            Self::AuthNotEnabled => ("CW-SECURITY-REFUSED", "connect without a password"),
            Self::UserExists | Self::RoleExists => ("CW-SECURITY-REFUSED", LIST_HINT),
            Self::UserNotFound
            | Self::RoleNotFound
            | Self::RootUserMissing
            | Self::RootRoleMissing
            | Self::RoleNotGranted
            | Self::PermissionNotGranted => ("CW-SERVER-NOT-FOUND", LIST_HINT),
            Self::RoleEmpty | Self::PermissionNotGiven | Self::InvalidManagement => {
                ("CW-SERVER-INVALID", "name a role and at least one key; root cannot be changed")
            }
        }
    }
}

pub(super) fn refuse_if(condition: bool, known: Known) -> Result<(), Known> {
    if condition { Err(known) } else { Ok(()) }
}

impl From<Known> for ServerError {
    fn from(known: Known) -> Self {
        let ((grpc, text), (code, hint)) = (known.wire(), known.explanation());
        refusal(grpc, code, format!("{PREFIX}{text}"), hint)
    }
}

impl From<Known> for Status {
    fn from(known: Known) -> Self {
        status(known.into())
    }
}

/// `error` for a client of etcd. Those clients show no metadata, so a text that they do not know ends with its hint.
pub(super) fn status(error: ServerError) -> Status {
    let plain = error.status();
    let hint = plain.metadata().get(HINT_METADATA).and_then(|hint| hint.to_str().ok());
    let is_known =
        matches!(&error, ServerError::Remote { message, .. } if message.starts_with(PREFIX));
    let message = match hint {
        _ if matches!(error, ServerError::Busy { .. }) => format!("{PREFIX}too many requests"),
        Some(hint) if !is_known && !matches!(error, ServerError::Invalid(_)) => {
            format!("{}; {hint}", plain.message())
        }
        _ => plain.message().to_owned(),
    };
    let code = if plain.code() == Code::NotFound { Code::FailedPrecondition } else { plain.code() };
    Status::with_metadata(code, message, plain.metadata().clone())
}
