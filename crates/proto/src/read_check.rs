//! The check that a range's leader asks of other ranges, before it commits a transaction in one round.

use cribwork_types::{KeyRange, Timestamp};

use crate::keyspace::Scope;
use crate::kvrpcpb::{self, WriteConflict};

/// Most spans of a transaction that commits in one round. Its writes hold up their readers during the check.
pub const ONE_ROUND_SPANS_MAX: usize = 256;

/// Asks whether `spans` are unchanged from `read_ts` up to `commit_ts`.
#[derive(Clone, Debug)]
pub struct RemoteCheck {
    /// The keys that the transaction sees.
    pub scope: Scope,
    /// Identifies the transaction.
    pub start_ts: Timestamp,
    /// The timestamp of its snapshot.
    pub read_ts: Timestamp,
    /// The timestamp at which it commits if the check passes.
    pub commit_ts: Timestamp,
    /// Plain keys, with the prefix of their keyspace.
    pub spans: Vec<KeyRange>,
}

/// The result of a check that may not wait for long.
#[derive(Clone, Debug, PartialEq)]
pub enum Checked {
    /// No other transaction has changed the spans, or ever will at or below the commit timestamp.
    Unchanged,
    /// Another transaction has changed a key.
    Changed(Box<WriteConflict>),
    /// The check has met a lock, an error or a limit. The transaction needs two phases.
    Declined,
}

/// A span as a request carries it.
pub fn to_wire(span: KeyRange) -> kvrpcpb::KeyRange {
    kvrpcpb::KeyRange { start_key: span.start, end_key: span.end }
}

/// A span of a request.
pub fn from_wire(span: &kvrpcpb::KeyRange) -> KeyRange {
    KeyRange { start: span.start_key.clone(), end: span.end_key.clone() }
}
