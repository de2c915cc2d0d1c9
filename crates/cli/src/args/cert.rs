//! The arguments of `cert`, and the global options that name certificates.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use cribwork_tls::{Paths, ROOT, TlsError};

use crate::args::parse;

pub(super) const CERT_HELP: &str = "\
There are two authorities: ca.crt signs nodes, and users-ca.crt signs users. A node needs both,
with node.crt and node.key. A client needs ca.crt, user.NAME.crt and user.NAME.key. Keep ca.key
and users-ca.key off the nodes. No command destroys a key, and each certificate is verified before
it is written. Only `revoke` and `list --revoked` need a running cluster.

Examples:
  cribwork cert init --certs-dir certs
  cribwork cert node db1.example 10.0.0.1 --certs-dir certs
  cribwork cert user root --certs-dir certs
  cribwork cert revoke alice --certs-dir certs";

const CHECK_HELP: &str = "\
Exits 1 with the error code of the first problem. It also warns if a certificate expires within 14
days, or if the users' authority can issue a node's certificate.";

// The options that name certificate files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "TLS options")]
pub(crate) struct Certificates {
    /// Use TLS, with the certificates in this directory; see `cribwork cert`
    #[arg(long, global = true, env = parse::variable("CRIBWORK_CERTS_DIR"), value_name = "DIR")]
    pub(crate) certs_dir: Option<PathBuf>,
    /// Connect with the certificate user.NAME.crt; `node` uses node.crt, and `anonymous` none [default: root]
    #[arg(long, global = true, env = parse::variable("CRIBWORK_USER"), value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// CA certificates that verify nodes, instead of ca.crt
    #[arg(long, global = true, env = parse::variable("CRIBWORK_TLS_CA"), value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// CA certificates that verify users, instead of users-ca.crt
    #[arg(long, global = true, env = parse::variable("CRIBWORK_TLS_USERS_CA"), value_name = "FILE")]
    pub(crate) tls_users_ca: Option<PathBuf>,
    /// The certificate to connect or serve with, instead of user.NAME.crt or node.crt
    #[arg(long, global = true, env = parse::variable("CRIBWORK_TLS_CERT"), value_name = "FILE")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// The private key to connect or serve with, instead of user.NAME.key or node.key
    #[arg(long, global = true, env = parse::variable("CRIBWORK_TLS_KEY"), value_name = "FILE")]
    pub(crate) tls_key: Option<PathBuf>,
}

impl Certificates {
    /// True if any of the options is given. A client then never connects in plaintext.
    pub(crate) fn are_given(&self) -> bool {
        *self != Self::default()
    }

    /// The files of `user` in the directory, with the authorities that flags name instead.
    pub(crate) fn of_user(&self, user: &str) -> Result<Paths, TlsError> {
        let mut paths = Paths::of_user(self.certs_dir.as_deref().unwrap_or(Path::new("")), user)?;
        paths.ca = self.tls_ca.clone().unwrap_or(paths.ca);
        paths.users_ca = self.tls_users_ca.clone().unwrap_or(paths.users_ca);
        Ok(paths)
    }

    /// The files with which this command connects.
    pub(crate) fn own(&self) -> Result<Paths, TlsError> {
        self.named(self.user.as_deref().unwrap_or(ROOT))
    }

    /// As [`Self::of_user`], with the certificate and key that flags name too.
    pub(crate) fn named(&self, user: &str) -> Result<Paths, TlsError> {
        let mut paths = self.of_user(user)?;
        paths.certificate = self.tls_cert.clone().or(paths.certificate);
        paths.key = self.tls_key.clone().unwrap_or(paths.key);
        Ok(paths)
    }
}

/// Subcommands of `cert`.
#[derive(Debug, Subcommand)]
pub(crate) enum Cert {
    /// Create the certificate authorities for nodes and for users in --certs-dir
    Init {
        /// How long the authorities are valid
        #[arg(long, default_value = "10y", value_parser = parse::duration)]
        lifetime: Duration,
    },
    /// Issue a node's certificate, as node.crt and node.key
    Node {
        /// Every DNS name or IP address by which the node is reached, including that of --advertise
        #[arg(required = true, value_name = "HOST")]
        hosts: Vec<String>,
        #[command(flatten)]
        validity: Validity,
    },
    /// Issue a user's certificate, as user.NAME.crt and user.NAME.key
    User {
        /// The user's name: up to 64 ASCII letters, digits or . _ @ -; `node` and `anonymous` are
        /// reserved
        name: String,
        #[command(flatten)]
        validity: Validity,
    },
    /// List the certificates in --certs-dir
    List {
        /// List the certificates that the cluster has revoked instead
        #[arg(long)]
        revoked: bool,
    },
    /// Check that the certificates in --certs-dir are valid, trusted, and match their keys
    #[command(after_help = CHECK_HELP)]
    Check {
        /// Also check that the node's certificate covers this host
        #[arg(long)]
        host: Option<String>,
    },
    /// Make all nodes refuse a certificate, and close its connections
    Revoke(Revoke),
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Validity {
    /// How long the certificate is valid
    #[arg(long, default_value = "1y", value_parser = parse::duration)]
    pub(crate) lifetime: Duration,
    /// Replace an existing certificate; the old one stays valid until it expires. The key is
    /// reused, unless --certs-dir or the cluster at --endpoints records the certificate as revoked
    #[arg(long)]
    pub(crate) renew: bool,
    /// With --renew, always create a new key
    #[arg(long, requires = "renew")]
    pub(crate) new_key: bool,
}

#[derive(Debug, Args)]
#[command(group(clap::ArgGroup::new("which").required(true)))]
pub(crate) struct Revoke {
    /// Revoke user.NAME.crt in --certs-dir, but no other certificate of that user
    #[arg(group = "which")]
    pub(crate) name: Option<String>,
    /// Revoke the first certificate in this file
    #[arg(long, group = "which", value_name = "CRT")]
    pub(crate) file: Option<PathBuf>,
    /// Revoke the certificates with this serial number, of any authority
    #[arg(long, group = "which", value_name = "HEX")]
    pub(crate) serial: Option<String>,
    /// Accept the certificate again
    #[arg(long)]
    pub(crate) undo: bool,
}
