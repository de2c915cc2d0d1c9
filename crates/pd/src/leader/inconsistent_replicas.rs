//! Tracks and replaces replicas that a consistency check found to be inconsistent with the rest of their range.
//!
//! The list is in memory only: on the placement leader, and on all stores, which report it to a new leader. Replicas of
//! the placement group are not replaced, because the leader that would decide is itself one of them.

use cribwork_placement::InconsistentReplica;
use cribwork_proto::cribwork::admin::{ReportDifferingRequest, ReportDifferingResponse};
use cribwork_rpc::ServerError;
use cribwork_types::{RangeId, ReplicaId};

use super::PlacementDriver;
use super::forward::forwarded;
use super::state::LeaderState;

/// Maximum number of tracked replicas. A later consistency check finds the others again.
const TRACKED_MAX: usize = 1024;

/// The wire form of an inconsistent replica.
fn to_wire(found: &InconsistentReplica) -> ReportDifferingRequest {
    ReportDifferingRequest {
        cluster_id: 0,
        range: found.range.get(),
        index: found.index,
        replica: found.replica.id.get(),
        agreeing: found.agreeing.iter().map(|id| id.get()).collect(),
    }
}

impl LeaderState {
    fn record_inconsistent(&mut self, request: &ReportDifferingRequest) -> Result<(), ServerError> {
        let (range, id) = (RangeId(request.range), ReplicaId(request.replica));
        if request.replica == 0 {
            self.inconsistent.remove(&range);
            return Ok(());
        }
        let entry = self.directory.map().get_by_id(range);
        let missing = || ServerError::NotFound(format!("replica {id} of range {range}"));
        let replica = entry.and_then(|entry| entry.descriptor.replica(id)).ok_or_else(missing)?;
        if self.inconsistent.len() >= TRACKED_MAX && !self.inconsistent.contains_key(&range) {
            return Err(ServerError::Busy { what: "the list of inconsistent replicas" });
        }
        let agreeing = request.agreeing.iter().copied().map(ReplicaId).collect();
        let found = InconsistentReplica { range, replica, agreeing, index: request.index };
        self.inconsistent.insert(range, found);
        Ok(())
    }

    /// Restores entries from a store's copy of the list, which may come from an earlier placement leader.
    pub(super) fn restore_inconsistent(&mut self, known: &[ReportDifferingRequest]) {
        for request in known {
            if !self.inconsistent.contains_key(&RangeId(request.range)) {
                // A replica that has been removed since is ignored.
                let _ = self.record_inconsistent(request);
            }
        }
    }

    /// The list that is sent to the stores.
    pub(super) fn inconsistent_replicas(&self) -> Vec<ReportDifferingRequest> {
        self.inconsistent.values().map(to_wire).collect()
    }

    /// Drops the entries of replicas that are no longer part of their ranges.
    pub(super) fn forget_replaced(&mut self) {
        let map = self.directory.map();
        self.inconsistent.retain(|range, found| {
            let entry = map.get_by_id(*range);
            entry.is_some_and(|entry| entry.descriptor.replica(found.replica.id).is_some())
        });
    }
}

impl PlacementDriver {
    /// Reports that a replica is inconsistent with the others of its range.
    ///
    /// # Errors
    /// [`ServerError`] if there is no placement leader for too long, or it does not know the replica.
    pub async fn report_inconsistent(
        &self,
        found: &InconsistentReplica,
    ) -> Result<(), ServerError> {
        let request = ReportDifferingRequest { cluster_id: self.cluster().get(), ..to_wire(found) };
        self.serve_report_differing(request, false).await.map(drop)
    }

    /// Reports that a range with a known inconsistent replica is consistent again.
    ///
    /// # Errors
    /// [`ServerError`] if there is no placement leader for too long.
    pub async fn report_consistent(&self, range: RangeId) -> Result<(), ServerError> {
        let request = ReportDifferingRequest {
            cluster_id: self.cluster().get(),
            range: range.get(),
            ..ReportDifferingRequest::default()
        };
        self.serve_report_differing(request, false).await.map(drop)
    }

    /// Serves the `ReportDiffering` RPC. A request that was already forwarded is not forwarded again.
    pub async fn serve_report_differing(
        &self,
        request: ReportDifferingRequest,
        was_forwarded: bool,
    ) -> Result<ReportDifferingResponse, ServerError> {
        let remote = |address: String| -> cribwork_types::BoxFuture<_> {
            let (driver, request) = (self.clone(), request.clone());
            Box::pin(async move {
                let mut client = driver.parts().peers.node_client(&address).await?;
                Ok(client
                    .report_differing(forwarded(driver.cluster(), request))
                    .await?
                    .into_inner())
            })
        };
        let local = || -> cribwork_types::BoxFuture<_> {
            let (driver, request) = (self.clone(), request.clone());
            Box::pin(async move { driver.inconsistent_here(&request) })
        };
        self.route(was_forwarded, local, remote).await
    }

    fn inconsistent_here(
        &self,
        request: &ReportDifferingRequest,
    ) -> Result<ReportDifferingResponse, ServerError> {
        let now = self.parts().runtime.now();
        self.with_state(|state| {
            state.schedule_at = now;
            state.record_inconsistent(request)
        })??;
        self.leader_changed();
        Ok(ReportDifferingResponse {})
    }
}
