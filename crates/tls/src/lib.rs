//! TLS for nodes and clients: certificate files, their validation, and both sides of the handshake.
//!
//! There are two authorities. A *node* certificate chains to `ca.crt` and has the common name `node`. A *user*
//! certificate chains to `users-ca.crt`, and its common name is the user's name.
//!
//! The modules, lowest first:
//!
//! - `error`: [`TlsError`], which says what is wrong and what to do.
//! - `certificate`: the fields of a certificate.
//! - `files`: the names of the files, and reading them.
//! - `chain`: when a chain expires, and whether the users' authority can issue a node's certificate.
//! - `client`: [`ClientTls`], the connecting side.
//! - `verify`: decides whether a certificate is a node's, a user's or neither.
//! - `extended`: the further kinds of certificates that etcd's servers and clients have (feature `etcd`).
//! - `node`: [`NodeTls`], a node's certificates for both sides.
//! - `etcd`: an etcd port's own certificates, and connections to etcd (feature `etcd`).
//! - `authority`, `issue`: sign and verify new certificates, and write their files (feature `issue`).

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]

#[cfg(any(test, feature = "issue"))]
mod authority;
mod certificate;
mod chain;
mod client;
mod error;
#[cfg(feature = "etcd")]
#[doc(hidden)]
pub mod etcd;
#[cfg(feature = "etcd")]
mod extended;
mod files;
#[cfg(test)]
mod fuzz;
#[cfg(any(test, feature = "issue"))]
pub mod issue;
mod node;
#[cfg(test)]
mod tests;
mod verify;

pub use certificate::{ANONYMOUS, CertificateInfo, NODE, ROOT, check_user_name};
#[doc(hidden)]
pub use chain::{Expiry, SHARED_AUTHORITY_HINT, read_expiries, read_shared_authority};
pub use client::{ClientTls, Dialed, connect_channel};
pub use error::TlsError;
pub use files::{Paths, read_certificates};
pub use node::{NodeTls, PeerCertificate, Protocol};
pub use verify::{Revoked, check_user};
