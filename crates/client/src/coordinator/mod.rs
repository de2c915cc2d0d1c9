//! A node's side of `Read`, `Commit`, `Apply` and `Wait`: the node runs them for its caller with a client of its own.
//!
//! The node's service has checked the caller's rights and admitted the call. This module turns the request into reads of
//! a snapshot, or into a one-shot transaction (`txn::one_shot`), and builds the response.
//!
//! * `read`, `commit`, `apply`, `wait`: the four calls.
//! * `changes`: what several of them convert.

mod apply;
mod changes;
mod commit;
mod read;
mod wait;

pub use apply::{apply, as_read, one_shot_of, read_response};
pub use commit::{Caller, commit};
use cribwork_proto::read_check::{Checked, RemoteCheck};
pub use read::read;
pub use wait::wait;

use crate::Client;
pub use crate::txn::one_shot::OnWait;

/// Checks reads in other ranges for a leader of this node, which commits their transaction in one round.
pub async fn check_reads(client: &Client, check: RemoteCheck) -> Checked {
    client.core().in_scope(check.scope).check_at_once(check).await
}
