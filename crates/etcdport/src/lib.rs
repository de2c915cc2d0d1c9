//! The etcd ports. Each serves one namespace, over gRPC and as JSON over HTTP.
//!
//! - `host`: what a port needs from its node.
//! - `auth`: admission of calls, and etcd's `Auth` service.
//! - `call_metrics`: counts gRPC calls.
//! - `services`: passes a gRPC call to the services of the namespace.
//! - `gateway`: the JSON gateway, the health routes and `/metrics`.
//! - `port`: the listener and its connections.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]
#![doc(hidden)]

mod auth;
mod call_metrics;
mod gateway;
mod host;
mod port;
mod services;

pub use gateway::etcd_routes;
pub use host::Host;
pub use port::Port;
