//! The verifiers of both sides of a handshake.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use webpki::KeyUsage;

use super::ecdsa::ALGORITHMS;
use super::leaf::Leaf;
use super::trust::Trust;
use crate::verify::Verifier;
use crate::{CertificateInfo, NODE, TlsError};

/// The methods, equal in both traits, that check that the other side has its certificate's key.
macro_rules! handshake_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, &Leaf::new(certificate)?.der, signature, &ALGORITHMS)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, &Leaf::new(certificate)?.der, signature, &ALGORITHMS)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            ALGORITHMS.supported_schemes()
        }
    };
}

/// Verifies the clients of an etcd port.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    trust: Trust,
    /// Set if the port uses the node's certificates. It alone decides about a certificate with a node's name.
    cluster: Option<Arc<Verifier>>,
}

impl ClientVerifier {
    /// Accepts what `cluster` does, and the clients of `authorities`, which are from the file `path`.
    pub(crate) fn build(
        path: &Path,
        authorities: &[CertificateDer<'static>],
        cluster: Option<Arc<Verifier>>,
    ) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
        Ok(Arc::new(Self { trust: Trust::new(path, authorities)?, cluster }))
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.cluster.is_none()
    }

    /// None, for the same reason as in [`Verifier`].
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
        if let Some(cluster) = &self.cluster {
            let verified = cluster.verify_client_cert(own, intermediates, now);
            if verified.is_ok() || info.name == NODE {
                return verified;
            }
            if (cluster.revoked)(&info) {
                return Err(CertificateError::Revoked.into());
            }
        }
        self.trust.verify(own, intermediates, KeyUsage::client_auth(), now)?;
        Ok(ClientCertVerified::assertion())
    }

    handshake_signatures!();
}

/// Verifies a member of etcd.
#[derive(Debug)]
pub(crate) struct ServerVerifier(pub(crate) Trust);

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let leaf = self.0.verify(own, intermediates, KeyUsage::server_auth(), now)?;
        verify_server_name(&ParsedCertificate::try_from(&leaf.der)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    handshake_signatures!();
}
