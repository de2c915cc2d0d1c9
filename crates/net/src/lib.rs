//! Sockets and their limits.
//!
//! - `network`: the traits for listening and connecting, and their TCP implementation.
//! - `limits`: the limits that the ports share.
//! - `intercept`: connections to peers, through the network's interceptor.
//! - `inbound_quota`: the memory quota for partly received messages.
//! - `preface`: lets the server speak first after a TLS handshake for HTTP/2.
//! - `handshake`: detects TLS on a new connection, and runs its handshake.
//! - `authority`: makes the `:authority` of every HTTP/2 request valid.
//! - `incoming`: a listener whose connections close on shutdown or eviction.
//! - `drain`: how a port finishes its requests before the node stops.
//! - `status_limit`: keeps the text of a gRPC status within what clients accept.
//! - `tunnel`: connections to a peer through a third node.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]
#![doc(hidden)]

mod authority;
mod dial;
mod drain;
mod handshake;
mod http1_limit;
mod inbound_quota;
mod incoming;
mod intercept;
mod limits;
mod network;
mod preface;
mod status_limit;
pub mod tunnel;

pub use dial::NodeDial;
pub use drain::{Drain, Draining};
pub use inbound_quota::{
    ConnectionInfo, InboundBytes, InboundQuota, Meter, is_peer_call, message_too_large,
};
pub use incoming::{Connection, Incoming};
pub use intercept::Outbound;
pub use limits::{CANCELLED_STREAMS_MAX, GRACE, HEADER_BYTES_MAX, connection_limits};
pub use network::{Accepted, Accepting, Dialing, Interceptor, Io, Listener, Network, TcpNetwork};
pub use status_limit::{StatusLimited, limit_status};
pub use tunnel::Tunnels;
