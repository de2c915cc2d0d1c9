//! `cribwork.coordinator.Coordinator`: runs whole transactions for callers that have no SDK.
//!
//! All calls share one SDK client, and so its routes, streams and timestamp batches. It connects as the node, so the
//! stores check nothing: this service checks the caller's rights and quota. A caller never chooses a start timestamp, so
//! it cannot act on another user's transaction. The calls themselves are in `cribwork_client::coordinator`.
//!
//! - `clients`: that client, and one for each keyspace.
//! - `remote_reads`: the checks that the node's leaders send through it.
//! - `rights`: what each request needs.
//! - `origin`: refuses a `read_ts` of another history.
//! - `failure`: the client's errors as statuses.
//! - `service`: the steps of a call.

mod clients;
mod failure;
mod origin;
mod remote_reads;
mod rights;
mod service;
mod waiters;

pub(crate) use clients::Clients;
pub(super) use service::CoordinatorService;
