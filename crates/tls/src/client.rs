//! The connecting side of TLS, for clients and for nodes.

use std::error::Error;
use std::io;
use std::sync::Arc;

use cribwork_runtime::connect_with_handshake;
use hyper_util::rt::TokioIo;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::AsyncBufReadExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::files::{provider, read_pair, read_roots};
use crate::{CertificateInfo, NODE, Paths, TlsError};

/// The subject of errors about the certificate of the node that was dialled.
const THEIRS: &str = "the node's certificate";

type BoxError = Box<dyn Error + Send + Sync>;

/// A connection to a node, and the node's verified certificate.
pub type Dialed = (TlsStream<TcpStream>, CertificateInfo);

/// Parses the host of an address. IPv6 addresses may have brackets.
pub(crate) fn server_name(host: &str) -> Result<ServerName<'static>, TlsError> {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    let invalid =
        |_| TlsError::Invalid(format!("{host:?} is neither a DNS name nor an IP address"));
    ServerName::try_from(bare.to_owned()).map_err(invalid)
}

/// The certificates with which a client or a node connects, as they were when they were read. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ClientTls {
    config: Arc<ClientConfig>,
}

impl ClientTls {
    /// Reads the nodes' authority, and the own certificate and key.
    ///
    /// # Errors
    /// [`TlsError::File`], [`TlsError::KeyMismatch`].
    pub fn load(paths: &Paths) -> Result<Self, TlsError> {
        let roots = read_roots(&paths.ca)?;
        let own = paths.certificate.as_ref().map(|own| read_pair(own, &paths.key));
        Self::new(roots, own.transpose()?)
    }

    pub(crate) fn new(
        roots: Arc<RootCertStore>,
        own: Option<Arc<CertifiedKey>>,
    ) -> Result<Self, TlsError> {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| TlsError::Invalid(error.to_string()))?
            .with_root_certificates(roots);
        let mut config = match own {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        config.resumption = Resumption::disabled();
        Ok(Self { config: Arc::new(config) })
    }

    /// Connects to the gRPC port at `uri`, and returns once both sides have accepted the other's certificate.
    ///
    /// # Errors
    /// A [`TlsError`] if the handshake fails, or else the connection's I/O error.
    pub async fn dial(&self, uri: &Uri) -> Result<Dialed, BoxError> {
        let name = server_name(uri.host().unwrap_or_default())?;
        connect_with_handshake(uri, |tcp| self.handshake(name.clone(), tcp)).await
    }

    async fn handshake(
        &self,
        name: ServerName<'static>,
        tcp: TcpStream,
    ) -> Result<Dialed, BoxError> {
        let explain = |error: io::Error| -> BoxError {
            TlsError::of_handshake(THEIRS, &error).map_or_else(|| error.into(), Into::into)
        };
        let connector = TlsConnector::from(self.config.clone());
        let mut stream = connector.connect(name, tcp).await.map_err(explain)?;
        // In TLS 1.3 a node rejects a certificate after the client's handshake has ended. Its first bytes are either
        // that alert or its HTTP/2 settings.
        stream.fill_buf().await.map_err(explain)?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let theirs = CertificateInfo::parse(chain.first().map_or(&[], |der| der))?;
        if theirs.name != NODE {
            let why = format!("{THEIRS} has the common name {:?}, not {NODE}", theirs.name);
            return Err(TlsError::WrongName(why).into());
        }
        Ok((stream, theirs))
    }
}

/// Opens a gRPC channel over TLS. The channel calls `dial` again whenever it reconnects, so it can use renewed
/// certificates.
///
/// # Errors
/// The error of `dial`, which [`TlsError::find`] extracts.
pub async fn connect_channel<F>(
    endpoint: Endpoint,
    dial: impl Fn(Uri) -> F + Send + 'static,
) -> Result<Channel, tonic::transport::Error>
where
    F: Future<Output = Result<Dialed, BoxError>> + Send + 'static,
{
    let connector = tower::service_fn(move |uri| {
        let dialed = dial(uri);
        async move { dialed.await.map(|(stream, _)| TokioIo::new(stream)) }
    });
    endpoint.connect_with_connector(connector).await
}
