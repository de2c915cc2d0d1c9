//! The schedulers, which turn a view of the cluster into operators, and the steps of those operators.
//!
//! | File | Role |
//! |---|---|
//! | `replica_ledger` | Store loads and replica changes in flight; the choice of a store for a new replica |
//! | `growth` | Adding voters without lowering availability |
//! | `heads` | The exceptions for the heads of etcd namespaces |
//! | `steps` | The next step of an operator |
//! | `repair` | Keeps ranges at the replication factor |
//! | `inconsistent` | Replaces replicas that failed a consistency check |
//! | `drain` | Evicts leaders from stores that are draining or have disk problems, and moves them to where rules prefer them |
//! | `zones` | Spreads a range's voters over zones, and moves them to where its rule wants them |
//! | `non_voters` | Adds the non-voting replicas that rules ask for |
//! | `replica_balance` | Balances replica counts and sizes |
//! | `merge` | Merges small adjacent ranges |
//! | `leader_balance` | Balances leader counts, and the request load of hot ranges |
//! | `copysets` | Keeps each store's ranges on few peers |
//! | `scatter` | Spreads a set of ranges on request |
//! | `placement_group` | The members and the leader of the placement group |
//! | `schedule` | Runs the periodic schedulers in priority order |
//! | `plain_view` | The schedulers for callers that have no indexed view |

mod copysets;
mod drain;
mod growth;
mod heads;
mod inconsistent;
mod leader_balance;
mod merge;
mod non_voters;
mod placement_group;
mod plain_view;
mod repair;
mod replica_balance;
mod replica_ledger;
mod scatter;
mod schedule;
mod steps;
mod zones;

pub use copysets::COPYSETS;
pub use drain::DRAIN;
pub use inconsistent::{HEAL, InconsistentReplica};
pub use leader_balance::{HOT_RANGES, LEADER_BALANCE};
pub use merge::MERGE;
pub use non_voters::NON_VOTERS;
pub use placement_group::{PLACEMENT_MEMBERS, PLACEMENT_MEMBERS_MAX, PLACEMENT_MEMBERS_MIN};
pub use plain_view::{
    balance_leaders, decommissioned_stores, explain_leader, explain_range, explain_store,
    next_step, placement_leader_transfer, placement_members, replace_inconsistent, scatter,
    schedule, schedule_during_restarts,
};
pub use repair::REPAIR;
pub use replica_balance::REPLICA_BALANCE;
pub use scatter::SCATTER;
pub use schedule::StoreNote;
pub use steps::Step;
pub use zones::ZONE_SPREAD;
