//! A node's certificates, with which it accepts and opens connections.

use std::io;
use std::sync::{Arc, OnceLock};

use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::chain::{Expiry, Link, expiry, first_to_expire, shared_authority};
use crate::files::{provider, read_chain, read_pair, roots_of};
use crate::verify::{Verifier, check_client, check_server};
use crate::{CertificateInfo, ClientTls, NODE, Paths, Revoked, TlsError};

/// Bytes that are read from a client after its handshake has failed.
const LINGER_BYTES_MAX: u64 = 64 << 10;
/// Certificates of a client's chain that are searched for its expiry.
const PEER_LINKS_MAX: usize = 16;

/// The protocol inside TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/2.
    Grpc,
    /// HTTP/1.1.
    Http,
    /// HTTP/2 if the client offers it, else HTTP/1.1.
    Any,
}

/// The verified certificate of a client.
#[derive(Clone, Debug)]
pub struct PeerCertificate {
    /// What it says.
    pub info: CertificateInfo,
    /// When its chain expires.
    #[doc(hidden)]
    pub expiry: Expiry,
    pub(crate) chain: Vec<CertificateDer<'static>>,
}

impl PeerCertificate {
    /// Describes a verified `chain`, whose first certificate says `info`.
    pub(crate) fn new(
        info: CertificateInfo,
        chain: Vec<CertificateDer<'static>>,
        authorities: &[Link],
    ) -> Self {
        let links = Link::parse_all(&chain[..chain.len().min(PEER_LINKS_MAX)]);
        Self { expiry: expiry(&links[0], &links[1..], authorities), info, chain }
    }
}

/// A validated set of a node's files, as they were when they were read.
pub struct NodeTls {
    grpc: Arc<ServerConfig>,
    http: Arc<ServerConfig>,
    any: Arc<ServerConfig>,
    etcd: Arc<ServerConfig>,
    client: ClientTls,
    /// That of `etcd`, which accepts all that the others do.
    verifier: Arc<dyn ClientCertVerifier>,
    pair: Arc<CertifiedKey>,
    node_authorities: Vec<Link>,
    user_authorities: Vec<Link>,
    own: CertificateInfo,
    expiry: Expiry,
    /// Set at the start, or later if only a client's intermediates connect the two authorities.
    shared_authority: OnceLock<String>,
}

impl NodeTls {
    /// Reads a node's files, and checks that other nodes and clients would accept its certificate at `host`. Without
    /// `host`, the certificate must list some host.
    ///
    /// # Errors
    /// The first problem.
    pub fn load(paths: &Paths, host: Option<&str>, revoked: Revoked) -> Result<Self, TlsError> {
        let missing = || TlsError::Invalid("a node needs a certificate".to_owned());
        let path = paths.certificate.as_deref().ok_or_else(missing)?;
        let (nodes, users) = (read_chain(&paths.ca)?, read_chain(&paths.users_ca)?);
        let (node_authorities, user_authorities) =
            (Link::parse_all(&nodes), Link::parse_all(&users));
        let (nodes, user_roots) =
            (roots_of(&paths.ca, nodes)?, roots_of(&paths.users_ca, users.iter().cloned())?);
        let (pair, subject) = (read_pair(path, &paths.key)?, path.display().to_string());
        let own = CertificateInfo::parse(&pair.cert[0]).map_err(|it| TlsError::file(path, it))?;
        if own.name != NODE {
            let why = format!("{subject} has the common name {:?}, not {NODE}", own.name);
            return Err(TlsError::WrongName(why));
        }
        let no_host = || TlsError::WrongName(format!("{subject} lists no host"));
        let listed = own.hosts.first().map(|host| host.replace('*', "any"));
        let host = host.or(listed.as_deref()).ok_or_else(no_host)?;
        check_server(&subject, &pair.cert, &nodes, host, UnixTime::now())?;
        let verifier = Arc::new(Verifier::new(nodes.clone(), user_roots, revoked)?);
        check_client(&*verifier, &subject, &pair.cert)?;
        let grpc = server_config(verifier.clone(), &pair, &["h2"])?;
        let http = server_config(verifier.clone(), &pair, &["http/1.1"])?;
        let any = server_config(verifier.clone(), &pair, &["h2", "http/1.1"])?;
        #[cfg(feature = "etcd")]
        let verifier = crate::extended::verifier::ClientVerifier::build(
            &paths.users_ca,
            &users,
            Some(verifier),
        )?;
        let links = Link::parse_all(&pair.cert);
        let shared = shared_authority(&node_authorities, &user_authorities, &links);
        Ok(Self {
            grpc,
            http,
            any,
            etcd: server_config(verifier.clone(), &pair, &["h2", "http/1.1"])?,
            client: ClientTls::new(nodes, Some(pair.clone()))?,
            verifier,
            pair,
            own,
            expiry: expiry(&links[0], &links[1..], &node_authorities),
            shared_authority: shared.map(OnceLock::from).unwrap_or_default(),
            node_authorities,
            user_authorities,
        })
    }

    /// The node's own certificate.
    pub fn certificate(&self) -> &CertificateInfo {
        &self.own
    }

    /// When the node's chain expires.
    #[doc(hidden)]
    pub fn expiry(&self) -> &Expiry {
        &self.expiry
    }

    /// When the first authority of users expires.
    #[doc(hidden)]
    pub fn users_expiry(&self) -> Option<Expiry> {
        first_to_expire(&self.user_authorities)
    }

    /// Says why the users' authority can issue a node's certificate; `None` if it is not known to.
    #[doc(hidden)]
    pub fn shared_authority(&self) -> Option<&str> {
        self.shared_authority.get().map(String::as_str)
    }

    /// True if both have the same certificates and authorities.
    pub fn is_same(&self, other: &Self) -> bool {
        self.pair.cert == other.pair.cert
            && self.node_authorities == other.node_authorities
            && self.user_authorities == other.user_authorities
    }

    /// The node's side when it connects to another node.
    pub fn client(&self) -> &ClientTls {
        &self.client
    }

    /// Runs the accepting side of a handshake, and returns the client's certificate if it sent one. After a
    /// failure it waits for the client to disconnect, so the caller needs a timeout.
    ///
    /// # Errors
    /// An I/O error, which [`TlsError::of_handshake`] explains.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        protocol: Protocol,
        stream: S,
    ) -> io::Result<(TlsStream<S>, Option<PeerCertificate>)> {
        let config = match protocol {
            Protocol::Grpc => &self.grpc,
            Protocol::Http => &self.http,
            Protocol::Any => &self.any,
        };
        accept(config, stream, |info, chain| self.describe(info, chain)).await
    }

    /// As [`Self::accept`] with [`Protocol::Any`], for an etcd port.
    ///
    /// # Errors
    /// As [`Self::accept`].
    #[doc(hidden)]
    pub async fn accept_etcd<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: S,
    ) -> io::Result<(TlsStream<S>, Option<PeerCertificate>)> {
        accept(&self.etcd, stream, |info, chain| self.describe(info, chain)).await
    }

    /// Describes a client's verified `chain`, whose first certificate says `info`.
    fn describe(
        &self,
        info: CertificateInfo,
        chain: Vec<CertificateDer<'static>>,
    ) -> PeerCertificate {
        let (nodes, users) = (&self.node_authorities, &self.user_authorities);
        let intermediates = Link::parse_all(&chain[1..chain.len().min(PEER_LINKS_MAX)]);
        if !intermediates.is_empty()
            && self.shared_authority.get().is_none()
            && let Some(why) = shared_authority(nodes, users, &intermediates)
        {
            self.shared_authority.get_or_init(|| why);
        }
        let authorities = if info.name == NODE { nodes } else { users };
        PeerCertificate::new(info, chain, authorities)
    }

    /// Verifies the certificate of an open connection again.
    ///
    /// # Errors
    /// If it has since expired or been revoked, or its authority is no longer trusted.
    pub fn verify(&self, peer: &PeerCertificate) -> Result<(), TlsError> {
        check_client(&*self.verifier, "the client's certificate", &peer.chain)
    }
}

/// Runs the accepting side of a handshake. `describe` gets the client's verified chain, if it sent one.
pub(crate) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    config: &Arc<ServerConfig>,
    stream: S,
    describe: impl FnOnce(CertificateInfo, Vec<CertificateDer<'static>>) -> PeerCertificate,
) -> io::Result<(TlsStream<S>, Option<PeerCertificate>)> {
    let stream = match TlsAcceptor::from(config.clone()).accept(stream).into_fallible().await {
        Ok(stream) => stream,
        Err((error, stream)) => {
            // An error here only means that the client has gone.
            drop(linger(stream).await);
            return Err(error);
        }
    };
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
    let info = chain.first().map(|der| CertificateInfo::parse(der)).transpose();
    let peer = info.map_err(io::Error::other)?.map(|info| describe(info, chain));
    Ok((stream, peer))
}

/// Reads until the client disconnects. Closing a socket with unread bytes resets the connection, and the client would
/// report that instead of the alert that explains the refusal.
async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<u64> {
    stream.shutdown().await?;
    tokio::io::copy(&mut stream.take(LINGER_BYTES_MAX), &mut tokio::io::sink()).await
}

pub(crate) fn server_config(
    verifier: Arc<dyn ClientCertVerifier>,
    pair: &Arc<CertifiedKey>,
    protocols: &[&str],
) -> Result<Arc<ServerConfig>, TlsError> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::Invalid(error.to_string()))?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair.clone())));
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    // A resumed session would skip the verification of the client's certificate.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}
