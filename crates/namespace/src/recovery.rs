//! A namespace after a loss-of-quorum recovery, which shows as a new cluster id.
//!
//! The head may have lost revisions that clients have seen, and the log may have holes. So the namespace skips
//! ahead to the time in microseconds, as a restore does, and compacts its whole history before it answers again.

use cribwork_proto::etcd::cribwork::rows::Lease;
use cribwork_types::namespace::revision_by_clock;

use crate::draft::{Draft, Stop, encoded};
use crate::{Failure, FailureKind, Request, keys};

/// The revisions that are skipped if the clock is too far behind to give one.
const SKIPPED_REVISIONS: i64 = 500_000_000;
/// Maximum number of checkpoints that one entry clears.
const CHECKPOINTS_MAX: usize = 32 * 1024;

impl Draft {
    /// True from a recovery until [`Draft::adopt`] has finished.
    pub fn is_from_former_cluster(&self) -> bool {
        self.state.cluster != self.conditions.cluster
    }

    /// Takes the next step, of one entry, that moves the namespace into the recovered cluster. Nothing may be staged.
    ///
    /// # Errors
    /// If the rows cannot be read.
    pub fn adopt(&mut self) -> Result<(), Stop> {
        // A lease would end early if the keep-alive that cleared its checkpoint is lost.
        let mut leases = Vec::new();
        self.each_lease(0, |id, lease| {
            leases.extend((lease.left_ms != 0).then_some((id, lease.ttl)));
            leases.len() < CHECKPOINTS_MAX
        })?;
        for &(id, ttl) in &leases {
            self.write(keys::lease(&self.name, id), encoded(&Lease { ttl, left_ms: 0 }));
        }
        if leases.len() == CHECKPOINTS_MAX {
            return Ok(());
        }
        // No chain of backups continues in another cluster.
        for (row, _) in self.holds_in_place()? {
            self.write(row, None);
        }
        let state = &mut self.state;
        state.cluster = self.conditions.cluster;
        // A first import has given out no revision yet.
        if state.importing.is_empty() || state.revision > 1 {
            let by_clock = revision_by_clock(state.revision, state.time_ms, self.conditions.now_ms);
            self.skip_to(by_clock.unwrap_or(self.state.revision + SKIPPED_REVISIONS));
        }
        Ok(())
    }

    /// Refuses requests until the namespace is adopted, and permanently if only its segments have survived.
    pub(crate) fn check_recovered(&self, request: &Request) -> Result<(), Failure> {
        if self.is_from_former_cluster() {
            return Err(Failure::new(FailureKind::NoLeader, "the namespace is being recovered"));
        }
        // An empty head would give out positions that belong to the segments. Backups need every head's status.
        let is_lost = self.conditions.has_segments && self.state.sequence == 0;
        if is_lost && !matches!(request, Request::Status(_)) {
            let name = &self.name;
            let why = format!("namespace {name} has lost its head: restore it under another name");
            return Err(Failure::new(FailureKind::Precondition, why));
        }
        Ok(())
    }
}
