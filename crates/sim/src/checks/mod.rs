//! The checks that the simulator makes from outside the nodes.
//!
//! - `invariants`: Raft and lease invariants, checked throughout a run.
//! - `inspection`: what the console would show of each replica, as part of those invariants.
//! - `final_state`: convergence of the replicas, and the history checkers, at the end.

pub(crate) mod final_state;
mod inspection;
pub(crate) mod invariants;
