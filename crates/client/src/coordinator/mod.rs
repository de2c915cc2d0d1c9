//! A node's side of `Read`, `Commit` and `Apply`: the node runs them for its caller with a client of its own.
//!
//! The node's service has checked the caller's rights and admitted the call. This module turns the request into reads of
//! a snapshot, or into a one-shot transaction (`txn::one_shot`), and builds the response.
//!
//! * `read`, `commit`, `apply`: the three calls.
//! * `changes`: the changes that the last two share.

mod apply;
mod changes;
mod commit;
mod read;

pub use apply::{as_read, one_shot_of, read_response, response_of};
pub use commit::commit;
pub use read::read;
