//! One-shot transactions: the ranges' leaders check the conditions and compute the changes, so the client reads nothing.
//!
//! * `request`, `outcome`: what the application sends and receives.
//! * `reads`: what a transaction adds to its parts if it has read a snapshot.
//! * `logs`: the entries that a transaction appends.
//! * `attempt`: the protocol under one start timestamp.
//! * `retry`: restarts after a conflict.
//! * `plan`: a transaction that has read a snapshot, as steps.
//! * `receipt`: keeps the outcome in a key, so that the caller may repeat the transaction.

mod attempt;
mod logs;
mod outcome;
mod plan;
mod reads;
mod receipt;
mod request;
mod retry;

pub use attempt::OnWait;
pub use outcome::{Applied, KeyState, Unmet};
pub(crate) use outcome::{not_agreed, time_of};
pub(crate) use plan::{Ending, Operation, Plan};
pub(crate) use receipt::{apply, apply_to_end};
pub use request::OneShot;
