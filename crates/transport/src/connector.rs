//! Opens connections to peers: TCP in production, any byte stream in tests.

use cribwork_types::BoxFuture;
use tonic::transport::{Channel, Endpoint};

use crate::TransportError;
use crate::options::tune_endpoint;

/// Opens connections. The transport applies the timeout.
pub trait Connector: Send + Sync + 'static {
    /// A fresh connection to `address` (`host:port`). A channel is used for one stream only and
    /// dropped after it, so it need not reconnect by itself.
    fn connect(&self, address: &str) -> BoxFuture<Result<Channel, TransportError>>;

    /// Changes whenever open connections should be replaced, for example after a certificate was renewed.
    fn generation(&self) -> u64 {
        0
    }

    /// As [`Self::generation`], but also changes when the route to `address` does.
    #[doc(hidden)]
    fn generation_of(&self, _address: &str) -> u64 {
        self.generation()
    }
}

/// Plain HTTP/2 over TCP.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpConnector;

impl Connector for TcpConnector {
    fn connect(&self, address: &str) -> BoxFuture<Result<Channel, TransportError>> {
        let address = address.to_owned();
        Box::pin(async move {
            tuned_endpoint(&address)?
                .connect_with_connector(cribwork_runtime::tcp_connector())
                .await
                .map_err(|error| TransportError::Unreachable { address, why: chain(&error) })
        })
    }
}

/// The start of the user agent of a [`tuned_endpoint`]. It tells a node from a client where no certificate does.
#[doc(hidden)]
pub const PEER_USER_AGENT: &str = "cribwork-peer";

/// The endpoint of the node at `address` (`host:port`). Its scheme is `http` also for connectors that add TLS.
///
/// # Errors
/// [`TransportError::InvalidAddress`].
pub fn tuned_endpoint(address: &str) -> Result<Endpoint, TransportError> {
    let invalid =
        |error| TransportError::InvalidAddress { address: address.to_owned(), why: chain(&error) };
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    endpoint.and_then(|it| tune_endpoint(it).user_agent(PEER_USER_AGENT)).map_err(invalid)
}

/// Formats an error with its causes, because tonic's own message is only "transport error".
fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}
