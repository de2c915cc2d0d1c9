//! Conversions to and from [`Failure`].

use std::fmt::Display;

use cribwork_multiraft::RaftError;
use cribwork_namespace::{Failure, FailureKind, Stop};
use cribwork_rpc::HINT_METADATA;
use cribwork_rpc::admission::Refusal;
use tonic::{Code, Status};

/// The error with which etcd sheds load. The request has had no effect.
pub(crate) fn refused(refusal: Refusal) -> Failure {
    Failure::new(FailureKind::TooManyRequests, refusal.to_string())
}

/// The status for a client, with etcd's code and text. Details that the text lacks are in the hint.
pub(crate) fn status(failure: Failure) -> Status {
    use FailureKind as Kind;
    let code = match failure.kind {
        Kind::Undetermined | Kind::NoLeader | Kind::Unavailable => Code::Unavailable,
        Kind::EmptyKey
        | Kind::KeyNotFound
        | Kind::ValueProvided
        | Kind::LeaseProvided
        | Kind::TooManyOperations
        | Kind::DuplicateKey
        | Kind::InvalidSort
        | Kind::UserEmpty
        | Kind::StaleAccounts
        | Kind::RequestTooLarge
        | Kind::Invalid => Code::InvalidArgument,
        Kind::Compacted | Kind::FutureRevision | Kind::TtlTooLarge => Code::OutOfRange,
        Kind::NoSpace | Kind::TooManyRequests | Kind::OverLimit => Code::ResourceExhausted,
        Kind::LeaseNotFound => Code::NotFound,
        Kind::LeaseExists | Kind::BadTransferee | Kind::Precondition => Code::FailedPrecondition,
        Kind::PermissionDenied => Code::PermissionDenied,
        Kind::InvalidToken => Code::Unauthenticated,
        Kind::Corrupt => Code::DataLoss,
        Kind::Storage => Code::Internal,
    };
    let mut status = Status::new(code, failure.text());
    // The detail may quote text that is not ASCII, which a header accepts only as bytes.
    if !failure.detail.is_empty()
        && let Ok(hint) = failure.detail.as_bytes().try_into()
    {
        status.metadata_mut().insert(HINT_METADATA, hint);
    }
    status
}

/// The call had no effect, and may succeed if it is repeated.
pub(crate) fn no_leader(why: impl Display) -> Failure {
    Failure::new(FailureKind::NoLeader, why.to_string())
}

pub(crate) fn undetermined(why: impl Display) -> Failure {
    Failure::new(FailureKind::Undetermined, why.to_string())
}

pub(crate) fn invalid(why: impl Display) -> Failure {
    Failure::new(FailureKind::Invalid, why.to_string())
}

/// An answer is of another kind than its call.
pub(crate) fn unexpected() -> Failure {
    undetermined("the leader's answer does not fit the request")
}

pub(crate) fn of_raft(error: RaftError) -> Failure {
    let kind = match error {
        RaftError::Undetermined { .. } => FailureKind::Undetermined,
        RaftError::DiskFull { .. } => FailureKind::NoSpace,
        RaftError::TooLarge { .. } => FailureKind::RequestTooLarge,
        RaftError::Engine(_) | RaftError::Codec(_) => FailureKind::Storage,
        _ => FailureKind::NoLeader,
    };
    Failure::new(kind, error.to_string())
}

/// The failure of an evaluation that needs no values and has no limit on its rows.
pub(crate) fn of_stop(stop: Stop) -> Failure {
    match stop {
        Stop::Failed(failure) => failure,
        Stop::Needs(_) | Stop::TooLong => no_leader("the evaluation was interrupted"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_need_not_be_ascii() {
        let status = status(Failure::new(FailureKind::Storage, "cannot open /données".to_owned()));
        assert_eq!(status.metadata().get(HINT_METADATA).unwrap(), "cannot open /données");
    }
}
