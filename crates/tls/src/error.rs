//! The errors of certificate files and handshakes.

use std::io;
use std::path::{Path, PathBuf};

use cribwork_types::CodedError;
use rustls::{AlertDescription, CertificateError};

/// Why TLS cannot be used. Each text is a complete explanation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file cannot be read or written, or has the wrong contents.
    #[error("{}: {why}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// A file would be overwritten.
    #[error("{} exists already", .0.display())]
    Exists(PathBuf),
    /// A private key does not belong to its certificate.
    #[error("{0}")]
    KeyMismatch(String),
    /// A certificate has expired, or is not valid yet.
    #[error("{0}")]
    Expired(String),
    /// A certificate was revoked.
    #[error("{0}")]
    Revoked(String),
    /// A certificate does not chain to a trusted authority.
    #[error("{0}")]
    Untrusted(String),
    /// A certificate is for another host or role.
    #[error("{0}")]
    WrongName(String),
    /// The other side does not speak TLS.
    #[error("the node does not speak TLS")]
    Plaintext,
    /// An argument, a certificate or a handshake is invalid in another way.
    #[error("{0}")]
    Invalid(String),
    /// An authority cannot issue a certificate that verifies.
    #[error("{0}")]
    Authority(String),
}

impl TlsError {
    pub(crate) fn file(path: &Path, why: impl ToString) -> Self {
        Self::File { path: path.to_owned(), why: why.to_string() }
    }

    pub(crate) fn key_mismatch(certificate: &Path, key: &Path) -> Self {
        Self::KeyMismatch(format!("{} is not the key of {}", key.display(), certificate.display()))
    }

    /// Explains why the certificate that `subject` describes was rejected, here or by the other side.
    pub(crate) fn of_rustls(subject: &str, error: &rustls::Error) -> Self {
        use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage};
        match error {
            InvalidCertificate(error) => Self::of_certificate(subject, error),
            AlertReceived(alert) => Self::of_alert(*alert),
            InvalidMessage(_) => Self::Plaintext,
            error => Self::Invalid(format!("the TLS handshake failed: {error}")),
        }
    }

    fn of_certificate(subject: &str, error: &CertificateError) -> Self {
        use CertificateError::*;
        match error {
            Expired | ExpiredContext { .. } => Self::Expired(format!("{subject} has expired")),
            NotValidYet | NotValidYetContext { .. } => {
                Self::Expired(format!("{subject} is not valid yet"))
            }
            Revoked => Self::Revoked(format!("{subject} is revoked")),
            UnknownIssuer | BadSignature => {
                Self::Untrusted(format!("{subject} is not signed by a trusted authority"))
            }
            NotValidForName | NotValidForNameContext { .. } => {
                Self::WrongName(format!("{subject} is for another host: {error}"))
            }
            error => Self::Invalid(format!("{subject} is invalid: {error}")),
        }
    }

    fn of_alert(alert: AlertDescription) -> Self {
        let rejected = |why: &str| format!("the other side rejected our certificate: {why}");
        match alert {
            AlertDescription::CertificateExpired => {
                Self::Expired(rejected("it has expired or is not valid yet"))
            }
            AlertDescription::CertificateRevoked => Self::Revoked(rejected("it is revoked")),
            // rustls reports an authority with the right name and the wrong key as a decryption error.
            AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                Self::Untrusted(rejected("it is not signed by a trusted authority"))
            }
            alert => Self::Invalid(format!("the other side ended the TLS handshake: {alert:?}")),
        }
    }

    /// The TLS failure behind an I/O error of a handshake; `None` if the connection just broke.
    pub fn of_handshake(subject: &str, error: &io::Error) -> Option<Self> {
        Some(Self::of_rustls(subject, error.get_ref()?.downcast_ref()?))
    }

    /// Finds a [`TlsError`] among the causes of `error`.
    pub fn find<'e>(error: &'e (dyn std::error::Error + 'static)) -> Option<&'e Self> {
        std::iter::successors(Some(error), |error| error.source()).find_map(|it| it.downcast_ref())
    }

    /// Says why a connection failed: the [`TlsError`] among the causes of `error`, or else the innermost cause.
    pub fn explain(error: &(dyn std::error::Error + 'static)) -> String {
        let innermost = std::iter::successors(Some(error), |error| error.source()).last();
        Self::find(error).map_or_else(|| innermost.unwrap_or(error).to_string(), Self::to_string)
    }
}

impl CodedError for TlsError {
    fn code(&self) -> &'static str {
        match self {
            Self::File { .. } => "CW-TLS-FILE",
            Self::Exists(_) => "CW-TLS-EXISTS",
            Self::KeyMismatch(_) => "CW-TLS-KEY-MISMATCH",
            Self::Expired(_) => "CW-TLS-EXPIRED",
            Self::Revoked(_) => "CW-TLS-REVOKED",
            Self::Untrusted(_) => "CW-TLS-UNTRUSTED",
            Self::WrongName(_) => "CW-TLS-WRONG-NAME",
            Self::Plaintext => "CW-TLS-PLAINTEXT",
            Self::Invalid(_) => "CW-TLS-INVALID",
            Self::Authority(_) => "CW-TLS-AUTHORITY",
        }
    }

    fn is_retryable(&self) -> bool {
        false
    }

    fn hint(&self) -> &'static str {
        match self {
            Self::File { .. } => {
                "check --certs-dir, --user and the file's permissions; `cribwork cert` creates the files"
            }
            Self::Exists(_) => {
                "keys are never overwritten: renew a certificate with --renew, or use another --certs-dir"
            }
            Self::KeyMismatch(_) => "use the key with which the certificate was issued",
            Self::Expired(_) => {
                "check the clocks, or renew it with `cribwork cert node --renew` or `cribwork cert user --renew`"
            }
            Self::Revoked(_) => "issue a new key and certificate with `cribwork cert`",
            Self::Untrusted(_) => {
                "ca.crt must hold the authority of the nodes, and the nodes' users-ca.crt that of the users"
            }
            Self::WrongName(_) => {
                "a node's certificate needs the common name node, and must list the host that is dialled: see `cribwork cert node`"
            }
            Self::Authority(_) => {
                "nothing was written; use an authority that is valid now and whose constraints allow this certificate"
            }
            Self::Plaintext => "connect without --certs-dir, or restart the node with it",
            Self::Invalid(_) => {
                "check names and hosts against the message, that the address is the gRPC port, and the files with `cribwork cert check`"
            }
        }
    }
}
