//! What the console and debug bundles show of a node.
//!
//! - `replicas`: the local replicas, and the log of one of them.
//! - `events`: the events of ranges, peers and slow requests as one list.
//! - `figures`: samples for the time series, the node's summary, and its transactions.
//! - `policy_events`: changes of users and roles, in words.
//! - `open_transactions`: the transactions that hold locks. `abort`: ends one of them.
//! - `load`: the busiest senders, ranges and keys, also as metrics.
//! - `saved`: keeps series and events across restarts.
//! - `logs`: the process's recent log lines, without keys.
//!
//! Invariant: nothing here but `abort` wakes a quiesced replica, writes to the store or calls another node.

pub(crate) mod abort;
pub(crate) mod events;
pub(crate) mod figures;
pub(crate) mod load;
pub(crate) mod logs;
pub(crate) mod open_transactions;
mod policy_events;
pub(crate) mod replicas;
pub(crate) mod saved;

/// The number of items to return for a request's `limit`, where 0 means `max`.
fn page_size(limit: u32, max: usize) -> usize {
    if limit == 0 { max } else { max.min(limit as usize) }
}
