//! The placement driver's logic as pure functions, with no I/O, clock or randomness. `cribwork-pd` passes in the time
//! and the cluster's state, and persists or executes the results.
//!
//! Modules, lowest first. Each imports only from those before it.
//!
//! - `time`: the timestamp oracle's arithmetic ([`Tso`]) and checked wall clocks ([`ClusterClock`]).
//! - `id_kind`, `error`, `id_allocator`: [`PlacementError`] and the id counters ([`IdAllocator`]).
//! - `features`: the feature level of a cluster with mixed builds ([`common_level`]).
//! - `locality`, `rules`: where stores are, and where placement rules want replicas.
//! - `layout`: what ranges on the same stores have in common.
//! - `directory`: the range [`Directory`], built from store heartbeats.
//! - `heat_map`: load by key and time ([`HeatMap`]).
//! - `wait_graph`: deadlock detection ([`WaitGraph`]).
//! - `cluster`: the schedulers' inputs and outputs: [`ClusterView`], [`PlacementPolicy`], [`Decision`], [`Operator`].
//! - `schedulers`: [`schedule`] makes decisions, [`explain_range`] and [`explain_store`] give their reasons, and
//!   [`next_step`] turns an operator into steps.
//! - `bootstrap`: the [`BootstrapPlan`] of a new cluster.
//! - `compat`: deprecated names.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may unwrap"))]

mod bootstrap;
mod cluster;
mod compat;
mod directory;
mod error;
mod features;
#[cfg(test)]
mod fuzz;
mod heat_map;
mod id_allocator;
mod id_kind;
mod layout;
mod locality;
mod rules;
mod schedulers;
mod time;
mod wait_graph;

pub use bootstrap::{
    BootstrapPlan, PlannedStore, REPLICAS_PER_RANGE, replica_round_robin, zones_in_turn,
};
pub use cluster::policy::{
    BalancePolicy, DISK_USED_MAX_PERCENT, GROUP_RANGES_MIN, HEARTBEAT_AGE_MAX_MS, HOT_LOAD_MIN,
    HOT_SPREAD_PERCENT, LOAD_SPREAD_PERCENT, MERGE_AFTER_MS, MERGE_BELOW_BYTES, MERGE_LOAD_MAX,
    MERGE_UNCHANGED_MS, MERGES_MAX, OPERATORS_MAX, OPERATORS_PER_STORE_MAX, PlacementPolicy,
    REPAIR_AFTER_MS, REPLICA_CHANGES_MAX, REPLICA_CHANGES_PER_STORE_MAX, REPLICA_WEIGHT_BYTES,
    ReplicationFactor, SLOW_SYNC_MS, STRAY_LEARNER_MS,
};
pub use cluster::{
    Candidate, ClusterView, Decision, ExtraPolicy, IndexedView, Operator, RangeView, SlowDisks,
    StoreState, StoreView,
};
#[allow(deprecated, reason = "the released names stay exported")]
pub use compat::{Differing, Refused, heal, placement_handover};
pub use directory::{Directory, Reported};
pub use error::PlacementError;
pub use features::common_level;
pub use heat_map::{HeatBucket, HeatColumn, HeatMap};
pub use id_allocator::IdAllocator;
pub use id_kind::IdKind;
pub use layout::Layout;
pub use rules::{Rule, Rules};
pub use schedulers::{
    COPYSETS, DRAIN, HEAL, HOT_RANGES, InconsistentReplica, LEADER_BALANCE, MERGE, NON_VOTERS,
    PLACEMENT_MEMBERS, PLACEMENT_MEMBERS_MAX, PLACEMENT_MEMBERS_MIN, REPAIR, REPLICA_BALANCE,
    SCATTER, Step, StoreNote, ZONE_SPREAD, balance_leaders, decommissioned_stores, explain_leader,
    explain_range, explain_store, next_step, placement_leader_transfer, placement_members,
    replace_inconsistent, scatter, schedule, schedule_during_restarts,
};
pub use time::{
    Batch, CheckedClock, ClusterClock, ClusterTime, PHYSICAL_LIMIT_MS, Tso, TsoError, WINDOW_MS,
};
pub use wait_graph::{DeadlockVictim, Wait, WaitGraph, WaitId};
