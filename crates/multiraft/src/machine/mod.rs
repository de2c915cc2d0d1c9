//! The deterministic state machine, shared by running nodes and offline tools.
//!
//! * [`effect`]: what a committed entry does to its range.
//! * [`outcome`]: what the proposer of a command learns.
//! * [`checksum`]: checksums over the data of a replica.
//! * [`overlay`]: in-memory writes on top of an engine snapshot.

pub(crate) mod checksum;
pub(crate) mod effect;
pub(crate) mod invariants;
pub(crate) mod outcome;
pub(crate) mod overlay;
