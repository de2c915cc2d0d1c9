//! TLS with the certificates that Go accepts and rustls does not: X.509 version 1, P-521 keys, and authorities that are
//! used as a server's or a client's certificate, as by `etcd --auto-tls`. See decision 0089.
//!
//! - `ecdsa`: the ECDSA signatures that ring lacks.
//! - `leaf`: a peer's own certificate, in a form that webpki reads.
//! - `trust`: verifies chains against a file of authorities.
//! - `verifier`: the verifiers of both sides of a handshake.
//! - `endpoint`: [`PortTls`] and [`connector`].

mod ecdsa;
mod endpoint;
mod leaf;
#[cfg(test)]
mod tests;
mod trust;
mod verifier;

pub(crate) use ecdsa::ALGORITHMS;
pub use endpoint::{PortTls, connector};
pub(crate) use verifier::ClientVerifier;
