//! Replaces openraft's lease with our own (docs/decisions/0044).
//!
//! openraft uses one duration for two rules. A follower grants no vote for that long after its leader's last request,
//! and a leader refuses writes that long after a quorum's last acknowledgement. With the real lease, most writes to a
//! rarely used range would first need a round of heartbeats. So openraft's lease is set to [`OPENRAFT_LEASE`], and is
//! released when this replica has decided to vote or campaign.
//!
//! Safety does not rest on openraft's lease, which stays off for the rest of the term after a release. Every vote and
//! acknowledgement passes [`crate::lease::fortification`], which enforces the real one.

use std::time::Duration;

use cribwork_types::mutant;
use openraft::AsyncRuntime;
use openraft::raft::TransferLeaderRequest;

use super::instance::RaftOf;
use super::types;
use crate::log::RangeLog;

/// The lease in openraft's configuration. If it does expire, the next write pays for a round of heartbeats.
pub(super) const OPENRAFT_LEASE: Duration = Duration::from_secs(24 * 3600);

/// An id that the placement driver never allocates.
const NO_REPLICA: u64 = u64::MAX;

/// Ends openraft's vote lease. A leadership transfer does that on every member, and this one names no successor.
pub(super) async fn release<A: AsyncRuntime>(log: &RangeLog, raft: &RaftOf<A>) {
    if let Some(vote) = log.vote().filter(|vote| vote.committed && !mutant!("vote-lease-kept")) {
        let release = TransferLeaderRequest::new(types::vote(vote), NO_REPLICA, None);
        // A stopped instance fails the caller's next request too.
        let _ = raft.handle_transfer_leader(release).await;
    }
}
