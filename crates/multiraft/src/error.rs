//! What can go wrong with a replica.

use cribwork_engine::EngineError;
use cribwork_types::{
    CodecError, CodedError, Feature, RangeDescriptor, RangeEpoch, RangeId, ReplicaDescriptor,
    StoreId,
};

/// Why a replica could not serve a request.
///
/// Every variant but [`RaftError::Undetermined`] means that a proposal has not been and will not be applied.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RaftError {
    /// Another replica leads, or no leader is known.
    #[error("range {range}: this replica is not the leader")]
    NotLeader {
        /// The range asked for.
        range: RangeId,
        /// The leader, if known.
        leader: Option<ReplicaDescriptor>,
    },
    /// The range's epoch has changed since the command was evaluated.
    #[error("range {range}: its epoch is {epoch} now")]
    EpochChanged {
        /// The range asked for.
        range: RangeId,
        /// Its epoch now.
        epoch: RangeEpoch,
        /// The known ranges that now cover its keys, starting with the range itself.
        current: Vec<RangeDescriptor>,
    },
    /// No replica of the range is here.
    #[error("range {range}: no replica on store {store}")]
    RangeNotFound {
        /// The range asked for.
        range: RangeId,
        /// The store asked.
        store: StoreId,
    },
    /// A bounded queue is full.
    #[error("range {range}: {what} is full")]
    Busy {
        /// The range asked for.
        range: RangeId,
        /// Which queue.
        what: &'static str,
    },
    /// The command exceeds the size limit of a log entry.
    #[error("range {range}: a command of {size_bytes} bytes, at most {max_bytes} fit")]
    TooLarge {
        /// The range asked for.
        range: RangeId,
        /// The size of the command.
        size_bytes: usize,
        /// The limit.
        max_bytes: usize,
    },
    /// Too few of the range's stores have disk space for new data. This store may be one of the full ones.
    #[error("range {range}: disk full on store {}", list(stores))]
    DiskFull {
        /// The range asked for.
        range: RangeId,
        /// Its stores with full disks.
        stores: Vec<StoreId>,
    },
    /// Not every store of the cluster is known to be able to read the command.
    #[error("range {range}: {} is not yet supported by all nodes", feature.name())]
    NotAgreed {
        /// The range asked for.
        range: RangeId,
        /// The feature that they must support.
        feature: Feature,
    },
    /// The request is invalid in the range's current state.
    #[error("range {range}: {why}")]
    Refused {
        /// The range asked for.
        range: RangeId,
        /// The reason.
        why: String,
    },
    /// The command entered the log, but its outcome is unknown: it may or may not be applied.
    #[error("range {range}: outcome unknown: {why}")]
    Undetermined {
        /// The range asked for.
        range: RangeId,
        /// Why the outcome is unknown.
        why: &'static str,
    },
    /// A leadership transfer did not complete.
    #[error("range {range}: leadership did not move to store {target}: {why}")]
    TransferFailed {
        /// The range asked for.
        range: RangeId,
        /// The store of the intended leader.
        target: StoreId,
        /// What went wrong.
        why: &'static str,
    },
    /// A conf change was not made, or only its first step.
    #[error("range {range}: cannot change the range now: {why}")]
    ChangeFailed {
        /// The range asked for.
        range: RangeId,
        /// The reason.
        why: &'static str,
    },
    /// The range is frozen for a merge into its neighbour, and briefly serves neither reads nor writes.
    #[error("range {range}: it is being merged")]
    Merging {
        /// The range asked for.
        range: RangeId,
    },
    /// This follower has not applied the entry that a read needs.
    #[error("range {range}: entry {index} of its log is not applied here yet")]
    Behind {
        /// The range asked for.
        range: RangeId,
        /// The index that must be applied.
        index: u64,
    },
    /// The node is shutting down.
    #[error("the node is shutting down")]
    Shutdown,
    /// The storage engine failed.
    #[error("storage engine: {0}")]
    Engine(String),
    /// Stored bytes are damaged.
    #[error("stored bytes: {0}")]
    Codec(#[from] CodecError),
    /// openraft stopped with a fatal error. The ticker rebuilds the instance.
    #[error("range {range}: raft stopped: {why}")]
    Fatal {
        /// The range asked for.
        range: RangeId,
        /// openraft's error message.
        why: String,
    },
}

/// Formats store ids as a comma-separated list.
fn list(stores: &[StoreId]) -> String {
    stores.iter().map(StoreId::to_string).collect::<Vec<_>>().join(", ")
}

impl From<EngineError> for RaftError {
    fn from(error: EngineError) -> Self {
        RaftError::Engine(error.to_string())
    }
}

/// Why a conf change fails while its learner is behind, but receives entries.
pub(crate) const CATCHING_UP: &str = "the new member is behind, and is catching up";

impl RaftError {
    /// True if a conf change only needs more time, because its learner is receiving entries.
    #[doc(hidden)]
    pub fn is_catching_up(&self) -> bool {
        matches!(self, RaftError::ChangeFailed { why, .. } if *why == CATCHING_UP)
    }

    /// Logs a failure of background work: at debug level if the node is stopping or the replica has moved, and
    /// otherwise as a warning.
    pub(crate) fn log(&self, range: RangeId, what: &str) {
        match self {
            RaftError::Shutdown | RaftError::RangeNotFound { .. } | RaftError::Merging { .. } => {
                tracing::debug!(%range, error = %self, "{what}");
            }
            _ => tracing::warn!(%range, error = %self, "{what}"),
        }
    }
}

impl CodedError for RaftError {
    fn code(&self) -> &'static str {
        match self {
            RaftError::NotLeader { .. } => "CW-RAFT-NOT-LEADER",
            RaftError::EpochChanged { .. } => "CW-RAFT-EPOCH",
            RaftError::RangeNotFound { .. } => "CW-RAFT-NO-RANGE",
            RaftError::Busy { .. } => "CW-RAFT-BUSY",
            RaftError::TooLarge { .. } => "CW-RAFT-TOO-LARGE",
            RaftError::DiskFull { .. } => "CW-RAFT-DISK-FULL",
            RaftError::NotAgreed { .. } => "CW-RAFT-NOT-AGREED",
            RaftError::Refused { .. } => "CW-RAFT-REFUSED",
            RaftError::Undetermined { .. } => "CW-RAFT-UNDETERMINED",
            RaftError::TransferFailed { .. } => "CW-RAFT-TRANSFER",
            RaftError::ChangeFailed { .. } => "CW-RAFT-CHANGE",
            RaftError::Merging { .. } => "CW-RAFT-MERGING",
            RaftError::Behind { .. } => "CW-RAFT-BEHIND",
            RaftError::Shutdown => "CW-RAFT-SHUTDOWN",
            RaftError::Engine(_) => "CW-RAFT-ENGINE",
            RaftError::Codec(_) => "CW-RAFT-CODEC",
            RaftError::Fatal { .. } => "CW-RAFT-FATAL",
        }
    }

    fn is_retryable(&self) -> bool {
        matches!(
            self,
            RaftError::NotLeader { .. }
                | RaftError::EpochChanged { .. }
                | RaftError::Busy { .. }
                | RaftError::RangeNotFound { .. }
                | RaftError::TransferFailed { .. }
                | RaftError::ChangeFailed { .. }
                | RaftError::Merging { .. }
                | RaftError::NotAgreed { .. }
                | RaftError::Behind { .. }
                | RaftError::Shutdown
        )
    }

    fn hint(&self) -> &'static str {
        match self {
            RaftError::NotLeader { .. } => "ask the leader, or wait until one is elected",
            RaftError::EpochChanged { .. } => "look the key up again: the range was split or moved",
            RaftError::RangeNotFound { .. } => "look the key up again: the range is elsewhere",
            RaftError::Busy { .. } => "back off and retry: the node is overloaded",
            RaftError::TooLarge { .. } => "send less data in one request",
            RaftError::DiskFull { .. } => {
                "delete data or add disk space: reads and deletes still work, and writes resume once there is space"
            }
            RaftError::NotAgreed { .. } => {
                "retry; if the error persists, upgrade the nodes that run an older build"
            }
            RaftError::Refused { .. } => "change the request as the message says",
            RaftError::Undetermined { .. } => {
                "read the data to check the outcome before writing again"
            }
            RaftError::TransferFailed { .. } => {
                "check that the target is up and caught up, then retry"
            }
            RaftError::ChangeFailed { .. } => "retry once the condition in the message has cleared",
            RaftError::Merging { .. } => {
                "back off and retry: the range's keys are moving to another range"
            }
            RaftError::Behind { .. } => "back off and retry, or read from the leader",
            RaftError::Shutdown => "send the request to another node",
            RaftError::Engine(_) => "check the node's disk and its log",
            RaftError::Codec(_) => "the store is damaged: rebuild this node from the others",
            RaftError::Fatal { .. } => "check the node's log; the replica restarts by itself",
        }
    }
}
