//! Stalls: whether a store makes progress, and what it gives up if it does not (docs/decisions/0105). No I/O.
//!
//! * [`condition`]: what a store says about itself in each liveness heartbeat.
//! * [`detector`]: derives that from the progress of its stages and from the conditions of its peers.

pub(crate) mod condition;
pub(crate) mod detector;
