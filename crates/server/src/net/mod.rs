//! Sockets and their limits.
//!
//! - `network`: the traits for listening and connecting, and their TCP implementation.
//! - `intercept`: connections to peers, through the network's interceptor.
//! - `inbound_quota`: the memory quota for partly received messages.
//! - `preface`: lets the server speak first after a TLS handshake for HTTP/2.
//! - `handshake`: detects TLS on a new connection, and runs its handshake.
//! - `authority`: makes the `:authority` of every HTTP/2 request valid.
//! - `incoming`: a listener whose connections close on shutdown or eviction.
//! - `drain`: how a port finishes its requests before the node stops.
//! - `tunnel`: connections to a peer through a third node.

mod authority;
mod dial;
mod drain;
mod handshake;
mod http1_limit;
mod inbound_quota;
mod incoming;
mod intercept;
mod network;
mod preface;
pub(crate) mod tunnel;

pub(crate) use dial::NodeDial;
pub(crate) use drain::{Drain, Draining};
pub(crate) use inbound_quota::{
    ConnectionInfo, InboundBytes, InboundQuota, Meter, is_peer_call, message_too_large,
};
pub(crate) use incoming::{Connection, Incoming};
pub(crate) use intercept::Outbound;
pub use network::{Accepted, Accepting, Dialing, Interceptor, Io, Listener, Network, TcpNetwork};
pub(crate) use tunnel::Tunnels;
