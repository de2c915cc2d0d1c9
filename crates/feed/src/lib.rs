//! The change feed: a read of the commits in an interval of time, repeated.
//!
//! ```text
//!  consumer <--changes, checkpoint-- aggregator --Resolve(spans, from, to)--> each store: leases, locks, journal
//!                                    (any node) --Scan(span, from, to)------> a leader, if its journal is too short
//!                                               --Wait(spans, after)--------> each store, while nothing changes
//! ```
//!
//! A *round* takes a new timestamp `to`, and asks the stores how far the ranges that they lead are *resolved*: up to
//! `to`, or to just below the earliest timestamp at which one of their locks can commit. Once the responses cover the
//! feed's spans, the changes up to the minimum are final. They are sorted and sent, and a checkpoint follows.
//!
//! A store keeps nothing about a consumer, so a split, a merge or a new leader only means that some keys are asked for
//! again. See `docs/contributing/design/feed.md`.
//!
//! Modules, lowest first:
//! * `metrics`, `parts`: the metrics and dependencies.
//! * `places`: how many feeds a node serves, and for whom.
//! * `store/`: what a store does for a round.
//! * `aggregator/`: the rounds of one feed.
//! * `service`: the gRPC services.

#![forbid(unsafe_code)]

mod aggregator;
mod metrics;
mod parts;
mod places;
mod service;
mod store;
#[cfg(test)]
mod tests;

pub use metrics::FeedMetrics;
pub use parts::FeedParts;
pub use service::FeedService;
