//! One-shot transactions: the ranges' leaders check the conditions and compute the changes, so the client reads nothing.
//!
//! * `request`, `outcome`: what the application sends and receives.
//! * `reads`: what a transaction adds to its parts if it has read a snapshot.
//! * `attempt`: the protocol under one start timestamp.
//! * `retry`: restarts after a conflict.
//! * `receipt`: keeps the outcome in a key, so that the caller may repeat the transaction.

mod attempt;
mod outcome;
mod reads;
mod receipt;
mod request;
mod retry;

pub use attempt::OnWait;
pub(crate) use attempt::{Failed, Verdict};
pub(crate) use outcome::not_evaluated;
pub use outcome::{Applied, KeyState, Unmet};
pub(crate) use reads::{Reads, fits};
pub(crate) use receipt::{apply, apply_to_end};
pub use request::OneShot;
pub(crate) use retry::run_attempts;
