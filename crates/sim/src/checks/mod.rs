//! The checks that the simulator makes from outside the nodes.
//!
//! - `invariants`: Raft and lease invariants, checked throughout a run.
//! - `final_state`: convergence of the replicas, and the history checkers, at the end.

pub(crate) mod final_state;
pub(crate) mod invariants;
