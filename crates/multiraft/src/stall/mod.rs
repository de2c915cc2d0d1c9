//! Stalls: whether a store makes progress, and what it gives up if it does not (docs/decisions/0105). No I/O.
//!
//! * [`condition`]: what a store says about itself in each liveness heartbeat.
//! * [`cpu`]: how much CPU time a store is known to get.
//! * [`precedent`]: recognises a delay that moves with the leaderships.
//! * [`detector`]: derives the condition from the progress of its stages and from the conditions of its peers.

pub(crate) mod condition;
pub(crate) mod cpu;
pub(crate) mod detector;
mod precedent;
