//! The state of a replica, in eight parts. Each part has private fields and changes only through its named transitions,
//! which fix the locks, the memory orderings and the order of updates.
//!
//! * [`leadership`]: the known leader, the serving term, leadership transfer, read fences, the campaign timer.
//! * [`applied`]: the descriptor and everything else that the apply task publishes.
//! * [`proposals`]: queued and pending proposals, and the conf change lock.
//! * [`backlog`]: what the deferred followers have not been sent.
//! * [`lifecycle`]: the Raft instance, and the state that replaces it while the replica is quiesced.
//! * [`retention`]: what holds back or forces log compaction.
//! * [`history`]: the newest commit and destroyed history, for change feeds.
//! * [`activity`]: when and how much the replica was used.

pub(crate) mod activity;
pub(crate) mod applied;
pub(crate) mod backlog;
pub(crate) mod history;
pub(crate) mod leadership;
pub(crate) mod lifecycle;
pub(crate) mod proposals;
pub(crate) mod retention;
