//! Channels that show one API of one keyspace as if it were a whole V1 cluster, so that nothing above them knows of
//! prefixes. They use TiKV's API V2.
//!
//! * `bounds`: converts keys and range bounds.
//! * `pd`, `store`, `feed`: the channels.

mod bounds;
mod feed;
mod pd;
mod store;

use std::sync::Arc;

use async_trait::async_trait;
use cribwork_proto::cribwork::keyspaces as wire;
use cribwork_proto::keyspacepb::KeyspaceMeta;
use cribwork_types::keyspace::{Prefix, UNSUPPORTED_CODE};

use crate::channel::{
    AdminChannel, ChannelError, Connector, FeedChannel, NamespaceChannel, PdChannel, Probed,
    StoreChannel,
};

/// The placement driver's calls for keyspaces. Every call may be repeated. TiKV has the first two.
#[doc(hidden)]
#[async_trait]
pub trait KeyspaceChannel: Send + Sync {
    /// The keyspace with this name, if there is one.
    async fn load(&self, name: String) -> Result<Option<KeyspaceMeta>, ChannelError>;

    /// The keyspaces that users see.
    async fn existing(&self) -> Result<Vec<KeyspaceMeta>, ChannelError>;

    /// The keyspaces that reserve prefixes.
    async fn list(&self) -> Result<Vec<wire::Keyspace>, ChannelError>;

    /// Creates a keyspace unless it exists.
    async fn create(
        &self,
        request: wire::CreateRequest,
    ) -> Result<wire::CreateResponse, ChannelError>;

    /// Changes the state of a keyspace.
    async fn set_state(
        &self,
        request: wire::SetStateRequest,
    ) -> Result<wire::Keyspace, ChannelError>;
}

/// The error of a cluster or a channel without these calls.
pub(crate) fn unsupported() -> ChannelError {
    ChannelError::Refused {
        code: UNSUPPORTED_CODE.to_owned(),
        message: "the cluster does not support keyspaces".to_owned(),
        hint: "upgrade all nodes".to_owned(),
        retryable: false,
    }
}

/// A connector or a channel for the keys under `prefix`.
pub(crate) struct InKeyspace<C: ?Sized> {
    pub(crate) inner: Arc<C>,
    pub(crate) prefix: Prefix,
}

#[async_trait]
impl Connector for InKeyspace<dyn Connector> {
    async fn connect_store(&self, address: &str) -> Result<Arc<dyn StoreChannel>, ChannelError> {
        Ok(Arc::new(InKeyspace {
            inner: self.inner.connect_store(address).await?,
            prefix: self.prefix,
        }))
    }

    async fn connect_relayed(
        &self,
        endpoint: &str,
        address: &str,
    ) -> Result<Arc<dyn StoreChannel>, ChannelError> {
        let inner = self.inner.connect_relayed(endpoint, address).await?;
        Ok(Arc::new(InKeyspace { inner, prefix: self.prefix }))
    }

    fn on_relay(&self, address: &str) {
        self.inner.on_relay(address);
    }

    async fn connect_pd(&self, endpoints: &[String]) -> Result<Arc<dyn PdChannel>, ChannelError> {
        Ok(Arc::new(InKeyspace {
            inner: self.inner.connect_pd(endpoints).await?,
            prefix: self.prefix,
        }))
    }

    async fn connect_feed(&self, endpoint: &str) -> Result<Arc<dyn FeedChannel>, ChannelError> {
        Ok(Arc::new(InKeyspace {
            inner: self.inner.connect_feed(endpoint).await?,
            prefix: self.prefix,
        }))
    }

    async fn connect_admin(&self, endpoint: &str) -> Result<Arc<dyn AdminChannel>, ChannelError> {
        self.inner.connect_admin(endpoint).await
    }

    async fn connect_namespaces(
        &self,
        endpoint: &str,
    ) -> Result<Arc<dyn NamespaceChannel>, ChannelError> {
        self.inner.connect_namespaces(endpoint).await
    }

    async fn probe(&self, endpoint: &str) -> Probed {
        self.inner.probe(endpoint).await
    }
}
