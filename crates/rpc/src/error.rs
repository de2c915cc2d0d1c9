//! The error type of a node, which wraps those of the lower crates. Over gRPC, an error is a status with the metadata
//! `cribwork-code` and `cribwork-hint`.

use std::path::PathBuf;

use cribwork_engine::EngineError;
use cribwork_multiraft::RaftError;
use cribwork_mvcc::MvccError;
use cribwork_placement::PlacementError;
use cribwork_proto::response::ResponseError;
use cribwork_transport::{SendError, TransportError};
use cribwork_types::{ClusterId, CodecError, CodedError, Feature, FeatureLevel, StoreId};
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Status};

/// The error code with which a stale or duplicate store is rejected.
pub const STALE_CODE: &str = "CW-SERVER-STALE-STORE";
/// The hint for [`STALE_CODE`].
pub const STALE_HINT: &str = "use the directory that last ran as this store, if you have it \
     and it is not refused too; otherwise start with --rebuild-damaged, which sets this one aside and \
     joins as a new store. If most nodes are refused, see `cribwork store recover --help`";
/// Metadata key of the stable code.
pub const CODE_METADATA: &str = "cribwork-code";
/// Metadata key of the hint.
pub const HINT_METADATA: &str = "cribwork-hint";

/// An error of a node.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ServerError {
    /// A replica rejected or failed a request.
    #[error(transparent)]
    Raft(#[from] RaftError),
    /// The storage engine failed, or the data directory cannot be used.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A key-value command was rejected or could not be evaluated.
    #[error(transparent)]
    Mvcc(#[from] MvccError),
    /// The placement logic rejected a request.
    #[error(transparent)]
    Placement(#[from] PlacementError),
    /// A connection to another node could not be established, or broke.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// A message to another node was not queued.
    #[error(transparent)]
    Send(#[from] SendError),
    /// Bytes could not be decoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The configuration is invalid.
    #[error("configuration: {0}")]
    Config(String),
    /// A port could not be opened.
    #[error("cannot listen on {address}: {why}")]
    Listen {
        /// The requested address.
        address: String,
        /// The operating system's error.
        why: String,
    },
    /// A file could not be read.
    #[error("cannot read {}: {why}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        why: String,
    },
    /// The node does not belong to a cluster yet.
    #[error("not initialised: run `cribwork init`")]
    Uninitialised,
    /// The cluster exists already.
    #[error("already initialised: this node belongs to cluster {cluster}")]
    AlreadyInitialised {
        /// The cluster.
        cluster: ClusterId,
    },
    /// A node that the new cluster needs cannot take part. Nothing was written.
    #[error("cannot initialise: {address}: {why}")]
    InitRefused {
        /// The node.
        address: String,
        /// The reason.
        why: String,
    },
    /// The bootstrap plan is stored, but some node has not applied it yet.
    #[error("initialisation is unfinished: {address}: {why}")]
    InitUnfinished {
        /// A node that has not applied the plan.
        address: String,
        /// The reason.
        why: String,
    },
    /// This node's store is damaged, but cannot be rebuilt because the cluster still needs its data.
    #[error("the damaged store is kept: {why}")]
    StillNeeded {
        /// What the other stores lack.
        why: String,
    },
    /// A loss-of-quorum recovery has written to this store, but possibly not to all the others.
    #[error("this store is part of a recovery that was interrupted")]
    RecoveryUnfinished,
    /// The request comes from a member of another cluster.
    #[error("cluster mismatch: this is cluster {ours}, the request is for cluster {theirs}")]
    WrongCluster {
        /// This node's cluster.
        ours: ClusterId,
        /// The sender's cluster.
        theirs: ClusterId,
    },
    /// Some nodes run a build that cannot read what this request would write.
    #[error("{} cannot be used until all nodes support it; {}", feature.name(), held_back_by(stores))]
    NotAgreed {
        /// The feature that all nodes must support.
        feature: Feature,
        /// The stores that do not support it, or have not reported their feature level.
        stores: Vec<StoreId>,
    },
    /// A node's build cannot read what the other nodes have written or may write at any time.
    #[error(
        "this build supports features up to level {knows}, and the cluster uses level {needed}"
    )]
    OldBuild {
        /// The highest level that the build supports.
        knows: FeatureLevel,
        /// The level that the cluster uses.
        needed: FeatureLevel,
    },
    /// This node is not the placement leader, and must not or cannot forward the request.
    #[error("this node is not the placement leader")]
    NotPlacementLeader {
        /// The placement leader, if known.
        leader: Option<StoreId>,
    },
    /// The range directory has a gap at the key: its range is being split, and one half has not been reported yet.
    #[error("the key's range is being split")]
    DirectoryGap,
    /// An argument is invalid. No other node would accept it either.
    #[error("{0}")]
    Invalid(String),
    /// The requested object does not exist.
    #[error("{0} not found")]
    NotFound(String),
    /// A bounded queue is full.
    #[error("{what} is full")]
    Busy {
        /// The name of the queue.
        what: &'static str,
    },
    /// An operation timed out.
    #[error("{what} timed out")]
    Timeout {
        /// The operation.
        what: &'static str,
    },
    /// Another node responded with an error.
    #[error("{message}")]
    Remote {
        /// Its gRPC code.
        grpc: Code,
        /// Its stable code; empty if it gave none.
        code: String,
        /// Its message.
        message: String,
        /// Its hint; may be empty.
        hint: String,
    },
    /// The node is shutting down.
    #[error("the node is shutting down")]
    Shutdown,
}

#[doc(hidden)]
impl From<ResponseError> for ServerError {
    fn from(error: ResponseError) -> Self {
        match error {
            ResponseError::Routing(_) => Self::NotFound(error.to_string()),
            ResponseError::Key(_) => Self::Invalid(error.to_string()),
        }
    }
}

impl ServerError {
    /// True if a prompt retry, possibly at another node, is likely to succeed: for example, there is no leader yet, or
    /// a connection broke. Unlike [`CodedError::is_retryable`], it is false for a busy node.
    pub fn is_transient(&self) -> bool {
        self.is_retryable() && !matches!(self, ServerError::Busy { .. })
    }

    /// The gRPC code for this error.
    pub fn grpc_code(&self) -> Code {
        match self {
            ServerError::Raft(error) => raft_code(error),
            ServerError::Engine(_) | ServerError::Codec(_) | ServerError::File { .. } => {
                Code::Internal
            }
            ServerError::Mvcc(_) => Code::Aborted,
            ServerError::Placement(error) => match error.is_retryable() {
                true => Code::Unavailable,
                false => Code::InvalidArgument,
            },
            ServerError::Transport(_) | ServerError::Send(_) => Code::Unavailable,
            ServerError::Config(_) | ServerError::Invalid(_) => Code::InvalidArgument,
            ServerError::Listen { .. }
            | ServerError::Uninitialised
            | ServerError::NotPlacementLeader { .. }
            | ServerError::DirectoryGap
            | ServerError::Shutdown => Code::Unavailable,
            ServerError::AlreadyInitialised { .. } => Code::AlreadyExists,
            ServerError::InitRefused { .. }
            | ServerError::InitUnfinished { .. }
            | ServerError::StillNeeded { .. }
            | ServerError::RecoveryUnfinished
            | ServerError::NotAgreed { .. }
            | ServerError::OldBuild { .. }
            | ServerError::WrongCluster { .. } => Code::FailedPrecondition,
            ServerError::NotFound(_) => Code::NotFound,
            ServerError::Busy { .. } => Code::ResourceExhausted,
            ServerError::Timeout { .. } => Code::DeadlineExceeded,
            ServerError::Remote { grpc, .. } => *grpc,
        }
    }

    /// The error as a gRPC status; an error that came from another node keeps that node's code.
    pub fn status(&self) -> Status {
        let (code, hint) = match self {
            ServerError::Remote { code, hint, .. } if !code.is_empty() => (&**code, &**hint),
            _ => (self.code(), self.hint()),
        };
        let mut status = Status::new(self.grpc_code(), self.to_string());
        for (key, value) in [(CODE_METADATA, code), (HINT_METADATA, hint)] {
            if let Ok(value) = AsciiMetadataValue::try_from(value) {
                status.metadata_mut().insert(key, value);
            }
        }
        status
    }
}

/// Describes why the feature level cannot be raised.
fn held_back_by(stores: &[StoreId]) -> String {
    let ids: Vec<String> = stores.iter().map(StoreId::to_string).collect();
    match ids.is_empty() {
        true => "all of them do, but the feature level has not been raised".to_owned(),
        false => format!("waiting for store {}", ids.join(", ")),
    }
}

fn raft_code(error: &RaftError) -> Code {
    match error {
        RaftError::Busy { .. } => Code::ResourceExhausted,
        RaftError::TooLarge { .. } => Code::InvalidArgument,
        RaftError::Refused { .. }
        | RaftError::TransferFailed { .. }
        | RaftError::ChangeFailed { .. }
        | RaftError::DiskFull { .. } => Code::FailedPrecondition,
        RaftError::Undetermined { .. } => Code::Unknown,
        RaftError::Engine(_) | RaftError::Codec(_) => Code::Internal,
        RaftError::NotLeader { .. }
        | RaftError::EpochChanged { .. }
        | RaftError::RangeNotFound { .. }
        | RaftError::Merging { .. }
        | RaftError::NotAgreed { .. }
        | RaftError::Shutdown
        | RaftError::Behind { .. }
        | RaftError::Fatal { .. } => Code::Unavailable,
    }
}

impl From<ServerError> for Status {
    fn from(error: ServerError) -> Self {
        error.status()
    }
}

impl From<Status> for ServerError {
    fn from(status: Status) -> Self {
        let metadata = |name: &str| {
            let value = status.metadata().get(name).and_then(|value| value.to_str().ok());
            value.unwrap_or_default().to_owned()
        };
        // A status sent by another node has no source. A status with a source comes from a broken connection, usually
        // because that node has died, so another node may still respond.
        let broke = std::error::Error::source(&status).is_some();
        ServerError::Remote {
            grpc: if broke { Code::Unavailable } else { status.code() },
            code: metadata(CODE_METADATA),
            message: describe(&status),
            hint: metadata(HINT_METADATA),
        }
    }
}

/// Formats a status with its causes, because tonic hides "connection refused" in a source.
fn describe(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let mut source = std::error::Error::source(status);
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    match text.is_empty() {
        true => status.code().description().to_owned(),
        false => text,
    }
}

impl CodedError for ServerError {
    fn code(&self) -> &'static str {
        match self {
            ServerError::Raft(error) => error.code(),
            ServerError::Engine(error) => error.code(),
            ServerError::Mvcc(error) => error.code(),
            ServerError::Placement(error) => error.code(),
            ServerError::Transport(error) => error.code(),
            ServerError::Send(error) => error.code(),
            ServerError::Codec(error) => error.code(),
            ServerError::Config(_) => "CW-SERVER-CONFIG",
            ServerError::Listen { .. } => "CW-SERVER-LISTEN",
            ServerError::File { .. } => "CW-SERVER-FILE",
            ServerError::Uninitialised => "CW-SERVER-UNINITIALISED",
            ServerError::AlreadyInitialised { .. } => "CW-SERVER-ALREADY-INITIALISED",
            ServerError::InitRefused { .. } => "CW-SERVER-INIT-REFUSED",
            ServerError::InitUnfinished { .. } => "CW-SERVER-INIT-UNFINISHED",
            ServerError::StillNeeded { .. } => "CW-SERVER-STILL-NEEDED",
            ServerError::RecoveryUnfinished => "CW-SERVER-RECOVERY-UNFINISHED",
            ServerError::NotAgreed { .. } => "CW-SERVER-NOT-AGREED",
            ServerError::OldBuild { .. } => "CW-SERVER-OLD-BUILD",
            ServerError::WrongCluster { .. } => "CW-SERVER-WRONG-CLUSTER",
            ServerError::NotPlacementLeader { .. } => "CW-SERVER-NOT-PLACEMENT-LEADER",
            ServerError::DirectoryGap => "CW-SERVER-DIRECTORY-GAP",
            ServerError::Invalid(_) => "CW-SERVER-INVALID",
            ServerError::NotFound(_) => "CW-SERVER-NOT-FOUND",
            ServerError::Busy { .. } => "CW-SERVER-BUSY",
            ServerError::Timeout { .. } => "CW-SERVER-TIMEOUT",
            ServerError::Remote { code, .. } if code == STALE_CODE => STALE_CODE,
            ServerError::Remote { .. } => "CW-SERVER-REMOTE",
            ServerError::Shutdown => "CW-SERVER-SHUTDOWN",
        }
    }

    fn is_retryable(&self) -> bool {
        match self {
            ServerError::Raft(error) => error.is_retryable(),
            ServerError::Engine(error) => error.is_retryable(),
            ServerError::Mvcc(error) => error.is_retryable(),
            ServerError::Placement(error) => error.is_retryable(),
            ServerError::Transport(error) => error.is_retryable(),
            ServerError::Send(error) => error.is_retryable(),
            ServerError::Remote { grpc, .. } => {
                matches!(grpc, Code::Unavailable | Code::ResourceExhausted | Code::DeadlineExceeded)
            }
            ServerError::NotPlacementLeader { .. }
            | ServerError::DirectoryGap
            | ServerError::InitUnfinished { .. }
            | ServerError::Busy { .. }
            | ServerError::Timeout { .. }
            | ServerError::Shutdown => true,
            _ => false,
        }
    }

    fn hint(&self) -> &'static str {
        match self {
            ServerError::Raft(error) => error.hint(),
            ServerError::Engine(error) => error.hint(),
            ServerError::Mvcc(error) => error.hint(),
            ServerError::Placement(error) => error.hint(),
            ServerError::Transport(error) => error.hint(),
            ServerError::Send(error) => error.hint(),
            ServerError::Codec(error) => error.hint(),
            ServerError::Config(_) => "correct the named setting",
            ServerError::Listen { .. } => "choose a free port on an address of this machine",
            ServerError::File { .. } => "check the path and its permissions",
            ServerError::Uninitialised => {
                "run `cribwork init --endpoints <one of the nodes>` once, when all nodes are started"
            }
            ServerError::AlreadyInitialised { .. } => "no action is needed: the cluster is ready",
            ServerError::InitRefused { .. } => {
                "start every node of the join list with an empty data directory, then run init again"
            }
            ServerError::InitUnfinished { .. } => {
                "start that node, then run init again at the same node: it resumes where it stopped"
            }
            ServerError::StillNeeded { .. } => {
                "bring the other nodes back first; the data is only lost once this store is discarded"
            }
            ServerError::RecoveryUnfinished => {
                "run the same `cribwork store recover` with --yes again, then start the nodes"
            }
            ServerError::WrongCluster { .. } => {
                "check the addresses: one of the two nodes belongs to another cluster"
            }
            ServerError::NotAgreed { .. } => {
                "upgrade those nodes, or decommission them if they are gone, and turn \
                 hold_features off; a new cluster raises its feature level within seconds"
            }
            ServerError::OldBuild { .. } => {
                "run the build that the other nodes run, or a newer one"
            }
            ServerError::Remote { code, .. } if code == STALE_CODE => STALE_HINT,
            ServerError::NotPlacementLeader { .. } => "retry: a leader is being elected",
            ServerError::DirectoryGap => "retry: the new ranges are about to be reported",
            ServerError::Invalid(_) => "correct the request",
            ServerError::NotFound(_) => {
                "list what exists with `cribwork ranges` or `cribwork nodes`"
            }
            ServerError::Busy { .. } => "back off and retry",
            ServerError::Timeout { .. } => {
                "retry; if the error persists, `cribwork health` looks for the cause"
            }
            ServerError::Remote { .. } => "check the log of the node that responded",
            ServerError::Shutdown => "retry at another node",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_carries_code_and_hint_over_the_wire_and_through_a_forwarder() {
        let status = ServerError::Uninitialised.status();
        assert_eq!(status.code(), Code::Unavailable);
        let received = ServerError::from(status);
        assert!(received.is_retryable(), "an operator may still run init");
        let forwarded = received.status();
        assert_eq!(forwarded.code(), Code::Unavailable);
        let code = forwarded.metadata().get(CODE_METADATA).and_then(|code| code.to_str().ok());
        assert_eq!(code, Some("CW-SERVER-UNINITIALISED"));
        assert!(forwarded.metadata().get(HINT_METADATA).is_some());
        assert!(forwarded.message().contains("cribwork init"));
    }

    /// If the target of a forwarded request dies, the forwarding node must try another one, and not report a permanent
    /// failure to its client.
    #[test]
    fn a_broken_connection_is_transient() {
        let reset = std::io::Error::from(std::io::ErrorKind::ConnectionReset);
        let broken = ServerError::from(Status::from_error(Box::new(reset)));
        assert!(broken.is_transient(), "{broken}");
        assert_eq!(broken.grpc_code(), Code::Unavailable);
        assert!(!ServerError::from(Status::unknown("sent by a node")).is_transient());
    }
}
