//! The gRPC implementation of the channel traits.
//!
//! * `store`, `batch`: unary calls to a store, and its batch stream.
//! * `pd`: the placement driver, with failover between nodes.
//! * `admin`: one node's admin service.
//! * `feed`: one node's change feed and cursors.
//! * `namespaces`: one node's `Namespaces` service.
//! * `metered`: counts the bytes of responses as they arrive.
//! * `permanent`: the failures that are not worth a retry.
//! * `probe`: finds out what runs at an endpoint.

mod admin;
mod batch;
mod feed;
mod metered;
mod namespaces;
pub(super) mod own;
mod pd;
mod permanent;
mod probe;
mod store;

use std::error::Error;
use std::sync::{Arc, Once};
use std::time::Duration;

use async_trait::async_trait;
use cribwork_proto::addressee::{Addressed, Addressee};
use cribwork_runtime::http2_connector;
use cribwork_types::{BoxFuture, ClusterId, Runtime, RuntimeExt};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::Probed;
use crate::channel::{
    AdminChannel, ChannelError, Connector, FeedChannel, NamespaceChannel, PdChannel, StoreChannel,
};

/// Tells a node that this client handles errors embedded in responses, which TiKV's clients ignore or misread.
const USER_AGENT: &str = concat!("cribwork-client/", env!("CARGO_PKG_VERSION"));
/// Largest response that is decoded, in bytes. It exceeds the largest request because one message on the batch stream
/// may carry several responses.
const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// HTTP/2 ping interval while calls are in flight, and the ping timeout. Detects a machine that has disappeared.
const KEEP_ALIVE: Duration = Duration::from_secs(3);
/// HTTP/2 windows, bytes: a full batch must not wait for a window update.
const STREAM_WINDOW: u32 = 8 * 1024 * 1024;
const CONNECTION_WINDOW: u32 = 32 * 1024 * 1024;

/// Opens connections for a [`GrpcConnector`]. The default uses TCP; the simulator supplies its own network.
pub trait Dial: Send + Sync + 'static {
    /// Opens one connection to `endpoint`, which carries the connector's settings.
    fn dial(&self, endpoint: Endpoint) -> BoxFuture<Result<Channel, tonic::transport::Error>>;

    /// True if its connections use TLS, so that it may dial `https` addresses.
    fn is_tls(&self) -> bool {
        false
    }

    /// The encodings in which the stores may compress their responses.
    #[doc(hidden)]
    fn encodings(&self) -> &[tonic::codec::CompressionEncoding] {
        &[]
    }

    /// False if no endpoint reaches more stores than these connections do.
    #[doc(hidden)]
    fn may_relay(&self) -> bool {
        true
    }

    /// For a client inside a node, that node.
    #[doc(hidden)]
    fn own_node(&self) -> Option<&Arc<dyn own::OwnNode>> {
        None
    }

    /// False for a client inside a node. Its endpoint lasts as long as it does, so it need not ask for the members.
    #[doc(hidden)]
    fn follows_members(&self) -> bool {
        true
    }
}

struct TcpDial;

impl Dial for TcpDial {
    fn dial(&self, endpoint: Endpoint) -> BoxFuture<Result<Channel, tonic::transport::Error>> {
        let connector = http2_connector(endpoint.uri());
        Box::pin(async move { endpoint.connect_with_connector(connector).await })
    }
}

/// Opens channels over gRPC; in plaintext, unless its [`Dial`] adds TLS.
#[derive(Clone)]
pub struct GrpcConnector {
    runtime: Arc<dyn Runtime>,
    dial: Arc<dyn Dial>,
    addressee: Addressee,
    connect_timeout: Duration,
    attempt_timeout: Duration,
    notice: RelayNotice,
}

/// Tells the user that the store at an address is reached through an endpoint.
type RelayNotice = Arc<dyn Fn(&str) + Send + Sync>;

impl GrpcConnector {
    /// Creates a connector. `connect_timeout` bounds opening one connection. `attempt_timeout` bounds one request to
    /// the placement driver before another node is tried.
    pub fn new(
        runtime: Arc<dyn Runtime>,
        connect_timeout: Duration,
        attempt_timeout: Duration,
    ) -> Self {
        let (addressee, told) = (Addressee::default(), Once::new());
        let notice = Arc::new(move |address: &str| {
            told.call_once(|| {
                tracing::info!(
                    address,
                    "a store's address does not lead to it; relaying through an endpoint"
                );
            });
        });
        Self {
            runtime,
            dial: Arc::new(TcpDial),
            addressee,
            connect_timeout,
            attempt_timeout,
            notice,
        }
    }

    /// Calls `notice` instead of writing to the log.
    #[doc(hidden)]
    pub fn with_relay_notice(self, notice: RelayNotice) -> Self {
        Self { notice, ..self }
    }

    fn store(&self, channel: Addressed) -> Arc<dyn StoreChannel> {
        Arc::new(
            store::GrpcStore::new(channel, self.runtime.clone()).accepting(self.dial.encodings()),
        )
    }

    /// Uses `dial` instead of TCP to open connections.
    pub fn with_dial(self, dial: Arc<dyn Dial>) -> Self {
        Self { dial, ..self }
    }

    fn endpoint(&self, address: &str) -> Result<Endpoint, ChannelError> {
        if address.starts_with("https://") && !self.dial.is_tls() {
            return Err(ChannelError::refused(format!(
                "{address} needs TLS, but the client has no certificates"
            )));
        }
        let plain = without_scheme(address);
        let endpoint = Endpoint::from_shared(format!("http://{plain}"))
            .map_err(|error| ChannelError::refused(format!("bad address {address}: {error}")))?
            .user_agent(USER_AGENT)
            .map_err(|error| ChannelError::refused(format!("bad user agent: {error}")))?
            .connect_timeout(self.connect_timeout)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW);
        Ok(endpoint)
    }

    async fn open(&self, address: &str) -> Result<Addressed, ChannelError> {
        Ok(self.addressee.on(self.dial_at(address).await?))
    }

    async fn dial_at(&self, address: &str) -> Result<Channel, ChannelError> {
        let endpoint = self.endpoint(address)?;
        match self.runtime.timeout(self.connect_timeout, self.dial.dial(endpoint)).await {
            Ok(Ok(channel)) => Ok(channel),
            Ok(Err(error)) => Err(tls_refusal(address, &error)
                .unwrap_or_else(|| ChannelError::Unsent(format!("{address}: {}", chain(&error))))),
            Err(timed_out) => Err(ChannelError::Unsent(format!("{address}: {timed_out}"))),
        }
    }
}

#[async_trait]
impl Connector for GrpcConnector {
    fn for_cluster(&self, cluster: ClusterId) -> Option<Arc<dyn Connector>> {
        Some(Arc::new(Self { addressee: Addressee::cluster(cluster), ..self.clone() }))
    }

    async fn connect_store(&self, address: &str) -> Result<Arc<dyn StoreChannel>, ChannelError> {
        let grpc = self.store(self.open(address).await?);
        Ok(match self.dial.own_node().filter(|node| node.address() == address) {
            Some(node) => Arc::new(own::OwnStore { node: node.clone(), grpc }),
            None => grpc,
        })
    }

    async fn connect_relayed(
        &self,
        endpoint: &str,
        address: &str,
    ) -> Result<Arc<dyn StoreChannel>, ChannelError> {
        let refusal = || ChannelError::refused(format!("cannot relay to {address}"));
        if !self.dial.may_relay() {
            return Err(refusal());
        }
        let channel = self.addressee.through(self.dial_at(endpoint).await?, address);
        Ok(self.store(channel.ok_or_else(refusal)?))
    }

    fn on_relay(&self, address: &str) {
        (self.notice)(address);
    }

    async fn connect_pd(&self, endpoints: &[String]) -> Result<Arc<dyn PdChannel>, ChannelError> {
        Ok(pd::GrpcPd::connect(self.clone(), endpoints.to_vec()).await?)
    }

    async fn connect_admin(&self, endpoint: &str) -> Result<Arc<dyn AdminChannel>, ChannelError> {
        Ok(Arc::new(admin::GrpcAdmin::new(self.open(endpoint).await?)))
    }

    async fn connect_feed(&self, endpoint: &str) -> Result<Arc<dyn FeedChannel>, ChannelError> {
        Ok(Arc::new(feed::GrpcFeed::new(self.open(endpoint).await?)))
    }

    async fn connect_namespaces(
        &self,
        endpoint: &str,
    ) -> Result<Arc<dyn NamespaceChannel>, ChannelError> {
        Ok(Arc::new(namespaces::GrpcNamespaces::new(self.open(endpoint).await?)))
    }

    async fn probe(&self, endpoint: &str) -> Probed {
        let probed = self.runtime.timeout(self.connect_timeout, probe::probe(self, endpoint));
        probed.await.unwrap_or(Probed::Inconclusive)
    }
}

fn without_scheme(address: &str) -> &str {
    address.trim_start_matches("http://").trim_start_matches("https://")
}

/// The refusal for a connection that failed in its TLS handshake.
#[cfg(feature = "tls")]
fn tls_refusal(address: &str, error: &tonic::transport::Error) -> Option<ChannelError> {
    use cribwork_types::CodedError;
    cribwork_tls::TlsError::find(error).map(|error| ChannelError::Refused {
        code: error.code().to_owned(),
        message: format!("{address}: {error}"),
        hint: error.hint().to_owned(),
        retryable: false,
    })
}

#[cfg(not(feature = "tls"))]
fn tls_refusal(_: &str, _: &tonic::transport::Error) -> Option<ChannelError> {
    None
}

/// Formats an error with its sources: tonic hides "connection refused" in a source.
fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}

/// Classifies a failed call. It is a rejection if the node put an error code in the metadata, or if the gRPC code
/// implies one. Otherwise the outcome is unknown, unless there was no connection.
fn channel_error(status: Status) -> ChannelError {
    let metadata = |name: &str| {
        let value = status.metadata().get(name).and_then(|value| value.to_str().ok());
        value.unwrap_or_default().to_owned()
    };
    let code = metadata("cribwork-code");
    if let Some(http) = permanent::proxy_refusal(&status).filter(|_| code.is_empty()) {
        return ChannelError::Refused {
            code,
            message: format!("a proxy has refused the request with HTTP status {http}"),
            hint: "check the address, and the routes and size limits of the proxy".to_owned(),
            retryable: false,
        };
    }
    let busy = matches!(status.code(), Code::Unavailable | Code::ResourceExhausted | Code::Aborted);
    let refuses = matches!(
        status.code(),
        Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::PermissionDenied
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::Unimplemented
            | Code::Unauthenticated
    );
    if code.is_empty() && !refuses {
        // A channel reconnects for the first call after its node has closed the connection.
        let mut causes = std::iter::successors(status.source(), |cause| (*cause).source());
        return match causes.any(|cause| cause.is::<tonic::ConnectError>()) {
            true => ChannelError::Unsent(chain(&status)),
            false => ChannelError::Unknown(chain(&status)),
        };
    }
    ChannelError::Refused {
        code,
        message: status.message().to_owned(),
        hint: metadata("cribwork-hint"),
        retryable: busy,
    }
}

/// As [`channel_error`], for a call that any node serves and that may be repeated. A node that timed out waiting for
/// another may be cut off from it, so the call goes to the next node.
fn repeatable_error(status: Status) -> ChannelError {
    match status.code() {
        Code::DeadlineExceeded => ChannelError::Unknown(status.message().to_owned()),
        _ => channel_error(status),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nodes_own_timeout_is_final_unless_the_call_is_repeatable() {
        let mut status = Status::deadline_exceeded("the placement leader timed out");
        status.metadata_mut().insert("cribwork-code", "CW-SERVER-TIMEOUT".parse().unwrap());
        assert!(matches!(repeatable_error(status.clone()), ChannelError::Unknown(_)));
        assert!(matches!(channel_error(status), ChannelError::Refused { retryable: false, .. }));
    }
}
