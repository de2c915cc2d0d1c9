//! Many Raft groups in one node: the only crate that names openraft.
//!
//! ```text
//!  server --propose--> Replica --batcher--> raft::Instance --append--> RangeLog --> LogWriter (one fsync)
//!                         ^                      |  |
//!                         |                      |  +--stream_append--> transport --> peers
//!                         +---outcome--- ApplyWorker <--committed entries (all groups, one write)
//! ```
//!
//! * [`MultiRaft`] is a node's set of replicas: registry, start-up, liveness driver.
//! * [`compare`] tells whether stopped stores hold the same, [`Recovery`] how ranges go on with what is left of them.
//! * [`Replica`] is one of them: propose, read, split, merge, transfer of leadership.
//! * Modules under `raft` adapt openraft to the log, the state machine and the transport; they are
//!   generic over openraft's async runtime, and everything else sees them through one trait.
//!
//! A replica is *cold* (a descriptor, no Raft instance) until a request, a message or a dead leader
//! needs it; then it is *live*.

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
mod store;

pub use apply::consistency_check::CfChecksums;
pub use compat::*;
pub use context::disk_usage::DiskUsage;
pub use context::parts::{NodeParts, Sender};
pub use context::quiesce_policy::QUIESCE_AFTER;
pub use context::scan::scan_interval;
pub use error::RaftError;
pub use format::conditional_delete::ConditionalDelete;
pub use format::tombstone::tombstones;
pub use machine::checksum::{Checksum, checksums};
pub use machine::outcome::Applied;
pub use metrics::MultiRaftMetrics;
pub use observer::{NoObserver, Observer};
pub use offline::compare::{
    Comparison, Outcome, RangeComparison, ReplicaComparison, StoreView, compare,
};
pub use offline::log_view::{StoredEntry, StoredLog, has_open_split, stored_logs};
pub use offline::recover::{
    Continuation, FreeIds, HighestIds, Loss, RecoveredRange, Recovery, RecoveryPlan,
};
pub use options::MultiRaftOptions;
pub use replica::conf_change::ReplicaChange;
pub use replica::leadership::LeaderView;
pub use replica::load::{LoadMeter, REQUEST_BYTES};
pub use replica::merge::MergePart;
pub use replica::read::{ReadHandle, WriteToken};
pub use replica::split::NewRange;
pub use replica::state::retention::SnapshotProgress;
pub use replica::{Replica, ReplicaState, SavedVote};
pub use store::MultiRaft;
pub use store::replication::Replication;
