//! The etcd ports. Each serves one namespace, over gRPC and as JSON over HTTP.
//!
//! - `auth`: admission of calls, and etcd's `Auth` service.
//! - `services`: passes a gRPC call to the services of the namespace.
//! - `gateway`: the JSON gateway and the health routes.
//! - `port`: the listener and its connections.

mod auth;
mod gateway;
mod port;
mod services;

pub use gateway::etcd_routes;
pub(crate) use port::Port;
