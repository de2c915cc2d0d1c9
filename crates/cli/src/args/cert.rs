//! The arguments of `cert`, and the global options that name certificates.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use cribwork_tls::{Paths, ROOT, TlsError};

use crate::args::parse;

pub(super) const CERT_HELP: &str = "\
There are two authorities: ca.crt signs nodes, and users-ca.crt signs users. A node needs both, with node.crt and
node.key. A client needs ca.crt, user.NAME.crt and user.NAME.key. Keep ca.key and users-ca.key off the nodes. No command
destroys a key, and each certificate is verified before it is written.

Examples:
  cribwork cert init --certs-dir certs
  cribwork cert node db1.example 10.0.0.1 --certs-dir certs
  cribwork cert user root --certs-dir certs
  cribwork cert revoke alice --certs-dir certs";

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
    /// The authorities of nodes, instead of ca.crt
    #[arg(long, global = true, env = parse::variable("CRIBWORK_TLS_CA"), value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// The authorities of users, instead of users-ca.crt
    #[arg(long, global = true, env = parse::variable("CRIBWORK_TLS_USERS_CA"), value_name = "FILE")]
    pub(crate) tls_users_ca: Option<PathBuf>,
    /// The own certificate, instead of node.crt or user.NAME.crt
    #[arg(long, global = true, env = parse::variable("CRIBWORK_TLS_CERT"), value_name = "FILE")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// The own private key, instead of node.key or user.NAME.key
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
    /// Create the two certificate authorities
    Init {
        /// How long they are valid
        #[arg(long, default_value = "10y", value_parser = parse::duration)]
        lifetime: Duration,
    },
    /// Issue a node's certificate
    Node {
        /// Every DNS name or IP address by which the node is reached, including that of --advertise
        #[arg(required = true, value_name = "HOST")]
        hosts: Vec<String>,
        #[command(flatten)]
        validity: Validity,
    },
    /// Issue a user's certificate
    User {
        /// The user's name: ASCII letters, digits or . _ @ -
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
    ///
    /// Also warns of one that expires within 14 days, and of a users' authority that can issue a node's certificate.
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
    /// How long it is valid
    #[arg(long, default_value = "1y", value_parser = parse::duration)]
    pub(crate) lifetime: Duration,
    /// Replace the certificate, which stays valid until it expires. Keeps the key, unless the certificate was revoked
    /// with this --certs-dir, or by the cluster that --endpoints names
    #[arg(long)]
    pub(crate) renew: bool,
    /// With --renew, make a new key in any case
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
