//! Opens a node's connections to other nodes.

use std::sync::Arc;

use cribwork_proto::cribwork::security::TlsLevel;
use cribwork_rpc::ServerError;
use cribwork_tls::{Dialed, TlsError, connect_channel};
use cribwork_transport::{Connector, TransportError, tuned_endpoint};
use cribwork_types::{BoxFuture, CodedError};
use tonic::transport::{Channel, Uri};

use super::Guard;

/// Connects over TLS once the level says so, and through the node's network before that. It never falls back.
pub struct NodeConnector {
    pub plaintext: Arc<dyn Connector>,
    pub guard: Arc<Guard>,
}

impl Connector for NodeConnector {
    fn connect(&self, address: &str) -> BoxFuture<Result<Channel, TransportError>> {
        match self.guard.level() >= TlsLevel::Dial {
            true => Box::pin(connect_tls(self.guard.clone(), address.to_owned())),
            false => self.plaintext.connect(address),
        }
    }

    fn generation(&self) -> u64 {
        self.guard.generation()
    }
}

/// Opens a TLS stream to a node whose certificate is not revoked.
pub async fn dial_tls(
    guard: Arc<Guard>,
    uri: Uri,
) -> Result<Dialed, Box<dyn std::error::Error + Send + Sync>> {
    let missing = || TlsError::Invalid("this node has no certificates".to_owned());
    let dialed = guard.certificates().ok_or_else(missing)?.client().dial(&uri).await?;
    match guard.admit_dialled(uri.to_string(), &dialed.1) {
        false => Err(TlsError::Revoked("the node's certificate is revoked".to_owned()).into()),
        true => Ok(dialed),
    }
}

/// Connects to the node at `address` with this node's certificate.
pub async fn connect_tls(guard: Arc<Guard>, address: String) -> Result<Channel, TransportError> {
    let endpoint = tuned_endpoint(&address)?;
    let dial = move |uri: Uri| dial_tls(guard.clone(), uri);
    let connected = connect_channel(endpoint, dial).await;
    connected.map_err(|error| unreachable(address, &error))
}

/// The error of a failed connection. That of a failed handshake ends with its code, for [`is_rejection`].
pub fn unreachable(address: String, error: &tonic::transport::Error) -> TransportError {
    let code = TlsError::find(error).map(|error| format!(" ({})", error.code()));
    let why = TlsError::explain(error) + &code.unwrap_or_default();
    TransportError::Unreachable { address, why }
}

/// True if two nodes do not accept each other's certificates or TLS settings, which waiting does not change.
pub fn is_rejection(error: &ServerError) -> bool {
    match error {
        ServerError::Transport(TransportError::Unreachable { why, .. }) => why.contains("(CW-TLS-"),
        ServerError::Remote { code, .. } => {
            !error.is_retryable() && (code.starts_with("CW-TLS-") || code.starts_with("CW-AUTH-"))
        }
        _ => false,
    }
}
