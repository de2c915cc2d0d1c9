//! Message transport between the stores of a cluster.
//!
//! ```text
//!            store A                                             store B
//!  send() -> lanes: Control | Data | Bulk                    service (inbound)
//!                 \    |    /                                  |  checks sequence and sizes
//!                  frame source  -- Frame 1, 2, 3 ... ------>  |  handler.on_message, in order
//!                  window        <- Ack (cumulative) --------  |
//!            one stream A -> B; B opens its own stream for B -> A
//! ```
//!
//! All ranges share one link per destination store. Messages that queue up while the sender is not running leave as one
//! frame, and several frames are in flight at once. The cost per message therefore falls as load rises, while an idle
//! link sends immediately, without a timer.
//!
//! # Invariants
//! - Messages of one range and class arrive in send order, but some may be lost: a broken stream drops what was queued
//!   or in flight. Raft retransmits.
//! - No message is delivered twice, or after a message of a newer stream from the same process.
//! - Lanes, in-flight frames and inbound streams are all bounded. Exceeding a limit returns a typed error.
//! - A stream is accepted only if both ends agree on cluster, store ids and protocol version, and the receiver's
//!   [`Admission`], if it has one, agrees too.
//!
//! The transport does not retry messages and does not judge store liveness.
//!
//! Modules, lowest first: `api`, `error`, `options`, `metrics`, `backoff`, `connector`, `fragment`, `frame`, `lanes`,
//! `congestion`, `window`, `handshake`, `inbound`, `shared`, `link`, `dialer` (sending), `service` (receiving),
//! `transport`.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may unwrap"))]

mod api;
mod backoff;
mod congestion;
mod connector;
mod dialer;
mod error;
mod fragment;
mod frame;
#[cfg(test)]
mod fuzz;
mod handshake;
mod inbound;
mod lanes;
mod link;
mod metrics;
mod options;
mod service;
mod shared;
mod transport;
mod window;

#[cfg(test)]
mod tests;

pub use api::{AddressResolver, Admission, Class, Denial, Message, MessageHandler, PeerIdentity};
#[doc(hidden)]
pub use connector::PEER_USER_AGENT;
pub use connector::{Connector, TcpConnector, tuned_endpoint};
pub use error::{SendError, TransportError};
pub use metrics::TransportMetrics;
pub use options::{
    BULK_BYTES_MAX, FRAME_BYTES_MAX, LaneLimit, MESSAGE_OVERHEAD_BYTES, PROTOCOL_VERSION,
    TransportOptions, tune_endpoint, tune_server,
};
pub use service::{PeerAddress, PeerService};
pub use transport::Transport;
#[doc(hidden)]
pub use {congestion::RecentMinimum, lanes::SendProgress};
