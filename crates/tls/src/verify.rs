//! Verifies the certificate of a connecting client. Its common name selects the authority, so the users' authority
//! cannot create a node, and the nodes' authority cannot create a user.

use std::fmt;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};

use crate::client::server_name;
use crate::files::{provider, read_pair, read_roots};
use crate::{CertificateInfo, NODE, Paths, TlsError};

/// Says whether a certificate is revoked.
pub type Revoked = Arc<dyn Fn(&CertificateInfo) -> bool + Send + Sync>;

pub(crate) struct Verifier {
    nodes: Arc<dyn ClientCertVerifier>,
    users: Arc<dyn ClientCertVerifier>,
    pub(crate) revoked: Revoked,
}

impl fmt::Debug for Verifier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Verifier")
    }
}

pub(crate) fn of_roots(roots: Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let built = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
    built.map_err(|error| TlsError::Invalid(error.to_string()))
}

/// Verifies `chain` as a client that dials `host` would. `subject` names it in the error.
pub(crate) fn check_server(
    subject: &str,
    chain: &[CertificateDer<'_>],
    roots: &Arc<RootCertStore>,
    host: &str,
    now: UnixTime,
) -> Result<(), TlsError> {
    WebPkiServerVerifier::builder_with_provider(roots.clone(), provider())
        .build()
        .map_err(|error| TlsError::Invalid(error.to_string()))?
        .verify_server_cert(&chain[0], &chain[1..], &server_name(host)?, &[], now)
        .map(drop)
        .map_err(|error| TlsError::of_rustls(subject, &error))
}

impl Verifier {
    pub(crate) fn new(
        nodes: Arc<RootCertStore>,
        users: Arc<RootCertStore>,
        revoked: Revoked,
    ) -> Result<Self, TlsError> {
        Ok(Self { nodes: of_roots(nodes)?, users: of_roots(users)?, revoked })
    }
}

/// Verifies `chain` as a handshake would now. `subject` names it in the error.
pub(crate) fn check_client(
    verifier: &dyn ClientCertVerifier,
    subject: &str,
    chain: &[CertificateDer<'_>],
) -> Result<(), TlsError> {
    let verified = match chain.split_first() {
        Some((own, rest)) => verifier.verify_client_cert(own, rest, UnixTime::now()),
        None => Err(Error::NoCertificatesPresented),
    };
    verified.map(drop).map_err(|error| TlsError::of_rustls(subject, &error))
}

/// Checks a user's certificate and key, and verifies the certificate against the users' authority.
///
/// # Errors
/// The first problem.
pub fn check_user(paths: &Paths) -> Result<(), TlsError> {
    let Some(certificate) = &paths.certificate else { return Ok(()) };
    let pair = read_pair(certificate, &paths.key)?;
    let (nodes, users) = (read_roots(&paths.ca)?, read_roots(&paths.users_ca)?);
    let verifier = Verifier::new(nodes, users, Arc::new(|_| false))?;
    check_client(&verifier, &certificate.display().to_string(), &pair.cert)
}

impl ClientCertVerifier for Verifier {
    /// A client without a certificate completes the handshake, and is anonymous.
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// With hints, Go's TLS would silently omit a certificate of another authority, and hide the cause of the refusal.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let info = CertificateInfo::parse(own).map_err(|_| CertificateError::BadEncoding)?;
        let authority = if info.name == NODE { &self.nodes } else { &self.users };
        let verified = authority.verify_client_cert(own, intermediates, now)?;
        match (self.revoked)(&info) {
            true => Err(CertificateError::Revoked.into()),
            false => Ok(verified),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.nodes.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.nodes.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.nodes.supported_verify_schemes()
    }
}
