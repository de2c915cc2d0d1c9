//! Kinds of transport messages. A request has an even kind, and its response has the next, odd, kind.

/// An append of a pipelined stream: `incarnation u64, stream u64, append`.
pub(crate) const APPEND: u8 = 2;
/// A single append: a heartbeat.
pub(crate) const HEARTBEAT: u8 = 4;
pub(crate) const VOTE: u8 = 6;
pub(crate) const PRE_VOTE: u8 = 8;
pub(crate) const TRANSFER: u8 = 10;
pub(crate) const SNAPSHOT: u8 = 12;
/// A store liveness heartbeat. It belongs to no range. In place of a call number it has the sender's condition, and
/// in place of the sending replica its CPU share.
pub(crate) const LIVENESS: u8 = 14;
/// The receiver holds no log of the range and needs a snapshot.
pub(crate) const NEEDS_SNAPSHOT: u8 = 16;

/// The sender does not know the range, or its current members, and asks its leader or candidate for the descriptor.
pub(crate) const DESCRIPTOR_LOOKUP: u8 = 18;
/// The reply to [`DESCRIPTOR_LOOKUP`]: the range's descriptor. In place of a call number it may have [`NEEDED`].
pub(crate) const DESCRIPTOR: u8 = 20;
/// The range has no quorum with disk space without the receiver.
pub(crate) const NEEDED: u64 = 1;
/// The receiver is no longer a member. Carries the range's descriptor.
pub(crate) const REMOVED: u8 = 22;
/// The sender's store has a tombstone for a replica that the receiving leader lists as a member.
pub(crate) const TOMBSTONE: u8 = 24;

/// Between stores: asks which of these ranges the receiver leads.
pub(crate) const LEADER_QUERY: u8 = 26;
/// For each range: whether the sender's replica leads it, and in which term.
pub(crate) const LEADER_HINTS: u8 = 28;
/// Like [`LEADER_QUERY`], for ranges that the receiver is believed to lead. It also reports those that it does not.
pub(crate) const LEADER_CHECK: u8 = 30;

/// True for the kinds of responses.
pub(crate) fn is_answer(kind: u8) -> bool {
    kind % 2 == 1
}
