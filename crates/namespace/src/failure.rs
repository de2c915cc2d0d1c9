//! Why a request failed.

use cribwork_engine::EngineError;
use cribwork_proto::etcd::cribwork::relay::{self, FailureKind};

/// An error of a request. Only after [`FailureKind::Undetermined`] may the request have taken effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.text())]
pub struct Failure {
    /// Its kind.
    pub kind: FailureKind,
    /// The cause, or what to do. May be empty if etcd has a text for the kind.
    pub detail: String,
}

impl Failure {
    /// A failure with details.
    pub fn new(kind: FailureKind, detail: impl Into<String>) -> Self {
        Self { kind, detail: detail.into() }
    }

    /// The message for clients. They recognise etcd's errors by their exact text.
    pub fn text(&self) -> String {
        let text = match self.kind {
            FailureKind::Undetermined => "request timed out",
            FailureKind::NoLeader => "no leader",
            FailureKind::EmptyKey => "key is not provided",
            FailureKind::KeyNotFound => "key not found",
            FailureKind::ValueProvided => "value is provided",
            FailureKind::LeaseProvided => "lease is provided",
            FailureKind::TooManyOperations => "too many operations in txn request",
            FailureKind::DuplicateKey => "duplicate key given in txn request",
            FailureKind::InvalidSort => "invalid sort option",
            FailureKind::Compacted => "mvcc: required revision has been compacted",
            FailureKind::FutureRevision => "mvcc: required revision is a future revision",
            FailureKind::NoSpace => "mvcc: database space exceeded",
            FailureKind::Corrupt => "corrupt cluster",
            FailureKind::LeaseNotFound => "requested lease not found",
            FailureKind::LeaseExists => "lease already exists",
            FailureKind::TtlTooLarge => "too large lease TTL",
            FailureKind::RequestTooLarge => "request is too large",
            FailureKind::TooManyRequests => "too many requests",
            FailureKind::PermissionDenied => "permission denied",
            FailureKind::UserEmpty => "user name is empty",
            FailureKind::InvalidToken => "invalid auth token",
            FailureKind::StaleAccounts => "revision of auth store is old",
            FailureKind::BadTransferee => "bad leader transferee",
            FailureKind::OverLimit
            | FailureKind::Invalid
            | FailureKind::Precondition
            | FailureKind::Unavailable
            | FailureKind::Storage => return format!("cribwork: {}", self.detail),
        };
        format!("etcdserver: {text}")
    }
}

impl From<FailureKind> for Failure {
    fn from(kind: FailureKind) -> Self {
        Self { kind, detail: String::new() }
    }
}

impl From<EngineError> for Failure {
    fn from(error: EngineError) -> Self {
        Self::new(FailureKind::Storage, error.to_string())
    }
}

impl From<prost::DecodeError> for Failure {
    fn from(error: prost::DecodeError) -> Self {
        Self::new(FailureKind::Storage, format!("a row is damaged: {error}"))
    }
}

/// A kind that only a later build knows counts as undetermined.
impl From<relay::Failure> for Failure {
    fn from(failure: relay::Failure) -> Self {
        Self { kind: failure.kind(), detail: failure.detail }
    }
}

impl From<Failure> for relay::Failure {
    fn from(failure: Failure) -> Self {
        Self { kind: failure.kind.into(), detail: failure.detail }
    }
}
