//! A cache of RPC connections to the other nodes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use cribwork_proto::addressee::{Addressed, Addressee};
use cribwork_proto::cribwork::admin::node_client::NodeClient;
use cribwork_proto::cribwork::inspect::inspect_client::InspectClient;
use cribwork_proto::pdpb::pd_client::PdClient;
use cribwork_transport::{Connector, TransportError};
use cribwork_types::limits::MESSAGE_BYTES_MAX;
use cribwork_types::{Runtime, RuntimeExt};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::transport::Channel;

use crate::ServerError;

/// Maximum number of cached RPC connections. Raft messages use separate connections.
const CHANNELS_MAX: usize = 256;
/// Timeout for establishing a connection. With TLS that takes three round trips.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of connecting; `None` while the attempt runs.
type Connection = watch::Receiver<Option<Result<Channel, TransportError>>>;

/// RPC connections to other nodes, by address. A connection is opened on first use and cached until
/// [`PeerClients::forget`] is called or the connector's generation changes.
pub struct PeerClients {
    connector: Arc<dyn Connector>,
    runtime: Arc<dyn Runtime>,
    /// Each with the connector's generation when it was opened.
    channels: Mutex<HashMap<String, (u64, Connection)>>,
}

impl PeerClients {
    /// Creates an empty cache.
    pub fn new(connector: Arc<dyn Connector>, runtime: Arc<dyn Runtime>) -> Self {
        Self { connector, runtime, channels: Mutex::default() }
    }

    /// A client for the `Node` service at `address`.
    ///
    /// # Errors
    /// [`ServerError::Transport`] if no connection is established within two seconds.
    pub async fn node_client(&self, address: &str) -> Result<NodeClient<Channel>, ServerError> {
        Ok(NodeClient::new(self.channel(address).await?)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// A client for the `PD` service at `address`.
    ///
    /// # Errors
    /// As [`PeerClients::node_client`].
    pub async fn pd_client(&self, address: &str) -> Result<PdClient<Channel>, ServerError> {
        Ok(PdClient::new(self.channel(address).await?)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// A client for the `Inspect` service at `address`.
    ///
    /// # Errors
    /// As [`PeerClients::node_client`].
    pub async fn inspect_client(
        &self,
        address: &str,
    ) -> Result<InspectClient<Channel>, ServerError> {
        Ok(InspectClient::new(self.channel(address).await?)
            .max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// As [`PeerClients::inspect_client`], for calls that only `addressee` serves.
    ///
    /// # Errors
    /// As [`PeerClients::node_client`].
    #[doc(hidden)]
    pub async fn inspect(
        &self,
        address: &str,
        addressee: Addressee,
    ) -> Result<InspectClient<Addressed>, ServerError> {
        Ok(InspectClient::new(addressee.on(self.channel(address).await?))
            .max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Drops the cached connection after a connection error, so that the next call reconnects.
    pub fn forget(&self, address: &str) {
        let mut channels = self.channels.lock();
        if channels.get(address).is_some_and(|(_, known)| known.borrow().is_some()) {
            channels.remove(address);
        }
    }

    /// The connection to `address`, for other services.
    ///
    /// # Errors
    /// As [`PeerClients::node_client`].
    pub async fn channel(&self, address: &str) -> Result<Channel, ServerError> {
        let mut opened = self.connection(address);
        let opened = opened.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        Ok(opened.ok_or(ServerError::Shutdown)??)
    }

    /// The cached connection, or the attempt to open one. An attempt outlives its callers, whose timeouts may be too
    /// short for the handshakes with a distant node.
    fn connection(&self, address: &str) -> Connection {
        let generation = self.generation_of(address);
        let mut channels = self.channels.lock();
        if let Some((_, known)) = channels.get(address).filter(|it| it.0 == generation)
            && !matches!(*known.borrow(), Some(Err(_)))
        {
            return known.clone();
        }
        if channels.len() >= CHANNELS_MAX {
            // No cluster has this many addresses, so most are stale. Calls in flight keep their connections alive.
            channels.clear();
        }
        let (result, connection) = watch::channel(None);
        channels.insert(address.to_owned(), (generation, connection.clone()));
        let (runtime, connecting) = (self.runtime.clone(), self.connector.connect(address));
        self.runtime.spawn(Box::pin(async move {
            let opened = runtime.timeout(CONNECT_TIMEOUT, connecting).await;
            result.send_replace(Some(
                opened.unwrap_or(Err(TransportError::Stalled { what: "connecting" })),
            ));
        }));
        connection
    }

    /// Changes whenever open connections to `address` should be replaced.
    #[doc(hidden)]
    pub fn generation_of(&self, address: &str) -> u64 {
        self.connector.generation_of(address)
    }
}
