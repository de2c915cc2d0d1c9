//! An authority with its key, which signs certificates and verifies what it has signed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cribwork_types::mutant;
use rcgen::{CertificateParams, Issuer, KeyIdMethod, PublicKeyData, SignatureAlgorithm};
use rustls::SignatureScheme;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::Signer;
use x509_parser::asn1_rs::Any;
use x509_parser::prelude::{
    FromDer, ParsedExtension, SubjectPublicKeyInfo, X509Certificate, X509Version,
};

use crate::TlsError;
use crate::certificate::rfc3339;
use crate::chain::{Link, best_path};
use crate::files::{provider, read_key, roots_of};
use crate::verify::{check_server, of_roots};

const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;
/// The position of the issuer's name in a certificate: after the version, serial number and algorithm.
const ISSUER_FIELD: usize = 3;

/// A private key of any type that TLS accepts, in PKCS#8, PKCS#1 or SEC 1.
pub(crate) struct Key {
    signer: Box<dyn Signer>,
    algorithm: &'static SignatureAlgorithm,
    public: Vec<u8>,
}

impl Key {
    pub(crate) fn read(path: &Path) -> Result<Self, TlsError> {
        let unsupported = || {
            let kinds = "RSA of 2048 to 4096 bits, ECDSA on P-256 or P-384, or Ed25519";
            TlsError::file(path, format!("its key is not {kinds}"))
        };
        let key = provider().key_provider.load_private_key(read_key(path)?);
        let key = key.map_err(|_| unsupported())?;
        let algorithms = [
            (SignatureScheme::ECDSA_NISTP256_SHA256, &rcgen::PKCS_ECDSA_P256_SHA256),
            (SignatureScheme::ECDSA_NISTP384_SHA384, &rcgen::PKCS_ECDSA_P384_SHA384),
            (SignatureScheme::ED25519, &rcgen::PKCS_ED25519),
            (SignatureScheme::RSA_PKCS1_SHA256, &rcgen::PKCS_RSA_SHA256),
        ];
        let (signer, algorithm) = algorithms
            .into_iter()
            .find_map(|(scheme, algorithm)| Some((key.choose_scheme(&[scheme])?, algorithm)))
            .ok_or_else(unsupported)?;
        let public = key.public_key().ok_or_else(unsupported)?;
        let (_, public) = SubjectPublicKeyInfo::from_der(&public).map_err(|_| unsupported())?;
        Ok(Self { signer, algorithm, public: public.subject_public_key.data.to_vec() })
    }
}

impl PublicKeyData for Key {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.algorithm
    }
}

impl rcgen::SigningKey for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signer.sign(message).map_err(|_| rcgen::Error::RemoteKeyError)
    }
}

/// One authority of an authority file, with its key.
pub(crate) struct Authority {
    file: PathBuf,
    /// Its own certificate, then those above it that the file holds.
    chain: Vec<Link>,
    key: Key,
}

impl Authority {
    /// Reads the authority in `file` whose key lies beside that file. During a rotation the file holds several.
    pub(crate) fn read(file: &Path) -> Result<Self, TlsError> {
        let (all, key_path) = (Link::read_all(file)?, file.with_extension("key"));
        let key = Key::read(&key_path)?;
        let own = all.iter().filter(|it| it.key == key.public).max_by_key(|it| it.not_after);
        let Some(own) = own else {
            let (key, file) = (key_path.display(), file.display());
            return Err(TlsError::KeyMismatch(format!(
                "{key} is the key of no authority in {file}"
            )));
        };
        let chain = best_path(own, &all).into_iter().cloned().collect();
        Ok(Self { file: file.to_owned(), chain, key })
    }

    /// Signs a certificate for `key` at `now_s`, and verifies it as a client's, and as a server's for all `hosts`.
    /// Returns it in PEM, followed by the intermediates that a peer needs if it trusts only the root.
    pub(crate) fn issue(
        &self,
        params: CertificateParams,
        key: &impl PublicKeyData,
        hosts: &[String],
        now_s: i64,
    ) -> Result<String, TlsError> {
        let signed = self.sign(params, key);
        let own = signed.ok_or_else(|| TlsError::file(&self.file, "its key cannot sign"))?;
        let intermediates = self.chain.iter().filter(|link| !link.is_root());
        let chain: Vec<_> =
            [own].into_iter().chain(intermediates.map(|it| it.der.clone())).collect();
        if !mutant!("tls-issues-unverified") {
            self.chain.iter().try_for_each(|link| self.check_may_issue(link, hosts, now_s))?;
            self.verify(&chain, hosts, now_s).map_err(|why| self.refusal(&self.chain[0], &why))?;
        }
        let blocks: Vec<_> = chain.iter().map(|der| pem::Pem::new("CERTIFICATE", &**der)).collect();
        let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
        Ok(blocks.iter().map(|block| pem::encode_config(block, config)).collect())
    }

    /// rcgen cannot write every distinguished name: it drops repeated attributes, for example. So it writes a draft,
    /// whose issuer is then replaced by the exact bytes of the authority's subject.
    fn sign(
        &self,
        mut params: CertificateParams,
        key: &impl PublicKeyData,
    ) -> Option<CertificateDer<'static>> {
        let own = &self.chain[0];
        let (_, parsed) = X509Certificate::from_der(&own.der).ok()?;
        let mut issuer = CertificateParams::default();
        for extension in parsed.extensions() {
            if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
                issuer.key_identifier_method = KeyIdMethod::PreSpecified(id.0.to_vec());
                params.use_authority_key_identifier_extension = true;
            }
        }
        let draft = params.signed_by(key, &Issuer::new(issuer, &self.key)).ok()?;
        let [signed, algorithm, _] = elements(draft.der())?[..] else { return None };
        let mut fields = elements(signed)?;
        *fields.get_mut(ISSUER_FIELD)? = &own.subject;
        let signed = encode(SEQUENCE, &fields);
        // The first byte of a bit string counts its unused bits.
        let signature = encode(BIT_STRING, &[&[0], &self.key.signer.sign(&signed).ok()?]);
        Some(encode(SEQUENCE, &[&signed, algorithm, &signature]).into())
    }

    fn refusal(&self, link: &Link, why: &str) -> TlsError {
        let (name, file) = (&link.name, self.file.display());
        TlsError::Authority(format!("{name:?} in {file} cannot issue this certificate: {why}"))
    }

    /// Checks what Go and OpenSSL demand of a trusted authority. rustls looks only at its name, key and constraints.
    fn check_may_issue(&self, link: &Link, hosts: &[String], now_s: i64) -> Result<(), TlsError> {
        let refuse = |why: &str| Err(self.refusal(link, why));
        let Ok((_, it)) = X509Certificate::from_der(&link.der) else {
            return refuse("it is malformed");
        };
        // The caller may ask for a certificate of another time. The authority must be valid then, or now.
        let clock_s = UnixTime::now().as_secs() as i64;
        if link.not_after < now_s.min(clock_s) {
            return refuse(&format!("it expired at {}", rfc3339(link.not_after)));
        }
        if link.not_before > now_s.max(clock_s) {
            return refuse(&format!("it is not valid before {}", rfc3339(link.not_before)));
        }
        // Version 1 has no extensions.
        let is_old_root = it.version() == X509Version::V1 && link.is_root();
        if !it.is_ca() && !is_old_root {
            return refuse("its basic constraints do not say CA:TRUE");
        }
        if matches!(it.key_usage(), Ok(Some(usage)) if !usage.value.key_cert_sign()) {
            return refuse("its key usage lacks keyCertSign");
        }
        match it.extended_key_usage().ok().flatten().map(|it| it.value).filter(|it| !it.any) {
            Some(usage) if !usage.client_auth => refuse("its extended key usage lacks clientAuth"),
            Some(usage) if !usage.server_auth && !hosts.is_empty() => {
                refuse("its extended key usage lacks serverAuth")
            }
            _ => Ok(()),
        }
    }

    /// Verifies `chain` as a handshake would, against the highest authority, so that the constraints of all apply.
    fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        hosts: &[String],
        now_s: i64,
    ) -> Result<(), String> {
        const SUBJECT: &str = "the result";
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now_s.max(0).unsigned_abs()));
        let verify = || {
            let top = self.chain.last().map(|link| link.der.clone());
            let roots = roots_of(&self.file, top)?;
            let verified = of_roots(roots.clone())?.verify_client_cert(&chain[0], &chain[1..], now);
            verified.map_err(|error| TlsError::of_rustls(SUBJECT, &error))?;
            hosts.iter().try_for_each(|host| {
                check_server(SUBJECT, chain, &roots, &host.replace('*', "any"), now)
            })
        };
        verify().map_err(|error| error.to_string())
    }
}

/// The encoded elements of a DER sequence.
fn elements(sequence: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut rest, mut elements) = (Any::from_der(sequence).ok()?.1.data, Vec::new());
    while !rest.is_empty() {
        let after = Any::from_der(rest).ok()?.0;
        elements.push(&rest[..rest.len() - after.len()]);
        rest = after;
    }
    Some(elements)
}

/// A DER value whose content is `parts`.
fn encode(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let digits: Vec<u8> =
        content.len().to_be_bytes().into_iter().skip_while(|it| *it == 0).collect();
    let length = match content.len() {
        short @ ..0x80 => vec![short as u8],
        _ => [vec![0x80 | digits.len() as u8], digits].concat(),
    };
    [vec![tag], length, content].concat()
}
