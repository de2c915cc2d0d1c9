//! What the gRPC services of a node share: errors, addresses, the clock, units and connection limits.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]

mod addresses;
mod clock;
pub mod connection_limiter;
pub mod dialect;
mod error;

pub mod units;

pub use addresses::{AddressBook, PeerClients, StoreInfo};
pub use clock::HybridClock;
pub use error::{CODE_METADATA, HINT_METADATA, STALE_CODE, STALE_HINT, ServerError};
pub use units::{parse_duration, parse_size};
