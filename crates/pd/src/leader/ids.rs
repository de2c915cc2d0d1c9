//! Allocation of store, range and replica ids. The counters are persisted before an id is returned.

use cribwork_placement::IdKind;
use cribwork_proto::cribwork::admin::{self, AllocIdsRequest};
use cribwork_rpc::ServerError;

use super::forward::forwarded;
use super::state::LeaderState;
use super::{PlacementDriver, meta_storage};

fn wire_kind(kind: IdKind) -> admin::IdKind {
    match kind {
        IdKind::Store => admin::IdKind::Store,
        IdKind::Range => admin::IdKind::Range,
        IdKind::Replica => admin::IdKind::Replica,
    }
}

impl PlacementDriver {
    /// Allocates `count` consecutive ids that were never used, and returns the first.
    ///
    /// # Errors
    /// [`ServerError`] if there is no placement leader for too long.
    pub async fn alloc_ids(&self, kind: IdKind, count: u32) -> Result<u64, ServerError> {
        self.serve_alloc_ids(kind, count, false).await
    }

    /// Serves the `AllocIds` RPC, as [`Self::alloc_ids`]. A request that was already forwarded is not forwarded again.
    pub async fn serve_alloc_ids(
        &self,
        kind: IdKind,
        count: u32,
        was_forwarded: bool,
    ) -> Result<u64, ServerError> {
        let remote = |address: String| -> cribwork_types::BoxFuture<_> {
            let driver = self.clone();
            let cluster_id = self.cluster().get();
            let request = AllocIdsRequest { cluster_id, kind: wire_kind(kind).into(), count };
            Box::pin(async move {
                let mut client = driver.parts().peers.node_client(&address).await?;
                Ok(client.alloc_ids(forwarded(driver.cluster(), request)).await?.into_inner().first)
            })
        };
        let local = || -> cribwork_types::BoxFuture<_> {
            let driver = self.clone();
            Box::pin(async move { driver.reserve_ids(kind, count).await })
        };
        self.route(was_forwarded, local, remote).await
    }

    /// Allocates `count` consecutive ids, and returns the first.
    pub(super) async fn reserve_ids(&self, kind: IdKind, count: u32) -> Result<u64, ServerError> {
        let reserve = |state: &LeaderState| {
            let mut ids = state.ids.clone();
            let first = ids.reserve(kind, u64::from(count))?;
            Ok((vec![meta_storage::ids(&ids)], (first, ids)))
        };
        let (first, _) = self.change(reserve, |state, (_, ids)| state.ids = ids.clone()).await?;
        Ok(first)
    }
}
