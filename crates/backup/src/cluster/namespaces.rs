//! The cluster's etcd namespaces, behind a trait so that tests need no cluster.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cribwork_client::namespaces::{NamespaceClient, NamespaceError};
use cribwork_client::proto::namespaces as wire;
use cribwork_client::{Client, ClientError};
use cribwork_types::{FeatureLevel, Runtime};

use super::Cluster;
use crate::format::{Digest, names, pairs};

/// The calls of [`NamespaceClient`], and the cluster's clock.
#[async_trait]
pub(crate) trait Namespaces: Send + Sync {
    /// The cluster's time in Unix milliseconds.
    async fn now_ms(&self) -> Result<u64, ClientError>;

    /// True if the cluster has the record of an unfinished restore.
    async fn is_restoring(&self) -> Result<bool, ClientError>;

    /// True if the cluster cannot store a namespace's own users yet. False also if its status cannot be read.
    async fn is_too_old_for_users(&self) -> bool;

    async fn list_with_hidden(&self) -> Result<(Vec<wire::Summary>, Option<u64>), ClientError>;

    async fn list(&self) -> Result<Vec<wire::Summary>, ClientError> {
        Ok(self.list_with_hidden().await?.0)
    }

    /// Revision 0 is the current one. A zero `ttl` ends the hold.
    async fn hold(
        &self,
        namespace: &str,
        name: &str,
        revision: i64,
        ttl: Duration,
    ) -> Result<wire::Summary, ClientError>;

    async fn export(&self, page: wire::ExportRequest) -> Result<wire::ExportResponse, ClientError>;

    async fn history(
        &self,
        page: wire::HistoryRequest,
    ) -> Result<wire::HistoryResponse, ClientError>;

    async fn leases(&self, page: wire::LeasesRequest) -> Result<wire::LeasesResponse, ClientError>;

    async fn users(&self, namespace: &str) -> Result<wire::UsersResponse, ClientError>;

    async fn import(&self, step: wire::ImportRequest) -> Result<wire::Summary, ClientError>;
}

/// The namespaces of the client's cluster, with the retries of [`Cluster`].
pub(crate) fn namespaces(client: &Client, runtime: &Arc<dyn Runtime>) -> Arc<dyn Namespaces> {
    Arc::new(Retrying { cluster: Cluster::new(client, runtime), client: client.namespaces() })
}

/// True if a call failed because its revision has been purged.
pub(crate) fn is_purged(error: &ClientError) -> bool {
    NamespaceError::of(error) == Some(NamespaceError::NoRevision)
}

/// A namespace that never had a key and has no lease and no users is not worth a place in a chain.
pub(crate) fn is_unused(now: &wire::Summary) -> bool {
    now.revision <= 1 && now.leases == 0 && !now.own_users
}

/// Lists the namespaces; none if the user may not ask.
pub(crate) async fn readable(service: &dyn Namespaces) -> Result<Vec<wire::Summary>, ClientError> {
    Ok(visible(service).await?.0)
}

/// Like [`readable`], with the number of namespaces that the user may not read, if the node tells it.
pub(crate) async fn visible(
    service: &dyn Namespaces,
) -> Result<(Vec<wire::Summary>, Option<u64>), ClientError> {
    match service.list_with_hidden().await {
        Err(error) if error.is_denied() => {
            tracing::info!(%error, "cannot list the etcd namespaces");
            Ok((Vec::new(), None))
        }
        listed => listed,
    }
}

/// The digest of the pairs of a namespace at `revision`.
pub(crate) async fn digest(
    service: &dyn Namespaces,
    name: &str,
    revision: i64,
) -> Result<Digest, ClientError> {
    let (mut digest, mut start) = (Digest::default(), Bytes::new());
    loop {
        let namespace = name.to_owned();
        let page = service.export(wire::ExportRequest { namespace, revision, start }).await?;
        page.pairs.iter().for_each(|pair| pairs::add_to_digest(&mut digest, pair));
        if page.next.is_empty() {
            return Ok(digest);
        }
        start = page.next;
    }
}

/// Ends the holds of this name in all namespaces. A hold that this fails to end expires later.
pub(crate) async fn release(service: &dyn Namespaces, name: &str) {
    let released = async {
        for namespace in readable(service).await? {
            // A closed namespace has no holds, and would refuse the call.
            if namespace.importing.is_empty() {
                service.hold(&namespace.name, name, 0, Duration::ZERO).await?;
            }
        }
        Ok::<(), ClientError>(())
    };
    if let Err(error) = released.await {
        tracing::warn!(%error, name, "etcd namespaces keep their history until the hold expires");
    }
}

/// Ends the holds that a chain of backups has on etcd namespaces. `cursor` names the chain's cursor; for any other
/// cursor this does nothing.
pub async fn release_holds(client: &Client, runtime: &Arc<dyn Runtime>, cursor: &str) {
    if names::is_chain_cursor(cursor) {
        let service = namespaces(client, runtime);
        release(&*service, cursor).await;
    }
}

struct Retrying {
    cluster: Cluster,
    client: NamespaceClient,
}

#[async_trait]
impl Namespaces for Retrying {
    async fn now_ms(&self) -> Result<u64, ClientError> {
        Ok(self.cluster.timestamp().await?.physical_ms())
    }

    async fn is_restoring(&self) -> Result<bool, ClientError> {
        Ok(self.cluster.retry(|| super::unfinished_restore(&self.cluster.client)).await?.is_some())
    }

    async fn is_too_old_for_users(&self) -> bool {
        let status = self.cluster.admin.status().await;
        status.is_ok_and(|it| it.feature_level < FeatureLevel::MIGRATION.0)
    }

    async fn list_with_hidden(&self) -> Result<(Vec<wire::Summary>, Option<u64>), ClientError> {
        self.cluster.retry(|| self.client.list_with_hidden()).await
    }

    async fn hold(
        &self,
        namespace: &str,
        name: &str,
        revision: i64,
        ttl: Duration,
    ) -> Result<wire::Summary, ClientError> {
        let (namespace, name) = (namespace.to_owned(), name.to_owned());
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let request = wire::HoldRequest { namespace, name, revision, ttl_ms };
        self.cluster.retry(|| self.client.hold(request.clone())).await
    }

    async fn export(&self, page: wire::ExportRequest) -> Result<wire::ExportResponse, ClientError> {
        self.cluster.retry(|| self.client.export(page.clone())).await
    }

    async fn history(
        &self,
        page: wire::HistoryRequest,
    ) -> Result<wire::HistoryResponse, ClientError> {
        self.cluster.retry(|| self.client.history(page.clone())).await
    }

    async fn leases(&self, page: wire::LeasesRequest) -> Result<wire::LeasesResponse, ClientError> {
        self.cluster.retry(|| self.client.leases(page.clone())).await
    }

    async fn users(&self, namespace: &str) -> Result<wire::UsersResponse, ClientError> {
        let request = wire::UsersRequest { namespace: namespace.to_owned(), ..Default::default() };
        self.cluster.retry(|| self.client.users(request.clone())).await
    }

    async fn import(&self, step: wire::ImportRequest) -> Result<wire::Summary, ClientError> {
        self.cluster.retry(|| self.client.import(step.clone())).await
    }
}
