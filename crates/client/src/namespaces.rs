//! Copies etcd namespaces out of and into a cluster, for backups and imports. Applications use an etcd client instead.
//!
//! `proto/cribwork/namespaces.proto` specifies the messages.

use std::sync::Arc;
use std::time::Duration;

use cribwork_proto::cribwork::namespaces as wire;
use parking_lot::Mutex;

use crate::channel::namespaces::{NO_REVISION, UNSUPPORTED};
use crate::channel::{ChannelError, NamespaceChannel};
use crate::routing::nodes::{Connect, Failover};
use crate::routing::request::Effect;
use crate::{Client, ClientError};

/// Timeout of one attempt. A node retries for up to seven seconds while a namespace has no leader.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(8);

/// The errors that a caller handles by their kind. All are a [`ClientError::Refused`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NamespaceError {
    /// The revision has been purged, or does not exist yet.
    NoRevision,
    /// The cluster runs a build without namespaces.
    Unsupported,
}

impl NamespaceError {
    /// The kind of `error`, if it is one of these.
    pub fn of(error: &ClientError) -> Option<Self> {
        let ClientError::Refused { server_code, .. } = error else { return None };
        match server_code.as_str() {
            NO_REVISION => Some(Self::NoRevision),
            UNSUPPORTED => Some(Self::Unsupported),
            _ => None,
        }
    }
}

/// A client of the `Namespaces` service. It stays with one node until a call of its [`Client`] fails there, and retries
/// each call at the other nodes until the client's timeout. Every call is idempotent. A step of an import may take
/// effect despite an error.
pub struct NamespaceClient {
    nodes: Mutex<Failover<Arc<dyn NamespaceChannel>>>,
}

impl Client {
    /// Returns a client of the cluster's etcd namespaces.
    pub fn namespaces(&self) -> NamespaceClient {
        let connect: Connect<Arc<dyn NamespaceChannel>> = |connector, address| {
            Box::pin(async move { connector.connect_namespaces(&address).await })
        };
        let nodes = Failover::with(self.core().clone(), ATTEMPT_TIMEOUT, connect, |node| {
            node.received_bytes()
        });
        NamespaceClient { nodes: Mutex::new(nodes) }
    }
}

impl NamespaceClient {
    /// Lists the namespaces that the user may read, by name. A cluster of an older build has none.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn list(&self) -> Result<Vec<wire::Summary>, ClientError> {
        Ok(self.list_with_hidden().await?.0)
    }

    /// As [`Self::list`], with the number of namespaces in use that the user may not read. Some older builds do not
    /// tell that number.
    ///
    /// # Errors
    /// [`ClientError`].
    #[doc(hidden)]
    pub async fn list_with_hidden(&self) -> Result<(Vec<wire::Summary>, Option<u64>), ClientError> {
        match self
            .call("list namespaces", Effect::Read, (), |node, ()| async move { node.list().await })
            .await
        {
            Err(error) if NamespaceError::of(&error) == Some(NamespaceError::Unsupported) => {
                Ok((Vec::new(), Some(0)))
            }
            listed => listed.map(|it| (it.namespaces, it.hidden)),
        }
    }

    /// Keeps a revision and those after it readable by [`Self::export`] and [`Self::history`], or ends such a hold.
    ///
    /// # Errors
    /// [`ClientError`], including [`NamespaceError::NoRevision`].
    pub async fn hold(&self, request: wire::HoldRequest) -> Result<wire::Summary, ClientError> {
        self.call("hold a revision", Effect::Read, request, |node, it| async move {
            node.hold(it).await
        })
        .await
    }

    /// Reads a page of the pairs at one revision.
    ///
    /// # Errors
    /// [`ClientError`], including [`NamespaceError::NoRevision`].
    pub async fn export(
        &self,
        request: wire::ExportRequest,
    ) -> Result<wire::ExportResponse, ClientError> {
        self.call(
            "read pairs",
            Effect::Read,
            request,
            |node, it| async move { node.export(it).await },
        )
        .await
    }

    /// Reads a page of the changes after a revision.
    ///
    /// # Errors
    /// [`ClientError`], including [`NamespaceError::NoRevision`].
    pub async fn history(
        &self,
        request: wire::HistoryRequest,
    ) -> Result<wire::HistoryResponse, ClientError> {
        self.call("read changes", Effect::Read, request, |node, it| async move {
            node.history(it).await
        })
        .await
    }

    /// Reads a page of the current leases.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn leases(
        &self,
        request: wire::LeasesRequest,
    ) -> Result<wire::LeasesResponse, ClientError> {
        self.call(
            "read leases",
            Effect::Read,
            request,
            |node, it| async move { node.leases(it).await },
        )
        .await
    }

    /// Runs one step of an import.
    ///
    /// # Errors
    /// [`ClientError`], including [`NamespaceError::Unsupported`].
    pub async fn import(&self, request: wire::ImportRequest) -> Result<wire::Summary, ClientError> {
        self.call(
            "import",
            Effect::Idempotent,
            request,
            |node, it| async move { node.import(it).await },
        )
        .await
    }

    /// Reads or resets a namespace's own users.
    ///
    /// # Errors
    /// [`ClientError`], including [`NamespaceError::Unsupported`].
    #[doc(hidden)]
    pub async fn users(
        &self,
        request: wire::UsersRequest,
    ) -> Result<wire::UsersResponse, ClientError> {
        let reads = request.action() == wire::users_request::Action::Read;
        let effect = if reads { Effect::Read } else { Effect::Idempotent };
        self.call(
            "manage etcd users",
            effect,
            request,
            |node, it| async move { node.users(it).await },
        )
        .await
    }

    async fn call<Q, T, F>(
        &self,
        what: &'static str,
        effect: Effect,
        request: Q,
        send: impl Fn(Arc<dyn NamespaceChannel>, Q) -> F + Send + Sync,
    ) -> Result<T, ClientError>
    where
        Q: Clone + Send + Sync,
        T: Send,
        F: Future<Output = Result<T, ChannelError>> + Send,
    {
        // Each call works on a copy, so that concurrent calls do not wait for each other.
        let mut nodes = self.nodes.lock().clone();
        let outcome = nodes.call(what, effect, request, send).await;
        *self.nodes.lock() = nodes;
        outcome
    }
}
