//! The prewrite that carries a part of a one-shot transaction.

use crate::cribwork::steps::Part;
use crate::kvrpcpb::PrewriteRequest;

/// An assertion level that every node refuses in an ordinary prewrite. A node that does not know the field `one_shot`
/// would otherwise report success for a prewrite without mutations.
const NOT_ORDINARY: i32 = 1000;

/// A prewrite of `part`. The caller adds the context, the start timestamp and the fields of the commit protocol.
pub fn prewrite(part: Part) -> PrewriteRequest {
    PrewriteRequest { one_shot: Some(part), assertion_level: NOT_ORDINARY, ..Default::default() }
}

/// True if `abort` is how a node without one-shot transactions refuses such a prewrite.
pub fn is_unknown_to_node(abort: &str) -> bool {
    abort.contains(&format!("assertion level {NOT_ORDINARY} "))
}
