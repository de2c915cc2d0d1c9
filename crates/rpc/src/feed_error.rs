//! The errors of the change feed and its cursors, and the checks that both make.

use cribwork_auth::{Access, Need, Rights, Space};
use cribwork_proto::cribwork::feed::Span;
use cribwork_proto::keyspace::Scope;
use cribwork_types::feed::{
    DESTROYED_CODE, FENCED_CODE, NO_CURSOR_CODE, Position, SPAN_BYTES_MAX, SPANS_MAX, TOO_OLD_CODE,
    UNSUPPORTED_CODE,
};
use cribwork_types::keyspace::KeyspaceId;
use cribwork_types::limits::KEY_BYTES_MAX;
use cribwork_types::{ClusterId, CodedError, KeyRange, SpanSet, Timestamp};
use tonic::Code;

use crate::error::ServerError;

/// Why a feed or cursor request failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FeedError {
    /// Garbage collection has passed the position.
    #[error("position {position} is below the GC safe point {safe_point}")]
    TooOld {
        /// The timestamp above which the history is needed.
        position: Timestamp,
        /// The safe point.
        safe_point: Timestamp,
    },
    /// Versions after the position were deleted without a record.
    #[error("the history of keys in {keys} was destroyed at {ts}, after position {position}")]
    Destroyed {
        /// User keys.
        keys: KeyRange,
        /// When they were destroyed.
        ts: Timestamp,
        /// The timestamp above which the history is needed.
        position: Timestamp,
    },
    /// The position is from before a loss-of-quorum recovery, which may have lost changes.
    #[error("position {0} is from before a loss-of-quorum recovery of the cluster")]
    Recovered(Timestamp),
    /// The position was issued by another cluster.
    #[doc(hidden)]
    #[error("the position is from cluster {theirs}, but this is cluster {ours}")]
    OtherCluster {
        /// This cluster.
        ours: ClusterId,
        /// The cluster of the position.
        theirs: ClusterId,
    },
    /// The position is older than the cluster.
    #[doc(hidden)]
    #[error("position {position} is from before this cluster was created, at {ts}")]
    BeforeCreation {
        /// The consumer's position.
        position: Timestamp,
        /// The cluster's first position.
        ts: Timestamp,
    },
    /// The feed's keys were restored from another cluster's backup after the position.
    #[doc(hidden)]
    #[error(
        "position {position} is from before a restore of these keys from another cluster, at {ts}"
    )]
    Restored {
        /// The consumer's position.
        position: Timestamp,
        /// When the restore was recorded.
        ts: Timestamp,
    },
    /// At the position, the name of the feed's keyspace belonged to another one.
    #[doc(hidden)]
    #[error("position {0} is from a deleted keyspace of the same name")]
    OtherKeyspace(Timestamp),
    /// The position is from a history that this cluster does not continue.
    #[doc(hidden)]
    #[error(
        "position {0} is not of this cluster's history: the cluster's disks were rolled back, or \
         the position is from a clone"
    )]
    Forked(Timestamp),
    /// The keys of the cursor with this name were restored from another cluster's backup since it was opened.
    #[doc(hidden)]
    #[error("the cursor {0} is from before a restore of its keys from another cluster")]
    CursorRestored(String),
    /// No cursor has this name, but one may have had it before a restore or a recovery.
    #[doc(hidden)]
    #[error("the cursor {0} does not exist, and may have been lost in a restore or a recovery")]
    CursorLost(String),
    /// No cursor has this name, but an expired one may have had it until a new cursor needed its place.
    #[doc(hidden)]
    #[error("the cursor {0} does not exist, and may have been dropped after it had expired")]
    CursorDropped(String),
    /// Another consumer has opened the cursor with this name.
    #[error("another consumer has opened the cursor {0}")]
    Fenced(String),
    /// No cursor has this name.
    #[error("the cursor {0} does not exist")]
    NoCursor(String),
    /// The cluster's feature level is too low, for this reason.
    #[error("the change feed cannot be used until all nodes support it; {0}")]
    Unsupported(String),
    /// This node cannot make progress now, for this reason.
    #[error("{0}")]
    Unavailable(String),
}

impl CodedError for FeedError {
    fn code(&self) -> &'static str {
        match self {
            Self::TooOld { .. } => TOO_OLD_CODE,
            Self::Destroyed { .. }
            | Self::Recovered(_)
            | Self::OtherCluster { .. }
            | Self::BeforeCreation { .. }
            | Self::Restored { .. }
            | Self::OtherKeyspace(_)
            | Self::Forked(_)
            | Self::CursorRestored(_)
            | Self::CursorLost(_)
            | Self::CursorDropped(_) => DESTROYED_CODE,
            Self::Fenced(_) => FENCED_CODE,
            Self::NoCursor(_) => NO_CURSOR_CODE,
            Self::Unsupported(_) => UNSUPPORTED_CODE,
            Self::Unavailable(_) => "CW-FEED-UNAVAILABLE",
        }
    }

    fn is_retryable(&self) -> bool {
        matches!(self, Self::Unavailable(_))
    }

    fn hint(&self) -> &'static str {
        match self {
            Self::TooOld { .. } => {
                "start again from a new snapshot, and reset the cursor if there is one; a cursor \
                 keeps the history while its consumer is away, up to its --max-lag, unless a \
                 disk is nearly full"
            }
            Self::Destroyed { .. } | Self::Recovered(_) => {
                "start again from a new snapshot, and reset the cursor if there is one"
            }
            Self::BeforeCreation { .. } => {
                "if the position is from another cluster, rebuild its copy from a new snapshot, and \
                 start again there; to read this cluster from its beginning, pass --after 0"
            }
            Self::OtherCluster { .. }
            | Self::Restored { .. }
            | Self::OtherKeyspace(_)
            | Self::Forked(_)
            | Self::CursorRestored(_) => {
                "the consumer may hold changes that this cluster lacks: rebuild its copy from a \
                 new snapshot, then start again there, and reset the cursor if there is one"
            }
            Self::CursorLost(_) | Self::CursorDropped(_) => {
                "if the consumer has run before, rebuild its copy from a new snapshot; then start \
                 again, once with --reset, which also starts a new consumer"
            }
            Self::Fenced(_) => "stop this consumer, or give each consumer its own cursor",
            Self::NoCursor(_) => "list the cursors with `cribwork feed cursors`",
            Self::Unsupported(_) => "upgrade all nodes, and turn hold_features off",
            Self::Unavailable(_) => "retry at another node, and check `cribwork feed status`",
        }
    }
}

impl From<FeedError> for ServerError {
    /// Uses the variant that carries its own code, as an error from another node does.
    fn from(error: FeedError) -> Self {
        let grpc = match error {
            FeedError::Fenced(_) | FeedError::Unsupported(_) => Code::FailedPrecondition,
            FeedError::NoCursor(_) => Code::NotFound,
            FeedError::Unavailable(_) => Code::Unavailable,
            // The others refuse a position.
            _ => Code::OutOfRange,
        };
        let (code, hint) = (error.code().to_owned(), error.hint().to_owned());
        ServerError::Remote { grpc, code, message: error.to_string(), hint }
    }
}

fn check_key(key: &[u8]) -> Result<(), ServerError> {
    // The end of a span over one key is one byte longer than the key.
    match key.len() <= KEY_BYTES_MAX + 1 {
        true => Ok(()),
        false => Err(ServerError::Invalid(format!(
            "a key has {} bytes, at most {KEY_BYTES_MAX} are allowed",
            key.len()
        ))),
    }
}

/// The user keys that a request names. No spans mean all keys.
///
/// # Errors
/// [`ServerError::Invalid`] for too many spans, a long key or an empty span.
pub fn requested_spans(spans: &[Span]) -> Result<SpanSet, ServerError> {
    if spans.len() > SPANS_MAX {
        let why = format!("the request has {} spans, at most {SPANS_MAX} are allowed", spans.len());
        return Err(ServerError::Invalid(why));
    }
    let bytes: usize = spans.iter().map(|span| span.start.len() + span.end.len()).sum();
    if bytes > SPAN_BYTES_MAX {
        let why =
            format!("the spans' bounds have {bytes} bytes, at most {SPAN_BYTES_MAX} are allowed");
        return Err(ServerError::Invalid(why));
    }
    let checked = |span: &Span| {
        check_key(&span.start).and(check_key(&span.end))?;
        let span = KeyRange::from(span.clone());
        match span.is_empty() {
            true => Err(ServerError::Invalid(format!("the span {span} has no keys"))),
            false => Ok(span),
        }
    };
    match spans {
        [] => Ok(SpanSet::from_iter([KeyRange::all()])),
        spans => spans.iter().map(checked).collect(),
    }
}

/// Checks that `rights` allow reading the user keys in `spans`. No spans mean all keys.
///
/// # Errors
/// The missing right.
pub fn may_follow(rights: &Rights, spans: &[Span]) -> Result<(), Need> {
    may_access(rights, Access::Read, spans)
}

/// Checks that `rights` allow reading what a backup of `spans` holds. Exactly the spans of a keyspace mean that keyspace.
///
/// # Errors
/// The missing right.
#[doc(hidden)]
pub fn may_see_backup(rights: &Rights, spans: &[Span]) -> Result<(), Need> {
    let keys: SpanSet = spans.iter().cloned().map(KeyRange::from).collect();
    let id = keys.spans().first().and_then(|span| KeyspaceId::of_key(&span.start));
    let is_keyspace = id.is_some_and(|id| keys.spans() == id.spans());
    may_follow(rights.in_scope(if is_keyspace { Scope::Keyspace } else { Scope::V1 }), spans)
}

/// Checks that `rights` allow `access` to the user keys in `spans`. No spans mean all keys.
///
/// # Errors
/// The missing right.
#[doc(hidden)]
pub fn may_access(rights: &Rights, access: Access, spans: &[Span]) -> Result<(), Need> {
    let check = |span: &Span| rights.check_span(access, Space::Txn, &span.start, &span.end);
    match spans {
        [] => check(&Span::default()),
        spans => spans.iter().try_for_each(check),
    }
}

/// Checks a position against `now`, a new timestamp.
///
/// # Errors
/// [`ServerError::Invalid`] for a position in the future, which would skip changes.
pub fn check_position(position: &Position, now: Timestamp) -> Result<(), ServerError> {
    position.within.iter().try_for_each(|(_, key)| check_key(key))?;
    match position.ts <= now {
        true => Ok(()),
        false => Err(ServerError::Invalid(format!(
            "position {} is in the future: the cluster's time is {now}",
            position.ts
        ))),
    }
}
