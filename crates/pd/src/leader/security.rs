//! Stores the cluster's security policy. Nodes interpret it; the placement leader only orders its versions.

use cribwork_auth::change::uses_etcd;
use cribwork_proto::cribwork::security::policies_client::PoliciesClient;
use cribwork_proto::cribwork::security::{CommitRequest, Policy};
use cribwork_rpc::ServerError;
use cribwork_types::{BoxFuture, FeatureLevel};

use super::state::LeaderState;
use super::{PlacementDriver, forwarded, meta_storage};

impl LeaderState {
    /// Checks that every store can read `policy`, or with `None` any policy at all.
    fn check_security(&self, policy: Option<&Policy>) -> Result<(), ServerError> {
        let (needed, what) = match policy.is_some_and(uses_etcd) {
            true => (FeatureLevel::ETCD, "passwords and rights in the space etcd cannot be set"),
            false => (FeatureLevel::SECURITY, "the security policy cannot change"),
        };
        match self.features >= needed {
            true => Ok(()),
            false if self.known().any(|(_, level)| level.is_none()) => {
                Err(ServerError::Timeout { what: "waiting for the feature level of every store" })
            }
            false if self.common_level() >= needed => {
                Err(ServerError::Timeout { what: "raising the feature level" })
            }
            false => Err(ServerError::Invalid(format!(
                "{what} until all nodes are upgraded and hold_features is off"
            ))),
        }
    }

    /// The policy for a store that has `version`; `None` if it is not newer.
    pub(super) fn policy_after(&self, version: u64) -> Option<Policy> {
        (self.security.version > version).then(|| self.security.clone())
    }
}

impl PlacementDriver {
    /// Stores `policy` if the stored one has `base_version`. Returns the stored policy afterwards, so `None` only
    /// reads it.
    ///
    /// # Errors
    /// [`ServerError`] if there is no placement leader, or a node runs an older build.
    pub async fn commit_policy(
        &self,
        base_version: u64,
        policy: Option<Policy>,
    ) -> Result<Policy, ServerError> {
        let request = CommitRequest { cluster_id: self.cluster().get(), base_version, policy };
        self.serve_commit_policy(request, false).await
    }

    /// Serves the `Commit` RPC, as [`Self::commit_policy`].
    pub async fn serve_commit_policy(
        &self,
        request: CommitRequest,
        was_forwarded: bool,
    ) -> Result<Policy, ServerError> {
        let remote = |address: String| -> BoxFuture<_> {
            let (driver, request) = (self.clone(), request.clone());
            Box::pin(async move {
                let mut client = PoliciesClient::new(driver.parts().peers.channel(&address).await?);
                Ok(client.commit(forwarded(driver.cluster(), request)).await?.into_inner())
            })
        };
        let local = || -> BoxFuture<_> {
            let (driver, CommitRequest { base_version, policy, .. }) =
                (self.clone(), request.clone());
            Box::pin(async move { driver.commit_here(base_version, policy).await })
        };
        self.route(was_forwarded, local, remote).await
    }

    async fn commit_here(&self, base: u64, policy: Option<Policy>) -> Result<Policy, ServerError> {
        // Proves that this node still leads, in case nothing is written.
        self.take_timestamps(1).await?;
        let plan = |state: &LeaderState| {
            state.check_security(policy.as_ref())?;
            Ok(match policy.filter(|it| state.security.version == base && it.version > base) {
                Some(policy) => (vec![meta_storage::security(&policy)], policy),
                None => (Vec::new(), state.security.clone()),
            })
        };
        self.change(plan, |state, policy| state.security = policy.clone()).await
    }

    /// Adopts a store's copy if it is newer than the stored policy, which a loss-of-quorum recovery may have lost.
    pub(super) async fn adopt_policy(&self, copy: &Policy) -> Result<(), ServerError> {
        let plan = |state: &LeaderState| {
            let adopts =
                copy.version > state.security.version && state.check_security(Some(copy)).is_ok();
            let adopted = adopts.then(|| copy.clone());
            Ok((adopted.iter().map(meta_storage::security).collect(), adopted))
        };
        let adopt = |state: &mut LeaderState, adopted: &Option<Policy>| {
            if let Some(policy) = adopted {
                state.security = policy.clone();
            }
        };
        self.change(plan, adopt).await.map(drop)
    }
}
