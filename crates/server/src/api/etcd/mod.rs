//! The etcd ports. Each serves one namespace, over gRPC and as JSON over HTTP.
//!
//! - `auth`: admission of calls, and etcd's `Auth` service.
//! - `call_metrics`: counts gRPC calls.
//! - `services`: passes a gRPC call to the services of the namespace.
//! - `gateway`: the JSON gateway, the health routes and `/metrics`.
//! - `port`: the listener and its connections.

mod auth;
mod call_metrics;
mod gateway;
mod port;
mod services;

pub use gateway::etcd_routes;
pub(crate) use port::Port;
