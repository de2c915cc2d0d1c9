//! Kinds of transport messages. A request has an even kind, and its response has the next, odd, kind.

/// Append of a pipelined stream: `incarnation u64, stream u64, append`.
pub(crate) const APPEND: u8 = 2;
pub(crate) const APPEND_RESULT: u8 = 3;
/// A single append: a heartbeat.
pub(crate) const HEARTBEAT: u8 = 4;
pub(crate) const VOTE: u8 = 6;
pub(crate) const PRE_VOTE: u8 = 8;
pub(crate) const TRANSFER: u8 = 10;
pub(crate) const SNAPSHOT: u8 = 12;
/// Between nodes, not groups.
pub(crate) const LIVENESS: u8 = 14;
/// The receiver holds no log of the range and needs a snapshot.
pub(crate) const NEEDS_SNAPSHOT: u8 = 16;

/// The receiver does not know the range: who leads it, or wants to, is asked where it lies.
pub(crate) const DESCRIPTOR_LOOKUP: u8 = 18;
/// The answer: the range's descriptor.
pub(crate) const DESCRIPTOR: u8 = 20;
/// The receiver is no member any more: the range's descriptor.
pub(crate) const REMOVED: u8 = 22;
/// The sender's store was rid of the replica that the receiver, its leader, has among its members.
pub(crate) const TOMBSTONE: u8 = 24;

/// Between nodes: which of these ranges does the receiver lead?
pub(crate) const LEADER_QUERY: u8 = 26;
/// The answer: of some ranges, that the sender's replica leads them, or does not, and in which term.
pub(crate) const LEADER_HINTS: u8 = 28;
/// As [`LEADER_QUERY`], of ranges that the receiver seems to lead: it says so, too, if it does not.
pub(crate) const LEADER_CHECK: u8 = 30;

/// True for kinds that answer a call.
pub(crate) fn is_answer(kind: u8) -> bool {
    kind % 2 == 1
}
