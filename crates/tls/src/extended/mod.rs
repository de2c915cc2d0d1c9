//! TLS with the certificates that Go accepts and rustls does not: X.509 version 1, P-521 keys, and authorities that are
//! used as a server's or a client's certificate, as by `etcd --auto-tls`. See decision 0089.
//!
//! - `ecdsa`: the ECDSA signatures that ring lacks.
//! - `leaf`: a peer's own certificate, in a form that webpki reads.
//! - `trust`: verifies chains against a file of authorities.
//! - `verifier`: the verifiers of both sides of a handshake.

pub(crate) mod ecdsa;
pub(crate) mod leaf;
#[cfg(test)]
mod tests;
pub(crate) mod trust;
pub(crate) mod verifier;
