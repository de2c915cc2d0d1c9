//! The prewrite that carries a part of a one-shot transaction.

use crate::cribwork::steps::Part;
use cribwork_types::keyspace::PREFIX_BYTES;
use cribwork_types::log_key::NUMBER_BYTES_MAX;

use crate::cribwork::steps::change::Kind;
use crate::cribwork::steps::{Change, Expiring};
use crate::kvrpcpb::PrewriteRequest;

/// An assertion level that every node refuses in an ordinary prewrite. A node that does not know the field `one_shot`
/// would otherwise report success for a prewrite without mutations.
const NOT_ORDINARY: i32 = 1000;

/// A prewrite of `part`. The caller adds the context, the start timestamp and the fields of the commit protocol.
pub fn prewrite(part: Part) -> PrewriteRequest {
    PrewriteRequest { one_shot: Some(part), assertion_level: NOT_ORDINARY, ..Default::default() }
}

/// The `assertion_level` of an ordinary prewrite with expiring values. An older node would write them without a deadline,
/// but refuses this level.
pub const WITH_EXPIRY: i32 = NOT_ORDINARY + 1;

/// True if `abort` is how a node refuses expiring values or logs that it does not know, or may not write yet.
pub fn is_too_new(abort: &str) -> bool {
    abort.contains(&format!("assertion level {WITH_EXPIRY} "))
        || abort.contains("this kind of change")
        || abort.contains("expiring values")
}

impl Change {
    /// A change of this `kind`, whose value expires if there is a `ttl_ms`.
    #[doc(hidden)]
    pub fn of(kind: Kind, ttl_ms: Option<u64>) -> Self {
        let plain = Self { kind: Some(kind) };
        let Some(ttl_ms) = ttl_ms else { return plain };
        let expiring = Expiring { ttl_ms, change: Some(Box::new(plain)) };
        Self { kind: Some(Kind::Expiring(Box::new(expiring))) }
    }

    /// What it does, apart from a time to live.
    #[doc(hidden)]
    pub fn action(&self) -> Option<&Kind> {
        match &self.kind {
            Some(Kind::Expiring(expiring)) => expiring.change.as_ref()?.kind.as_ref(),
            kind => kind.as_ref(),
        }
    }

    /// The time to live, if it has one.
    #[doc(hidden)]
    pub fn ttl_ms(&self) -> Option<u64> {
        match &self.kind {
            Some(Kind::Expiring(expiring)) => Some(expiring.ttl_ms),
            _ => None,
        }
    }

    /// The entry that it appends to a log.
    #[doc(hidden)]
    pub fn entry(&self) -> Option<&prost::bytes::Bytes> {
        match self.action() {
            Some(Kind::Append(value)) => Some(value),
            _ => None,
        }
    }

    /// Bytes that it writes, besides its step's `key`.
    #[doc(hidden)]
    pub fn written_bytes(&self, key: &[u8]) -> usize {
        match self.action() {
            Some(Kind::Put(value)) => value.len(),
            Some(Kind::Append(value)) => PREFIX_BYTES + key.len() + NUMBER_BYTES_MAX + value.len(),
            _ => 0,
        }
    }
}

/// True if `abort` is how a node without one-shot transactions refuses such a prewrite.
pub fn is_unknown_to_node(abort: &str) -> bool {
    abort.contains(&format!("assertion level {NOT_ORDINARY} "))
}
