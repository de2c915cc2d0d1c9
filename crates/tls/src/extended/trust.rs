//! Verifies chains against a file of authorities.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use rustls::{CertificateError, OtherError};
use webpki::{EndEntityCert, KeyUsage};
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};

use super::ecdsa::ALGORITHMS;
use super::leaf::Leaf;
use crate::TlsError;

/// The certificates of one file. As in Go, their dates count, and one that is no authority vouches only for itself.
#[derive(Debug)]
pub(crate) struct Trust(Vec<Trusted>);

#[derive(Debug)]
struct Trusted {
    der: CertificateDer<'static>,
    anchor: TrustAnchor<'static>,
    may_issue: bool,
    valid: RangeInclusive<i64>,
}

impl Trust {
    /// Trusts `certificates`, which are from the file `path`.
    pub(crate) fn new(
        path: &Path,
        certificates: &[CertificateDer<'static>],
    ) -> Result<Self, TlsError> {
        let parse = |der: &CertificateDer<'static>| -> Result<Trusted, TlsError> {
            let anchor =
                webpki::anchor_from_trusted_cert(der).map_err(|it| TlsError::file(path, it))?;
            let (_, it) = X509Certificate::from_der(der).map_err(|it| TlsError::file(path, it))?;
            Ok(Trusted {
                der: der.clone(),
                anchor: anchor.to_owned(),
                may_issue: it.is_ca() || it.version() == X509Version::V1,
                valid: it.validity().not_before.timestamp()..=it.validity().not_after.timestamp(),
            })
        };
        certificates.iter().map(parse).collect::<Result<_, _>>().map(Self)
    }

    /// Verifies everything about `own` but its hosts.
    pub(crate) fn verify(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: KeyUsage,
        now: UnixTime,
    ) -> Result<Leaf, CertificateError> {
        let leaf = Leaf::new(own)?;
        let applies = |it: &&Trusted| {
            (it.may_issue || it.der[..] == own[..]) && it.valid.contains(&(now.as_secs() as i64))
        };
        let anchors: Vec<_> = self.0.iter().filter(applies).map(|it| it.anchor.clone()).collect();
        let adapted: Vec<_> = ALGORITHMS.all.iter().map(|it| leaf.adapt(*it)).collect();
        let algorithms: Vec<_> =
            adapted.iter().map(|it| it as &dyn SignatureVerificationAlgorithm).collect();
        EndEntityCert::try_from(&leaf.der)
            .map_err(refusal)?
            .verify_for_usage(&algorithms, &anchors, intermediates, now, usage, None, None)
            .map_err(refusal)?;
        Ok(leaf)
    }
}

/// The kind of error selects the alert that the other side gets.
fn refusal(error: webpki::Error) -> CertificateError {
    match error {
        webpki::Error::CertExpired { .. } | webpki::Error::InvalidCertValidity => {
            CertificateError::Expired
        }
        webpki::Error::CertNotValidYet { .. } => CertificateError::NotValidYet,
        webpki::Error::UnknownIssuer => CertificateError::UnknownIssuer,
        webpki::Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        webpki::Error::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    }
}
