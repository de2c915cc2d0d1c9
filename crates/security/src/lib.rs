//! A node's TLS state, its copy of the cluster's security policy, and the calls that they admit.
//!
//! - `policy`: pure rules: what each TLS level admits, and how the policy changes.
//! - `edit`: one change of users or roles.
//! - `session`: what is known about the other side of one connection.
//! - `metrics`: the metrics.
//! - `audit_file`, `audit_log`: the audit log's files, and which events become its lines.
//! - `authorizer`: `Authorizer`, which checks calls against the users' rights.
//! - `passwords`: hashes and verifies passwords, one at a time.
//! - `logins`: [`Login`], an authenticated user that is not tied to a connection.
//! - `expiries`: the certificates that expire first, for the health check.
//! - `port_certificates`: the own certificates of an etcd port.
//! - `guard`: [`Guard`], which owns the certificates, the policy and the sessions.
//! - `connector`: connections to other nodes, over TLS once the policy says so.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]
#![doc(hidden)]

mod audit_file;
mod audit_log;
mod authorizer;
mod connector;
mod edit;
mod expiries;
mod guard;
mod logins;
mod metrics;
pub mod passwords;
pub mod policy;
mod port_certificates;
mod session;

pub use authorizer::check_rule;
pub use connector::{NodeConnector, connect_tls, dial_tls, is_rejection, unreachable};
pub use edit::{Edit, refused, role_grant};
pub use guard::Guard;
pub use logins::Login;
pub use logins::Proof;
pub use port_certificates::PortCertificates;
pub use session::Authenticator;
pub use session::{Handshake, Session, session_of};
