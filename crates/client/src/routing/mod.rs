//! Routing and retries: delivers a request to the right replica of its range. Shared by the raw and transactional APIs.
//!
//! * `backoff`: exponential backoff.
//! * `budget`: the retry budget.
//! * `request`: the common interface of range requests, and which are safe to retry.
//! * `call`: the deadline and retry state of one API call.
//! * `window`: bounds and orders the requests to one store.
//! * `stores`: the channels to stores, and which stores failed recently.
//! * `tso`: timestamp batching.
//! * `status_cache`: the statuses of finished transactions.
//! * `key_queues`: queues for the calls that lock the same key.
//! * `core`: the state that all handles of one client share.
//! * `reach`: opens a channel to a store, directly or through an endpoint.
//! * `deadline`: the deadline of one call or transaction, and cancelled calls.
//! * `locality`: the nearest replica, and timestamps for stale reads.
//! * `nodes`: failover for requests that any node serves.
//! * `preferred`: the node that those requests try first.
//! * `roster`: the members that an admin client knows besides its endpoints.
//! * `feed_nodes`: those nodes for feeds and cursors, and the check of the cluster's history.
//! * `send`: route lookup, grouping by range, and region errors.
//! * `overload`: how an attempt behaves towards a busy store.
//! * `refusals`: stores that do not accept this client.
//! * `pages`: paged scans and split batch gets.

pub(crate) mod backoff;
pub(crate) mod budget;
pub(crate) mod call;
pub(crate) mod core;
mod deadline;
pub(crate) mod feed_nodes;
pub(crate) mod key_queues;
mod locality;
pub(crate) mod nodes;
pub(crate) mod overload;
pub(crate) mod pages;
pub(crate) mod preferred;
mod reach;
mod refusals;
pub(crate) mod request;
pub(crate) mod roster;
pub(crate) mod send;
pub(crate) mod status_cache;
mod stores;
pub(crate) mod subscriptions;
mod tso;
pub(crate) mod window;
