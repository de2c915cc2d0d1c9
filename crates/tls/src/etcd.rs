//! The own certificates of an etcd port, and connections to etcd.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::server::TlsStream;

use crate::chain::{Link, expiry};
use crate::extended::ecdsa::signing_key;
use crate::extended::leaf::Leaf;
use crate::extended::trust::Trust;
use crate::extended::verifier::{ClientVerifier, ServerVerifier};
use crate::files::{provider, read_chain, read_key};
use crate::node::{accept, server_config};
use crate::verify::check_client;
use crate::{Expiry, PeerCertificate, TlsError};

/// The files of an etcd port, as they were when they were read.
pub struct PortTls {
    config: Arc<ServerConfig>,
    verifier: Arc<dyn ClientCertVerifier>,
    chain: Vec<Link>,
    authorities: Vec<Link>,
    expiry: Expiry,
}

impl PortTls {
    /// Reads the files. With `ca` every client needs a certificate, and without it none is asked for one.
    ///
    /// # Errors
    /// [`TlsError::File`], [`TlsError::KeyMismatch`].
    pub fn load(certificate: &Path, key: &Path, ca: Option<&Path>) -> Result<Self, TlsError> {
        let pair = read_pair(certificate, key)?;
        let authorities = ca.map(read_chain).transpose()?.unwrap_or_default();
        let verifier = match ca {
            Some(ca) => ClientVerifier::build(ca, &authorities, None)?,
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let (chain, authorities) = (Link::parse_all(&pair.cert), Link::parse_all(&authorities));
        let config = server_config(verifier.clone(), &pair, &["h2", "http/1.1"])?;
        let expiry = expiry(&chain[0], &chain[1..], &authorities);
        Ok(Self { config, verifier, chain, authorities, expiry })
    }

    /// When the port's chain expires.
    pub fn expiry(&self) -> &Expiry {
        &self.expiry
    }

    /// True if both have the same certificates and authorities.
    pub fn is_same(&self, other: &Self) -> bool {
        self.chain == other.chain && self.authorities == other.authorities
    }

    /// As [`NodeTls::accept`](crate::NodeTls::accept).
    ///
    /// # Errors
    /// An I/O error, which [`TlsError::of_handshake`] explains.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<(TlsStream<S>, Option<PeerCertificate>)> {
        accept(&self.config, stream, |info, chain| {
            PeerCertificate::new(info, chain, &self.authorities)
        })
        .await
    }

    /// Verifies the certificate of an open connection again.
    ///
    /// # Errors
    /// If it has since expired, or its authority is no longer trusted.
    pub fn verify(&self, peer: &PeerCertificate) -> Result<(), TlsError> {
        check_client(&*self.verifier, "the client's certificate", &peer.chain)
    }
}

/// Connects to the gRPC servers that `ca` vouches for. `own` is the client's certificate and its key.
///
/// # Errors
/// [`TlsError::File`], [`TlsError::KeyMismatch`].
pub fn connector(ca: &Path, own: Option<(&Path, &Path)>) -> Result<TlsConnector, TlsError> {
    let verifier = ServerVerifier(Trust::new(ca, &read_chain(ca)?)?);
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::Invalid(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match own.map(|(certificate, key)| read_pair(certificate, key)).transpose()? {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(TlsConnector::from(Arc::new(config)))
}

/// Reads a certificate chain and its key, and checks that they belong together.
fn read_pair(certificate: &Path, key: &Path) -> Result<Arc<CertifiedKey>, TlsError> {
    let chain = read_chain(certificate)?;
    let kinds = "its key is not RSA of 2048 to 4096 bits, P-256, P-384, P-521 or Ed25519";
    let signer = signing_key(&read_key(key)?).ok_or_else(|| TlsError::file(key, kinds))?;
    let malformed = || TlsError::file(certificate, "it is not valid X.509");
    let leaf = Leaf::new(&chain[0]).map_err(|_| malformed())?;
    match CertifiedKey::new(vec![leaf.der], signer.clone()).keys_match() {
        Ok(()) => Ok(Arc::new(CertifiedKey::new(chain, signer))),
        Err(rustls::Error::InconsistentKeys(_)) => Err(TlsError::key_mismatch(certificate, key)),
        Err(_) => Err(malformed()),
    }
}
