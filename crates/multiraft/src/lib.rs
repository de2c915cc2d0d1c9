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

mod acks;
mod apply;
mod bond;
mod calls;
mod cold;
mod cold_election;
mod command;
mod compare;
mod driver;
mod effect;
mod elections;
mod error;
mod fate;
mod fence;
mod fingerprint;
mod follow;
mod followers;
#[cfg(test)]
mod fuzz;
mod inbound;
mod keys;
mod leadership;
mod leads;
mod liveness;
mod load;
mod log;
mod log_view;
mod looks;
mod members;
mod merge;
mod metrics;
mod node;
mod observer;
mod options;
mod overlay;
mod overwritten;
mod pace;
mod position;
mod progress;
mod propose;
mod raft;
mod read;
mod records;
mod recover;
mod removal;
mod replica;
mod room;
mod seed;
mod snapshot;
mod spare;
mod split;
mod staging;
mod stale_rows;
mod support;
mod trim;
mod verify;
mod waves;

pub use cold::COLD_AFTER;
pub use compare::{Comparison, Outcome, RangeComparison, ReplicaComparison, StoreView, compare};
pub use error::RaftError;
pub use fate::Applied;
pub use fingerprint::{Fingerprint, fingerprints};
pub use followers::Replication;
pub use leadership::LeaderView;
pub use load::{LoadMeter, REQUEST_BYTES};
pub use log_view::{StoredEntry, StoredLog, has_open_split, stored_logs};
pub use looks::unhurried;
pub use members::ReplicaChange;
pub use merge::MergePart;
pub use metrics::MultiRaftMetrics;
pub use node::{MultiRaft, NodeParts, Sender};
pub use observer::{NoObserver, Observer};
pub use options::MultiRaftOptions;
pub use progress::SnapshotProgress;
pub use read::{ReadHandle, WriteToken};
pub use recover::{
    Continuation, FreeIds, HighestIds, Loss, RecoveredRange, Recovery, RecoveryPlan,
};
pub use removal::tombstones;
pub use replica::{Replica, ReplicaState, SavedVote};
pub use room::Room;
pub use split::NewRange;
pub use stale_rows::StaleRow;
pub use verify::FamilySums;
