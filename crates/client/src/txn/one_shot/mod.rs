//! One-shot transactions: the ranges' leaders check the conditions and compute the changes, so the client reads nothing.
//!
//! * `request`, `outcome`: what the application sends and receives.
//! * `reads`: what a transaction adds to its parts if it has read a snapshot.
//! * `attempt`: the protocol under one start timestamp.
//! * `coordinator`: restarts after a conflict, and receipts.
//! * `commit`: runs the `Commit` call of a node as such a transaction.

mod attempt;
mod commit;
mod coordinator;
mod outcome;
mod reads;
mod request;

pub(crate) use commit::commit;
pub(crate) use coordinator::apply;
pub use outcome::{Applied, KeyState, Unmet};
pub use request::OneShot;
