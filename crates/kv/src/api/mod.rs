//! The entry points: unary gRPC calls, the `BatchCommands` stream, and commands in process.
//!
//! * `gateway`: the tower service on a node's gRPC port. `extensions`: what it exchanges with `service`.
//! * `service`: [`KvService`](service::KvService), which implements the gRPC traits.
//! * `stream`: the task that serves one batch stream. `batch`: dispatches the commands of one message.
//! * `inbound`, `outgoing`: decode batch messages and encode responses, with bounded memory.

pub(crate) mod batch;
mod extensions;
pub mod gateway;
mod inbound;
mod outgoing;
pub(crate) mod service;
mod stream;
