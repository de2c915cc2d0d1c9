//! Deterministic simulation of a whole cluster in one thread: nodes, clients, network, clocks and disks.
//!
//! The nodes are the real ones. Their gRPC runs over simulated TCP (turmoil), on tokio runtimes whose clock advances
//! only when every task waits. The seed determines everything else: the cluster's shape, the workload, the faults, each
//! packet's latency, the writes that survive a power loss, and every hash map's order ([`entropy`]). The same seed
//! gives the same run, which the trace hash confirms. FoundationDB and TigerBeetle are tested the same way.
//!
//! ```text
//!  Plan (seed) --> Cluster: hosts, disks, clocks --+
//!              --> Traffic: clients, recorder  ----+--> run(): inject faults, heal, check --> Report
//!              --> Faults: what fails when     ----+
//! ```
//!
//! The folders, lowest first:
//!
//! | folder | role |
//! | --- | --- |
//! | `env` | simulated clocks, disks and network |
//! | `client_go` | a model of TiKV's Go client |
//! | `traffic` | the workloads and admin operations that clients run |
//! | `cluster` | hosts and the nodes on them |
//! | `faults` | fault injection |
//! | `checks` | invariants during a run, and checks of the final state |
//! | `cli` | the subcommands of the binary |

#![deny(unsafe_code)]
#![allow(
    clippy::disallowed_methods,
    reason = "the clock, tasks and timers that it uses are the simulated ones"
)]

mod checkers;
mod checks;
mod client_go;
mod cluster;
pub mod entropy;
mod env;
mod faults;
mod keys;
mod minimize;
mod mutants;
mod plan;
mod progress;
mod random;
mod recorder;
mod report;
mod run;
mod score_table;
mod traffic;

pub use env::store::StoreKind;
pub use minimize::{Minimized, minimize};
pub use mutants::{Mutant, mutants};
pub use plan::{
    FIRST_BACKUP_SEED, FIRST_ETCD_SCENARIO_SEED, FIRST_ETCD_SEED, FIRST_FEED_SEED,
    FIRST_SCENARIO_SEED, FIRST_TENANT_SEED, FaultKind, Plan, Theme,
};
pub use report::{Found, Report};
pub use run::{run, run_until_violation};
pub use score_table::ScoreTable;

// For the binary.
#[doc(hidden)]
pub use {
    checkers::{CheckerProof, ProofMutant},
    plan::{FIRST_OPERATOR_SEED, Scenario, scenario_seed, workload_seed},
    run::run_until_reported,
};
