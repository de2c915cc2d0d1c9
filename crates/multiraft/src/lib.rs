//! Many Raft groups in one node. This is the only crate that depends on openraft.
//!
//! ```text
//!  server --propose--> Replica --batcher--> Instance --append--> RangeLog --> LogWriter (one fsync)
//!                         ^                   |  |
//!                         |                   |  +--append stream--> transport --> peers
//!                         +--outcome-- apply task <--committed entries (all groups, one write)
//! ```
//!
//! * [`MultiRaft`] is the set of replicas on a store.
//! * [`Replica`] is one of them: proposals, reads, splits, merges, conf changes and leadership transfer.
//! * [`compare`] checks that stopped stores hold the same data, and [`Recovery`] plans loss-of-quorum recovery.
//!
//! A replica is *quiesced* (a descriptor without a Raft instance) until a request, a message or a dead leader needs it.
//! Then it is *active*. Settings, metrics and [`ReplicaState`] call these states "cold" and "live".
//!
//! # Folders
//!
//! Each folder imports only from those listed before it, and from `error`, `options`, `metrics`, `observer` and `sync`.
//!
//! 1. `format`: keys, records, commands and messages as bytes.
//! 2. `machine`: the deterministic effect of a committed entry, and checksums.
//! 3. `offline`: comparison and recovery of stopped stores.
//! 4. `log`: the Raft log and its entry cache.
//! 5. `stall`: whether a store is well, slow or stuck.
//! 6. `lease`: store liveness, support, leader fortification and the quorum tracker.
//! 7. `context`: the services that all replicas of a store share.
//! 8. `replica`: one replica, its state and its operations.
//! 9. `registry`: the replicas of a store, by id and by key.
//! 10. `snapshot`: sending, receiving and ingesting snapshots.
//! 11. `apply`: the apply task, which also installs snapshots and creates and destroys replicas.
//! 12. `raft`: the openraft adapter.
//! 13. `store`: [`MultiRaft`], the ticker, the watchdog and inbound messages.
//! 14. `testing`: stores and an in-memory network, for the tests and benchmarks of all crates.

#![forbid(unsafe_code)]

mod apply;
mod compat;
mod context;
mod error;
mod format;
mod lease;
mod log;
mod machine;
mod metrics;
mod observer;
mod offline;
mod options;
mod raft;
mod registry;
mod replica;
mod snapshot;
mod stall;
mod store;
mod sync;
#[doc(hidden)]
pub mod testing;

#[doc(hidden)]
pub use apply::consistency_check::CHECKSUM_UNDER_WAY;
pub use apply::consistency_check::CfChecksums;
pub use compat::*;
pub use context::disk_usage::DiskUsage;
pub use context::events::{RangeChange, RangeEvent};
pub use context::journal::{JOURNAL_LOCKS_MAX, JournalView, LockScan, StoredRow};
pub use context::parts::{NodeParts, Sender};
pub use context::quiesce_policy::QUIESCE_AFTER;
pub use context::scan::scan_interval;
pub use error::RaftError;
pub use format::conditional_delete::ConditionalDelete;
pub use format::destroyed::Destroyed;
#[doc(hidden)]
pub use format::destroyed::DestroyedSpans;
pub use format::tombstone::tombstones;
pub use log::tail::{EntrySummary, LogTail};
pub use machine::checksum::{Checksum, checksums};
pub use machine::outcome::Applied;
pub use metrics::MultiRaftMetrics;
pub use observer::{NoObserver, Observer};
pub use offline::compare::{
    Comparison, Outcome, RangeComparison, ReplicaComparison, StoreView, compare,
};
#[doc(hidden)]
pub use offline::log_view::unapplied_voters;
pub use offline::log_view::{StoredEntry, StoredLog, has_open_split, stored_logs};
pub use offline::recover::{
    Continuation, FreeIds, HighestIds, Loss, RecoveredRange, Recovery, RecoveryPlan,
};
pub use options::MultiRaftOptions;
#[doc(hidden)]
pub use options::{SNAPSHOTS_RECEIVED_MAX, SNAPSHOTS_SENT_MAX};
pub use replica::conf_change::ReplicaChange;
pub use replica::leadership::LeaderView;
pub use replica::load::{LoadMeter, REQUEST_BYTES};
pub use replica::merge::MergePart;
pub use replica::read::{ReadHandle, WriteToken};
pub use replica::split::NewRange;
pub use replica::state::history::History;
pub use replica::state::retention::SnapshotProgress;
pub use replica::{Replica, ReplicaState, SavedVote};
#[doc(hidden)]
pub use stall::condition::{Stage, Stall};
pub use store::MultiRaft;
pub use store::inspection::{FollowerProgress, Inspection};
#[doc(hidden)]
pub use store::memory::RaftMemory;
pub use store::replication::Replication;
