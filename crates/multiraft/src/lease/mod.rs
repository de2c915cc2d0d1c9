//! What a leader lease rests on, without per-range heartbeats.
//!
//! * [`liveness`]: store liveness, from one heartbeat per pair of stores.
//! * [`support`]: the time-limited support that those heartbeats carry.
//! * [`fortification`]: a follower's refusal to vote while it supports its leader's store.
//! * [`quorum`]: a leader's record of acknowledgements.

pub(crate) mod fortification;
pub(crate) mod liveness;
pub(crate) mod quorum;
pub(crate) mod support;
