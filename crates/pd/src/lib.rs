//! The placement driver: the timestamp oracle, id allocation, the range directory, and the execution of scheduling
//! decisions. It is embedded in every node, and keeps its state in one Raft group, the placement group. The decisions
//! themselves are made by the pure functions of `cribwork-placement`.
//!
//! Folders, lowest first. Each imports only from those before it.
//!
//! - `leader`: [`PlacementDriver`], with the placement leader's state and the forwarding of requests to that leader.
//! - `api`: [`PdService`], the `pdpb.PD` service for TiKV's clients, [`CursorService`] and [`InternalKvClient`].
//! - `admin`: [`AdminService`], the service behind the CLI.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests unwrap and run on real time"))]

mod admin;
mod api;
mod leader;

pub use admin::{
    AdminService, ExternalSetting, InitHook, PlacementView, UNREACHABLE, placement_view,
};
#[doc(hidden)]
pub use admin::{RangeFacts, RangeSelector};
#[doc(hidden)]
pub use api::KeyspaceService;
#[doc(hidden)]
pub use api::etcd::WrongPort;
pub use api::{
    CursorService, InternalKvClient, InternalRequest, Located, PdService, RangeLeader, Route,
    TxnStatus, check_split_bound,
};
pub use leader::{
    AWAITS_INIT, DeadlockDetector, FORWARDED_METADATA, MetaRecovery, PlacementDriver,
    PlacementDriverParts, PlacementMetrics, PollFindings, RecoveredCluster, SPLIT_LOAD,
    SPLIT_SIZE_BYTES, StoreSummary, is_forwarded,
};
#[doc(hidden)]
pub use leader::{OUTAGE_HOLD, SPLIT_ROWS};
