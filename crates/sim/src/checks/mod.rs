//! The checks that the simulator makes from outside the nodes.
//!
//! - `invariants`: Raft and lease invariants, checked throughout a run.
//! - `inspection`: what the console would show of each replica, as part of those invariants.
//! - `restarts`: leaders do not return to a restarted store too early, also as part of them.
//! - `members`: in a run with an operator, the ranges' members, which no conf change may leave without a quorum.
//! - `residue`: in such a run, what is left of the things that the operator has removed.
//! - `final_state`: convergence of the replicas, and the history checkers, at the end.

pub(crate) mod final_state;
mod inspection;
pub(crate) mod invariants;
pub(crate) mod members;
pub(crate) mod residue;
mod restarts;
