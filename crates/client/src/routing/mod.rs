//! Routing and retries: delivers a request to the right replica of its range. Shared by the raw and transactional APIs.
//!
//! * `backoff`: exponential backoff.
//! * `request`: the common interface of range requests, and which are safe to retry.
//! * `call`: the deadline and retry state of one API call.
//! * `stores`: the channels to stores, and which stores failed recently.
//! * `tso`: timestamp batching.
//! * `status_cache`: the statuses of finished transactions.
//! * `core`: the state that all handles of one client share.
//! * `deadline`: the deadline of one call or transaction.
//! * `locality`: the nearest replica, and timestamps for stale reads.
//! * `nodes`: failover for requests that any node serves.
//! * `send`: route lookup, grouping by range, and region errors.
//! * `refusals`: stores that do not accept this client.
//! * `pages`: paged scans and split batch gets.

pub(crate) mod backoff;
pub(crate) mod call;
pub(crate) mod core;
mod deadline;
mod locality;
pub(crate) mod nodes;
pub(crate) mod pages;
mod refusals;
pub(crate) mod request;
pub(crate) mod send;
pub(crate) mod status_cache;
mod stores;
mod tso;
