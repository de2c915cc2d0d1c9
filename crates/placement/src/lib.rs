//! What the placement group decides, without doing any of it.
//!
//! * [`schedule`] turns a [`ClusterView`] and a [`PlacementPolicy`] into [`Decision`]s, each with its
//!   candidates and why the others were rejected; [`explain_range`] and [`explain_store`] also say why
//!   nothing happens. Each scheduler is a module: repair, drain, zones, replica balance, merge, leader
//!   balance, hot ranges.
//! * [`next_step`] says what brings an [`Operator`] closer to its end. [`scatter`], [`heal`] and
//!   [`placement_members`] are asked for by name.
//! * [`Tso`] is the arithmetic of timestamps, [`IdAllocator`] that of ids, [`Directory`] the rule by
//!   which reports about ranges are believed, [`CheckedClock`] the one by which a clock is.
//! * [`SlowDisks`] says which stores lead nothing because their disks are slow.
//! * [`common_level`] says which features a cluster of different builds may use.
//! * [`WaitGraph`] finds transactions that wait for each other, and says which of them gives way.
//! * [`BootstrapPlan`] is what a fresh cluster looks like.
//!
//! Pure: no I/O, no clock, no randomness. The placement host feeds in time and persists what comes out.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may unwrap"))]

mod balance;
mod bootstrap;
mod clock;
mod cluster_clock;
mod decision;
mod directory;
mod drain;
mod error;
mod features;
#[cfg(test)]
mod fuzz;
mod growth;
mod heal;
mod id_allocator;
mod members;
mod merge;
mod operator;
mod policy;
mod repair;
mod replica_balance;
mod replicas;
mod round_robin;
mod scatter;
mod schedule;
mod slow;
mod tso;
mod view;
mod wait_graph;
mod zones;

pub use balance::{HOT_RANGES, LEADER_BALANCE, balance_leaders, explain_leader};
pub use bootstrap::{BootstrapPlan, PlannedStore, REPLICAS_PER_RANGE};
pub use clock::CheckedClock;
pub use cluster_clock::{ClusterClock, ClusterTime};
pub use decision::{Candidate, Decision};
pub use directory::{Directory, Reported};
pub use drain::{DRAIN, decommissioned_stores};
pub use error::PlacementError;
pub use features::common_level;
pub use heal::{Differing, HEAL, heal};
pub use id_allocator::{IdAllocator, IdKind};
pub use members::{
    PLACEMENT_MEMBERS, PLACEMENT_MEMBERS_MAX, PLACEMENT_MEMBERS_MIN, placement_handover,
    placement_members,
};
pub use merge::MERGE;
pub use operator::{Operator, Step, next_step};
pub use policy::{
    BalancePolicy, DISK_USED_MAX_PERCENT, GROUP_RANGES_MIN, HEARTBEAT_AGE_MAX_MS, HOT_LOAD_MIN,
    HOT_SPREAD_PERCENT, LOAD_SPREAD_PERCENT, MERGE_AFTER_MS, MERGE_BELOW_BYTES, MERGE_LOAD_MAX,
    MERGE_UNCHANGED_MS, MERGES_MAX, OPERATORS_MAX, OPERATORS_PER_STORE_MAX, PlacementPolicy,
    REPAIR_AFTER_MS, REPLICA_CHANGES_MAX, REPLICA_CHANGES_PER_STORE_MAX, REPLICA_WEIGHT_BYTES,
    ReplicationFactor, SLOW_SYNC_MS, STRAY_LEARNER_MS,
};
pub use repair::REPAIR;
pub use replica_balance::REPLICA_BALANCE;
pub use round_robin::{replica_round_robin, zones_in_turn};
pub use scatter::{SCATTER, scatter};
pub use schedule::{StoreNote, explain_range, explain_store, schedule};
pub use slow::SlowDisks;
pub use tso::{Batch, PHYSICAL_LIMIT_MS, Tso, TsoError, WINDOW_MS};
pub use view::{ClusterView, RangeView, StoreState, StoreView};
pub use wait_graph::{Refused, Wait, WaitGraph, WaitId};
pub use zones::ZONE_SPREAD;
