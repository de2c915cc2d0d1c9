//! Serves placement requests on any node: locally on the placement leader, and by forwarding over one hop elsewhere.

use std::time::Duration;

use cribwork_proto::addressee::{Addressee, WRONG_CLUSTER};
use cribwork_rpc::ServerError;
use cribwork_types::mutant;
use cribwork_types::{BoxFuture, ClusterId, RuntimeExt, StoreId};
use tonic::Request;
use tonic::metadata::MetadataValue;

use super::PlacementDriver;

/// Metadata key of a forwarded request. Its receiver either serves it as leader or rejects it.
pub const FORWARDED_METADATA: &str = "cribwork-forwarded";
/// How long a request is retried while there is no placement leader.
const RETRY_LIMIT: Duration = Duration::from_secs(3);
/// Pause between two attempts.
const RETRY: Duration = Duration::from_millis(25);
/// Timeout of one forwarded call. A client allows two seconds in total, and a paused leader must not use them up.
const CALL_TIMEOUT: Duration = Duration::from_millis(700);

/// Marks a request as forwarded, for a node of `cluster`.
pub(crate) fn forwarded<T>(cluster: ClusterId, message: T) -> Request<T> {
    let mut request = Addressee::cluster(cluster).request(message);
    request.metadata_mut().insert(FORWARDED_METADATA, MetadataValue::from_static("1"));
    request
}

/// True if another node forwarded this request.
pub fn is_forwarded<T>(request: &Request<T>) -> bool {
    request.metadata().contains_key(FORWARDED_METADATA)
}

impl PlacementDriver {
    /// Runs `local` if this node is the placement leader, and otherwise `remote` with the leader's address. Retries
    /// transient errors for a limited time.
    ///
    /// # Errors
    /// The last error.
    pub(crate) async fn route<T, L, R>(
        &self,
        was_forwarded: bool,
        local: L,
        remote: R,
    ) -> Result<T, ServerError>
    where
        T: Send,
        L: Fn() -> BoxFuture<Result<T, ServerError>> + Send + Sync,
        R: Fn(String) -> BoxFuture<Result<T, ServerError>> + Send + Sync,
    {
        self.route_slow(was_forwarded, CALL_TIMEOUT, local, remote).await
    }

    /// Like [`PlacementDriver::route_slow`], for an operator's command. A node that is cut off from the leader refuses
    /// it at once.
    pub(crate) async fn route_command<T, L, R>(
        &self,
        was_forwarded: bool,
        limit: Duration,
        local: L,
        remote: R,
    ) -> Result<T, ServerError>
    where
        T: Send,
        L: Fn() -> BoxFuture<Result<T, ServerError>> + Send + Sync,
        R: Fn(String) -> BoxFuture<Result<T, ServerError>> + Send + Sync,
    {
        if !self.leads() && self.inner.contact.is_cut_off(self.parts().runtime.now()) {
            return Err(ServerError::NotPlacementLeader { leader: None });
        }
        self.route_slow(was_forwarded, limit, local, remote).await
    }

    /// Like [`PlacementDriver::route`], for requests that may take the leader up to `limit`.
    pub(crate) async fn route_slow<T, L, R>(
        &self,
        was_forwarded: bool,
        limit: Duration,
        local: L,
        remote: R,
    ) -> Result<T, ServerError>
    where
        T: Send,
        L: Fn() -> BoxFuture<Result<T, ServerError>> + Send + Sync,
        R: Fn(String) -> BoxFuture<Result<T, ServerError>> + Send + Sync,
    {
        let runtime = &self.parts().runtime;
        let deadline = runtime.now() + RETRY_LIMIT;
        let mut attempt = 0;
        loop {
            let result = match self.leads() {
                true => local().await,
                false if was_forwarded => {
                    return Err(ServerError::NotPlacementLeader { leader: self.leader_store() });
                }
                false => self.remote(attempt, limit, &remote).await,
            };
            attempt += 1;
            // Another cluster may have taken over the address of one store.
            let is_transient = |error: &ServerError| {
                error.is_transient()
                    || matches!(error, ServerError::Remote { code, .. } if code == WRONG_CLUSTER)
            };
            match result {
                Err(error) if is_transient(&error) && runtime.now() < deadline => {
                    runtime.sleep(RETRY).await;
                }
                result => return result,
            }
        }
    }

    async fn remote<T, R>(
        &self,
        attempt: usize,
        limit: Duration,
        remote: &R,
    ) -> Result<T, ServerError>
    where
        T: Send,
        R: Fn(String) -> BoxFuture<Result<T, ServerError>> + Send + Sync,
    {
        let unknown = ServerError::NotPlacementLeader { leader: None };
        let store = self.candidate(attempt).ok_or(unknown.clone())?;
        let address = self.parts().addresses.get(store).ok_or(unknown)?.address;
        self.parts().metrics.forwarded.inc();
        // One round trip reaches the leader, and one its quorum.
        let limit = self.parts().multi.timeout_for(limit, 2);
        let call = self.parts().runtime.timeout(limit, remote(address.clone())).await;
        let result = call.unwrap_or(Err(ServerError::Timeout { what: "the placement leader" }));
        if let Err(ServerError::Transport(_) | ServerError::Timeout { .. }) = &result {
            self.parts().peers.forget(&address);
        }
        // A withdrawn store sends no heartbeats, whose responses would name the leader.
        if result.is_ok() && self.parts().multi.is_withdrawn() {
            self.observe_leader(store, Vec::new());
        }
        result
    }

    fn candidate(&self, attempt: usize) -> Option<StoreId> {
        let own = self.parts().store;
        let addresses = &self.parts().addresses;
        let live = |store: &StoreId| *store != own && self.may_reach(*store);
        let others = addresses.members().into_iter().map(|info| info.id).collect();
        let leader = self.leader_store().filter(live);
        let mut members = self.members();
        members.retain(|member| !addresses.is_removed(*member));
        forward_target(attempt, own, leader, members, others)
    }

    /// False if store liveness says that `store` is down. A decommissioned node receives no liveness heartbeats, but
    /// forwards its clients' requests until it is stopped.
    pub(crate) fn may_reach(&self, store: StoreId) -> bool {
        let parts = self.parts();
        parts.multi.store_is_live(store) || parts.addresses.is_removed(parts.store)
    }

    /// Closes the RPC connection to the address of a removed store.
    #[doc(hidden)]
    pub fn disconnect(&self, address: &str) {
        self.parts().peers.forget(address);
    }
}

/// Chooses the store to forward to. The first attempt goes to the known leader, if there is one. Other attempts rotate
/// through the members and then all other stores, because the known leader may be stale, and the membership may have
/// changed while this store was down.
fn forward_target(
    attempt: usize,
    own: StoreId,
    leader: Option<StoreId>,
    members: Vec<StoreId>,
    mut others: Vec<StoreId>,
) -> Option<StoreId> {
    if let Some(leader) = leader
        && (attempt == 0 || mutant!("old-leader-asked"))
    {
        return Some(leader);
    }
    others.retain(|store| !members.contains(store));
    let mut all = [members, others].concat();
    all.retain(|store| *store != own);
    all.get(attempt % all.len().max(1)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarding_tries_the_known_leader_once_and_then_all_stores() {
        let ids = |ids: &[u64]| ids.iter().copied().map(StoreId).collect::<Vec<_>>();
        let target = |attempt, leader: Option<u64>| {
            let leader = leader.map(StoreId);
            forward_target(attempt, StoreId(4), leader, ids(&[1, 2, 3]), ids(&[1, 2, 3, 4, 5]))
        };
        assert_eq!(target(0, Some(2)), Some(StoreId(2)));
        let later: Vec<_> = (1..=4).filter_map(|attempt| target(attempt, Some(2))).collect();
        assert_eq!(later, ids(&[2, 3, 5, 1]), "retries went only to the last known leader");
        let leaderless: Vec<_> = (0..4).filter_map(|attempt| target(attempt, None)).collect();
        assert_eq!(leaderless, ids(&[1, 2, 3, 5]));
        assert_eq!(forward_target(0, StoreId(1), None, ids(&[1]), ids(&[1])), None);
    }
}
