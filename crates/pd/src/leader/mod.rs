//! The placement driver's state and logic: timestamps, ids, the range directory, store heartbeats and operators.
//!
//! The placement group (range 0) is an ordinary Raft group whose commands write the `meta` column family. Its leader,
//! the placement leader, caches the tables in memory. To change them, it computes the new rows, proposes them, and
//! updates the cache only after they are applied. If the outcome of a write is unknown, it drops the cache and loads it
//! again. Every node serves placement requests: it either leads, or forwards the request over one hop.
//!
//! | File | Role |
//! |---|---|
//! | `meta_storage` | Encoding of the rows in the `meta` column family |
//! | `settings` | Cluster settings |
//! | `rules` | Placement rules, and the splits at their bounds |
//! | `state` | The leader's in-memory state: loading it and changing it |
//! | `forward` | Forwarding of requests to the placement leader |
//! | `wall_clock` | Detection of a wrong wall clock |
//! | `oracle`, `tso`, `external_ts` | The timestamp oracle, and the external timestamp |
//! | `ids` | Allocation of store, range and replica ids |
//! | `register`, `heartbeat` | Store registration and store heartbeats |
//! | `restart_loops` | Recognises stores that keep restarting |
//! | `removal` | Forgets decommissioned stores |
//! | `heat_map` | Load by key and time, for the console |
//! | `features` | The cluster's feature level |
//! | `queries` | Lookups of ranges and stores |
//! | `view`, `plan` | The schedulers' copy of the cluster's state, and planning on it |
//! | `schedule` | Runs the schedulers of `cribwork-placement`, which create operators |
//! | `operator_controller` | Executes operators step by step |
//! | `merge` | Coordinates range merges |
//! | `scatter` | Tracks the ranges that are being scattered |
//! | `inconsistent_replicas` | Replaces replicas that failed a consistency check |
//! | `admin_ops`, `explain` | Operations that administrators request, and `cribwork explain` |
//! | `gc_safe_point`, `retention` | The GC safe point, and how long old versions are kept |
//! | `outages` | The pause of garbage collection after an outage |
//! | `watermark` | A timestamp that every range has reached |
//! | `sizes` | The sizes of ranges, which may be unknown |
//! | `cursors`, `cursor_eviction`, `cursor_room`, `cursor_metrics` | The change feed's named cursors |
//! | `backups` | What backup commands have reported |
//! | `risks` | Zones, holds, cursors and stores about which the health check warns |
//! | `restores` | When keys were restored from another cluster, for the change feed |
//! | `lineage` | The identity of the cluster's history |
//! | `security` | The stored security policy |
//! | `keyspaces` | The table of keyspaces |
//! | `deadlock` | The deadlock detector |
//! | `recovery` | Rewrites the tables in a loss-of-quorum recovery |
//! | `metrics` | Metrics |

mod admin_ops;
mod backups;
mod contact;
mod cursor_eviction;
mod cursor_metrics;
mod cursor_room;
mod cursors;
mod deadlock;
mod explain;
mod external_ts;
mod features;
mod forward;
mod gc_safe_point;
mod heartbeat;
mod heat_map;
mod ids;
mod inconsistent_replicas;
mod keyspaces;
mod lineage;
mod merge;
mod meta_storage;
mod metrics;
mod operator_controller;
mod oracle;
mod outages;
mod pauses;
mod plan;
mod queries;
mod range_growth;
mod recovery;
mod register;
mod removal;
mod restart_loops;
mod restores;
mod retention;
mod risks;
mod rules;
mod scatter;
mod schedule;
mod security;
mod settings;
mod sizes;
mod state;
#[cfg(test)]
pub(crate) mod tests;
mod tso;
mod view;
mod wall_clock;
mod watermark;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_multiraft::{MultiRaft, Replica};
use cribwork_placement::{BootstrapPlan, ReplicationFactor};
use cribwork_rpc::{AddressBook, HybridClock, PeerClients, ServerError};
use cribwork_types::{ClusterId, RangeId, Runtime, StoreId};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

pub use deadlock::DeadlockDetector;
pub(crate) use forward::forwarded;
pub use forward::{FORWARDED_METADATA, is_forwarded};
pub(crate) use keyspaces::KeyspaceTerm;
pub use metrics::PlacementMetrics;
#[doc(hidden)]
pub use outages::OUTAGE_HOLD;
pub use queries::{PollFindings, StoreSummary};
pub(crate) use queries::{RangeSummary, encoded};
pub use recovery::{MetaRecovery, RecoveredCluster};
pub use register::AWAITS_INIT;
#[doc(hidden)]
pub use settings::SPLIT_ROWS;
pub use settings::{SPLIT_LOAD, SPLIT_SIZE_BYTES};

use oracle::Oracle;
use state::LeaderState;

/// Tick interval while there is work in progress, such as operators or loading the tables.
const TICK: Duration = Duration::from_millis(100);
/// Tick interval while idle: the leader only renews its timestamp window and checks its stores. Well below half of the
/// window, so that a request rarely finds the window exhausted.
const IDLE_TICK: Duration = Duration::from_millis(500);

/// The dependencies of a [`PlacementDriver`].
pub struct PlacementDriverParts {
    /// This store.
    pub store: StoreId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The bootstrap plan: the first members of the placement group, and its initial rows.
    pub plan: BootstrapPlan,
    /// The node's Raft groups. On a member of the placement group, they include that group.
    pub multi: MultiRaft,
    /// Clock, randomness and tasks.
    pub runtime: Arc<dyn Runtime>,
    /// The node's clock, which observes every timestamp.
    pub clock: Arc<HybridClock>,
    /// The addresses of the other nodes.
    pub addresses: Arc<AddressBook>,
    /// Connections to them.
    pub peers: Arc<PeerClients>,
    /// Metrics, which the caller registers.
    pub metrics: PlacementMetrics,
}

struct Inner {
    parts: PlacementDriverParts,
    /// The replication factor of a new cluster, in place of the default.
    first_factor: Option<ReplicationFactor>,
    /// Present while this node is the placement leader.
    state: Mutex<Option<LeaderState>>,
    /// The oracle of that state, which timestamp requests reach without the state's lock.
    oracle: Mutex<Option<Oracle>>,
    /// The restart loops of this node's last term as the leader, until its next.
    former_loops: Mutex<restart_loops::RestartLoops>,
    /// When a wrong wall clock may next be logged, by the runtime clock.
    clock_error_at: Mutex<Duration>,
    /// Serialises changes to the tables.
    writing: Arc<tokio::sync::Mutex<()>>,
    /// Serialises large timestamp requests while they are paced.
    large_counts: tokio::sync::Mutex<()>,
    wake: Notify,
    /// The members of the placement group, as last reported by its leader.
    members: Mutex<Vec<StoreId>>,
    /// The store that last reported being the placement leader; 0 for none.
    reported_leader: AtomicU64,
    contact: contact::Contact,
    /// The lock waits that were reported to this node while it was the leader.
    waits: DeadlockDetector,
    /// Limits the open calls that report lock waits to a remote leader.
    wait_calls: Semaphore,
}

/// A node's placement driver. It serves requests if the node is the placement leader, and forwards them otherwise.
/// Cheap to clone.
#[derive(Clone)]
pub struct PlacementDriver {
    inner: Arc<Inner>,
}

impl PlacementDriver {
    /// Creates the driver and spawns its background task, which ends when the last clone is dropped.
    pub fn new(parts: PlacementDriverParts) -> Self {
        Self::with_first_factor(parts, None)
    }

    /// As [`Self::new`]. If this driver writes the cluster's initial rows, they set this replication factor.
    #[doc(hidden)]
    pub fn with_first_factor(
        parts: PlacementDriverParts,
        first_factor: Option<ReplicationFactor>,
    ) -> Self {
        let runtime = parts.runtime.clone();
        let members = Mutex::new(parts.plan.placement_members.clone());
        let driver = Self {
            inner: Arc::new(Inner {
                parts,
                first_factor,
                state: Mutex::new(None),
                oracle: Mutex::new(None),
                former_loops: Mutex::default(),
                clock_error_at: Mutex::default(),
                writing: Arc::default(),
                large_counts: tokio::sync::Mutex::new(()),
                wake: Notify::new(),
                members,
                reported_leader: AtomicU64::new(0),
                contact: contact::Contact::default(),
                waits: DeadlockDetector::default(),
                wait_calls: Semaphore::new(deadlock::CALLS_MAX),
            }),
        };
        let weak = Arc::downgrade(&driver.inner);
        runtime.spawn(Box::pin(async move {
            while let Some(inner) = weak.upgrade() {
                let driver = PlacementDriver { inner };
                driver.tick().await;
                driver.pause().await;
            }
        }));
        driver
    }

    /// Wakes the background task, for example because the placement leader may have changed.
    pub fn leader_changed(&self) {
        self.inner.wake.notify_one();
    }

    /// The cluster's id.
    pub fn cluster(&self) -> ClusterId {
        self.parts().cluster
    }

    pub(crate) fn parts(&self) -> &PlacementDriverParts {
        &self.inner.parts
    }

    fn replica(&self) -> Option<Arc<Replica>> {
        self.parts().multi.replica(RangeId::PLACEMENT)
    }

    /// The local replica of the placement group, if it is initialised.
    fn group_replica(&self) -> Option<Arc<Replica>> {
        self.replica().filter(|replica| replica.is_initialised())
    }

    /// The stores with a voter of the placement group, as far as this node knows.
    pub fn members(&self) -> Vec<StoreId> {
        match self.group_replica() {
            Some(group_replica) => {
                group_replica.descriptor().voters().map(|voter| voter.store).collect()
            }
            None => self.inner.members.lock().clone(),
        }
    }

    /// Records the placement leader and the group's members, from a heartbeat response.
    pub fn observe_leader(&self, leader: StoreId, members: Vec<StoreId>) {
        self.inner.reported_leader.store(leader.get(), Ordering::Relaxed);
        if !members.is_empty() {
            *self.inner.members.lock() = members;
        }
    }

    /// True if the local replica is the Raft leader of the placement group.
    pub(crate) fn serves(&self) -> bool {
        self.replica().is_some_and(|replica| replica.leads())
    }

    async fn pause(&self) {
        use cribwork_types::RuntimeExt;
        let busy = |state: &LeaderState| {
            !state.operators.is_empty() || !state.cool_downs.is_empty() || !state.merges.is_empty()
        };
        let pause = match (self.serves(), self.inner.state.lock().as_ref()) {
            (true, None) => TICK,
            (true, Some(state)) if busy(state) => TICK,
            _ => IDLE_TICK,
        };
        let _ = self.parts().runtime.timeout(pause, self.inner.wake.notified()).await;
    }

    /// Logs a failed write, at info level if it is routine: leadership is moving, or the node is stopping.
    fn log_failure(&self, what: &str, error: &ServerError) {
        match error.is_transient() || !self.serves() {
            true => tracing::info!(%error, "{what}"),
            false => tracing::warn!(%error, "{what}"),
        }
    }

    /// Runs the periodic work that is due.
    async fn tick(&self) {
        self.check_clock();
        self.report_cursors();
        if !self.serves() {
            self.parts().metrics.slow_disks.set(0);
            if self.drop_state() {
                tracing::info!("this node is no longer the placement leader");
            }
            return;
        }
        if !self.leads() {
            if let Err(error) = self.take_over().await {
                self.log_failure("cannot take over as placement leader yet", &error);
                return;
            }
            tracing::info!("this node is now the placement leader");
        }
        if let Err(error) = self.renew_window().await {
            self.log_failure("cannot extend the timestamp window", &error);
        }
        if let Err(error) = self.grow_ranges().await {
            self.log_failure("cannot store the limits of ranges", &error);
        }
        self.advance_gc().await;
        self.drive_merges();
        self.split_at_rule_bounds();
        self.schedule();
    }
}
