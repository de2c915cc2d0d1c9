//! A peer's own certificate, in a form that webpki reads.
//!
//! webpki refuses version 1, and an authority at the end of a chain. So it is given a copy that has version 3 and is no
//! authority, and runs all its checks on that. Where it verifies the copy's signature, the original's bytes are used.
//! The copy cannot stand for an intermediate, because it is no authority.

use cribwork_types::mutant;
use rustls::CertificateError;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_parser::asn1_rs::Any;
use x509_parser::oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS;
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};

const SEQUENCE: u8 = 0x30;
const BOOLEAN: u8 = 0x01;
const VERSION_3: &[u8] = b"\xa0\x03\x02\x01\x02";
/// Where the value of `cA` is in the basic constraints.
const AUTHORITY_FLAG_AT: usize = 4;

pub(crate) struct Leaf {
    /// The copy. It has the names, dates, usages and key of the original.
    pub(crate) der: CertificateDer<'static>,
    /// The part that a signature covers, of the copy and of the original.
    copied: Vec<u8>,
    signed: Vec<u8>,
}

impl Leaf {
    pub(crate) fn new(original: &[u8]) -> Result<Self, CertificateError> {
        Self::parse(original).ok_or(CertificateError::BadEncoding)
    }

    fn parse(original: &[u8]) -> Option<Self> {
        let ([], parsed) = X509Certificate::from_der(original).ok()? else { return None };
        let signed: &[u8] = parsed.tbs_certificate.as_ref();
        let signature = content_of(original)?.strip_prefix(signed)?;
        let constraints = parsed.get_extension_unique(&OID_X509_EXT_BASIC_CONSTRAINTS).ok()?;
        let mut copied = signed.to_vec();
        if parsed.version() == X509Version::V1 && parsed.extensions().is_empty() {
            copied = sequence(VERSION_3, content_of(signed)?)?;
        } else if let Some(value @ [SEQUENCE, _, BOOLEAN, 1, 0xff, ..]) =
            constraints.map(|it| it.value)
        {
            let offset = value.as_ptr().addr().checked_sub(signed.as_ptr().addr())?;
            *copied.get_mut(offset + AUTHORITY_FLAG_AT)? = 0;
        }
        Some(Self { der: sequence(&copied, signature)?.into(), copied, signed: signed.to_vec() })
    }

    /// `algorithm`, for the chain of the copy.
    pub(crate) fn adapt(
        &self,
        algorithm: &'static dyn SignatureVerificationAlgorithm,
    ) -> OnOriginal<'_> {
        OnOriginal { algorithm, copied: &self.copied, signed: &self.signed }
    }
}

fn content_of(der: &[u8]) -> Option<&[u8]> {
    Some(Any::from_der(der).ok()?.1.data)
}

/// `None` above webpki's limit of 64 KiB.
fn sequence(first: &[u8], rest: &[u8]) -> Option<Vec<u8>> {
    let header = match u16::try_from(first.len() + rest.len()).ok()?.to_be_bytes() {
        [0, low] if low < 0x80 => vec![SEQUENCE, low],
        [0, low] => vec![SEQUENCE, 0x81, low],
        [high, low] => vec![SEQUENCE, 0x82, high, low],
    };
    Some([&header[..], first, rest].concat())
}

/// Verifies the copy's signature over the original, and all others as they are.
#[derive(Debug)]
pub(crate) struct OnOriginal<'l> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    copied: &'l [u8],
    signed: &'l [u8],
}

impl SignatureVerificationAlgorithm for OnOriginal<'_> {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        match message == self.copied {
            true if mutant!("tls-copy-unverified") => Ok(()),
            true => self.algorithm.verify_signature(key, self.signed, signature),
            false => self.algorithm.verify_signature(key, message, signature),
        }
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
