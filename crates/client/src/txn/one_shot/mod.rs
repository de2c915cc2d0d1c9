//! One-shot transactions: the ranges' leaders check the conditions and compute the changes, so the client reads nothing.
//!
//! * `request`, `outcome`: what the application sends and receives.
//! * `attempt`: the protocol under one start timestamp.
//! * `coordinator`: restarts after a conflict, and receipts.

mod attempt;
mod coordinator;
mod outcome;
mod request;

pub(crate) use coordinator::apply;
pub use outcome::{Applied, KeyState, Unmet};
pub use request::OneShot;
