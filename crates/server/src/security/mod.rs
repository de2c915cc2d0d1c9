//! A node's TLS state, and its copy of the cluster's security policy.
//!
//! - `policy`: pure rules: which call needs what, and how the policy changes.
//! - `session`: what is known about the other side of one connection.
//! - `metrics`: the metrics.
//! - `guard`: [`Guard`], which owns the certificates, the policy and the sessions.
//! - `connector`: connections to other nodes, over TLS once the policy says so.

mod connector;
mod guard;
mod metrics;
pub(crate) mod policy;
mod session;

pub(crate) use connector::{NodeConnector, connect_tls};
pub(crate) use guard::Guard;
pub(crate) use session::{Handshake, Session};
