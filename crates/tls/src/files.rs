//! The names of the certificate files, and reading them.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, RootCertStore};

use crate::{ANONYMOUS, CertificateInfo, NODE, TlsError, check_user_name};

/// Size limit of a file. A system's whole trust store has a fifth of this.
const FILE_BYTES_MAX: u64 = 1 << 20;

#[expect(deprecated, reason = "decision 0135")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// The files of one node or client, all in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Paths {
    /// The authorities of node certificates.
    pub ca: PathBuf,
    /// The authorities of user certificates. Clients do not need it.
    pub users_ca: PathBuf,
    /// The own certificate, followed by any intermediates. `None` for an anonymous client.
    pub certificate: Option<PathBuf>,
    /// The private key of `certificate`.
    pub key: PathBuf,
}

impl Paths {
    fn with_stem(directory: &Path, stem: &str) -> Self {
        Self {
            ca: directory.join("ca.crt"),
            users_ca: directory.join("users-ca.crt"),
            certificate: Some(directory.join(format!("{stem}.crt"))),
            key: directory.join(format!("{stem}.key")),
        }
    }

    /// A node's files in `directory`.
    pub fn of_node(directory: &Path) -> Self {
        Self::with_stem(directory, NODE)
    }

    /// A client's files in `directory`. The user `node` has the node's certificate, and `anonymous` has none.
    ///
    /// # Errors
    /// [`TlsError::Invalid`] for an invalid name.
    pub fn of_user(directory: &Path, user: &str) -> Result<Self, TlsError> {
        check_user_name(user)?;
        Ok(match user {
            NODE => Self::of_node(directory),
            ANONYMOUS => Self { certificate: None, ..Self::of_node(directory) },
            user => Self::with_stem(directory, &format!("user.{user}")),
        })
    }
}

/// Reads a text file, without the byte order mark that some editors add.
fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| TlsError::file(path, format!("cannot read it: {error}")))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(TlsError::file(path, "it is larger than 1MiB"));
    }
    Ok(bytes.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(&bytes).to_vec())
}

/// The certificates of a PEM file; at least one.
pub(crate) fn parse_chain(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match chain {
        Ok(chain) if chain.is_empty() => Err("it holds no certificate in PEM".to_owned()),
        Ok(chain) => Ok(chain),
        Err(_) => Err("its PEM is damaged or incomplete".to_owned()),
    }
}

pub(crate) fn read_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    parse_chain(&read(path)?).map_err(|why| TlsError::file(path, why))
}

/// Describes the certificates in a file; there is at least one.
///
/// # Errors
/// [`TlsError::File`].
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateInfo>, TlsError> {
    let parse = |der: &CertificateDer<'_>| {
        CertificateInfo::parse(der).map_err(|error| TlsError::file(path, error))
    };
    read_chain(path)?.iter().map(parse).collect()
}

pub(crate) fn read_roots(path: &Path) -> Result<Arc<RootCertStore>, TlsError> {
    roots_of(path, read_chain(path)?)
}

/// Trusts `certificates`, which are from the file `path`.
pub(crate) fn roots_of(
    path: &Path,
    certificates: impl IntoIterator<Item = CertificateDer<'static>>,
) -> Result<Arc<RootCertStore>, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots.add(certificate).map_err(|error| TlsError::file(path, error))?;
    }
    Ok(Arc::new(roots))
}

pub(crate) fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    // The parser's own error could quote the key.
    let no_key = |_| TlsError::file(path, "it holds no unencrypted private key in PEM");
    PrivateKeyDer::from_pem_slice(&read(path)?).map_err(no_key)
}

/// Reads a certificate chain and its key, and checks that they belong together.
pub(crate) fn read_pair(certificate: &Path, key: &Path) -> Result<Arc<CertifiedKey>, TlsError> {
    match CertifiedKey::from_der(read_chain(certificate)?, read_key(key)?, &provider()) {
        Ok(pair) => Ok(Arc::new(pair)),
        Err(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {
            Err(TlsError::key_mismatch(certificate, key))
        }
        Err(rustls::Error::InvalidCertificate(error)) => {
            Err(TlsError::file(certificate, format!("it is not valid X.509 version 3: {error}")))
        }
        Err(error) => Err(TlsError::file(key, error)),
    }
}
