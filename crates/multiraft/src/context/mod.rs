//! [`StoreContext`]: the services that all replicas of a store share. Nothing here refers to a replica.
//!
//! * [`parts`]: what the server provides.
//! * [`pending_rpcs`]: requests that await a response. [`append_budget`]: their bytes, for each peer.
//! * [`budget`]: counts bytes against a limit.
//! * [`round_trips`], [`lease_extension`]: the distance to each peer, and the timeouts and leases that follow it.
//! * [`group_commit`]: starts the proposal batches of all ranges together.
//! * [`election_limiter`]: the limit on concurrent elections.
//! * [`disk_usage`]: which stores have full disks.
//! * [`stages`]: the progress of the store's own work, and its condition.
//! * [`journal`]: recent commits and current locks, for change feeds.
//! * [`events`]: recent elections, splits and other events, for the console.
//! * [`range_sets`]: snapshot installations in flight, and inconsistent replicas.
//! * [`quiesce_policy`], [`scan`]: when replicas quiesce, and how often all of them are scanned.

pub(crate) mod append_budget;
pub(crate) mod budget;
pub(crate) mod disk_usage;
pub(crate) mod election_limiter;
pub(crate) mod events;
pub(crate) mod group_commit;
pub(crate) mod journal;
mod lease_extension;
pub(crate) mod parts;
pub(crate) mod pending_rpcs;
pub(crate) mod quiesce_policy;
pub(crate) mod range_sets;
pub(crate) mod round_trips;
pub(crate) mod scan;
pub(crate) mod stages;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use cribwork_engine::{Engine, LogWriter};
use cribwork_transport::{Class, Message};
use cribwork_types::mutant;
use cribwork_types::{Feature, FeatureLevel, RangeId, ReplicaId, Runtime, StoreId};
use dashmap::DashMap;
use parking_lot::Mutex;

use crate::context::budget::Budget;
use crate::context::disk_usage::DiskUsages;
use crate::context::election_limiter::ElectionLimiter;
use crate::context::events::Events;
use crate::context::group_commit::GroupCommit;
use crate::context::journal::Journal;
use crate::context::lease_extension::LeaseExtension;
use crate::context::parts::{NodeParts, Sender};
use crate::context::pending_rpcs::PendingRpcs;
use crate::context::quiesce_policy::QuiescePolicy;
use crate::context::range_sets::{InconsistentReplicas, Installations};
use crate::context::round_trips::RoundTrips;
use crate::context::stages::Stages;
use crate::lease::liveness::Liveness;
use crate::lease::support::Support;
use crate::log::EntryCaches;
use crate::metrics::MultiRaftMetrics;
use crate::observer::Observer;
use crate::options::{ENTRY_CACHES_BYTES_MAX, MultiRaftOptions};

type OnApplied = Box<dyn Fn(&cribwork_types::WriteBatch) + Send + Sync>;

/// The services that all replicas of a store share.
pub(crate) struct StoreContext {
    pub(crate) options: MultiRaftOptions,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) writer: LogWriter,
    pub(crate) caches: Arc<EntryCaches>,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) observer: Arc<dyn Observer>,
    pub(crate) metrics: MultiRaftMetrics,
    pub(crate) liveness: Liveness,
    pub(crate) support: Support,
    pub(crate) quiesce: QuiescePolicy,
    pub(crate) rpcs: PendingRpcs,
    append_budgets: DashMap<StoreId, append_budget::PeerBudgets>,
    /// [`crate::RaftMemory`] describes these three.
    pub(crate) instances: Budget,
    pub(crate) incoming_entries: Budget,
    pub(crate) apply_backlog: Budget,
    /// Rows of incoming snapshots that wait to be written. Flow control limits them, for each snapshot.
    pub(crate) staged_snapshots: Budget,
    /// The logs of all replicas, on disk.
    pub(crate) logs: Budget,
    /// True while grown instances are being replaced.
    pub(crate) is_replacing: AtomicBool,
    pub(crate) round_trips: RoundTrips,
    pub(crate) lease_extension: LeaseExtension,
    pub(crate) group_commit: Arc<GroupCommit>,
    pub(crate) elections: ElectionLimiter,
    pub(crate) disks: DiskUsages,
    /// Sees each apply batch once readers can.
    pub(crate) on_applied: OnceLock<OnApplied>,
    pub(crate) stages: Stages,
    pub(crate) installations: Installations,
    pub(crate) events: Events,
    pub(crate) journal: Journal,
    pub(crate) inconsistent: InconsistentReplicas,
    /// A random number that identifies this run of the process in proposals and liveness heartbeats.
    pub(crate) incarnation: u64,
    /// True if the known leader of some range has changed since the ticker last checked.
    leaders_changed: AtomicBool,
    /// The last read of any range, in milliseconds of the runtime clock.
    last_read_ms: AtomicU64,
    /// The [`FeatureLevel`] that all stores are known to support, plus one; 0 until it is known.
    features: AtomicU32,
    /// The ranges whose replicas have a Raft instance that is not resting.
    active: Mutex<BTreeSet<RangeId>>,
    /// Stores that hold members of local ranges, or have sent a liveness heartbeat.
    peers: Mutex<BTreeSet<StoreId>>,
    sender: OnceLock<Arc<dyn Sender>>,
    next_number: AtomicU64,
    started_at: Duration,
    stopping: AtomicBool,
}

impl StoreContext {
    pub(crate) fn new(options: MultiRaftOptions, parts: NodeParts) -> Arc<Self> {
        let incarnation = parts.runtime.random_u64();
        let (clock, writer) = (|| parts.runtime.clone(), parts.writer.clone());
        Arc::new(Self {
            liveness: Liveness::new(options.store, incarnation, options.liveness_timeout, clock()),
            support: Support::new(incarnation, options.lease, options.safe_lease(), clock()),
            group_commit: GroupCommit::new(clock(), Box::new(move || writer.next_sync())),
            elections: ElectionLimiter::new(options.elections_max),
            caches: Arc::new(EntryCaches::new(
                options.tail_cache_bytes_max,
                ENTRY_CACHES_BYTES_MAX,
            )),
            journal: Journal::new(parts.engine.clone(), clock()),
            events: Events::new(clock()),
            started_at: parts.runtime.now(),
            options,
            engine: parts.engine,
            writer: parts.writer,
            runtime: parts.runtime,
            observer: parts.observer,
            metrics: parts.metrics,
            quiesce: QuiescePolicy::default(),
            rpcs: PendingRpcs::new(incarnation),
            append_budgets: DashMap::new(),
            instances: Budget::default(),
            incoming_entries: Budget::default(),
            apply_backlog: Budget::default(),
            staged_snapshots: Budget::default(),
            logs: Budget::default(),
            is_replacing: AtomicBool::new(false),
            round_trips: RoundTrips::default(),
            lease_extension: LeaseExtension::default(),
            disks: DiskUsages::default(),
            on_applied: OnceLock::new(),
            stages: Stages::default(),
            installations: Installations::default(),
            inconsistent: InconsistentReplicas::default(),
            incarnation,
            leaders_changed: AtomicBool::new(true),
            last_read_ms: AtomicU64::new(0),
            features: AtomicU32::new(0),
            active: Mutex::default(),
            peers: Mutex::default(),
            sender: OnceLock::new(),
            next_number: AtomicU64::new(1),
            stopping: AtomicBool::new(false),
        })
    }

    /// The runtime clock in milliseconds.
    pub(crate) fn now_ms(&self) -> u64 {
        self.runtime.now().as_millis() as u64
    }

    /// Connects the store to its peers. Returns false if it is already connected.
    pub(crate) fn connect(&self, sender: Arc<dyn Sender>) -> bool {
        self.sender.set(sender).is_ok()
    }

    /// Stops the ticker and the watchdog, and prevents new Raft instances.
    pub(crate) fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        self.stages.stopped.notify_one();
    }

    /// Makes [`Self::next_number`] return only numbers above `number`.
    pub(crate) fn skip_numbers_through(&self, number: u64) {
        self.next_number.fetch_max(number + 1, Ordering::Relaxed);
    }

    pub(crate) fn raise_features(&self, level: FeatureLevel) {
        self.features.fetch_max(level.0.saturating_add(1), Ordering::Relaxed);
    }

    /// Makes the next tick scan all replicas for missing leaders.
    pub(crate) fn note_leader_change(&self) {
        self.leaders_changed.store(true, Ordering::Release);
    }

    /// Returns whether a leader has changed since the last call.
    pub(crate) fn take_leader_change(&self) -> bool {
        self.leaders_changed.swap(false, Ordering::AcqRel)
    }

    pub(crate) fn note_read(&self, now_ms: u64) {
        self.last_read_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Records that the replica of `range` has a Raft instance.
    pub(crate) fn note_active(&self, range: RangeId) {
        self.active.lock().insert(range);
        self.metrics.live_replicas.inc();
    }

    /// Records that the Raft instance of `range` is closed.
    pub(crate) fn note_inactive(&self, range: RangeId) {
        self.active.lock().remove(&range);
        self.metrics.live_replicas.dec();
    }

    /// Takes the instance of `range` out of the periodic scans while it rests, or puts it back.
    pub(crate) fn set_scanned(&self, range: RangeId, is_scanned: bool) {
        match is_scanned {
            true => self.active.lock().insert(range),
            false => self.active.lock().remove(&range),
        };
    }

    /// Maps the ranges that have a Raft instance that is not resting, in id order, while the set is locked.
    pub(crate) fn map_active<T>(&self, find: impl FnMut(RangeId) -> Option<T>) -> Vec<T> {
        self.active.lock().iter().copied().filter_map(find).collect()
    }

    /// False if the message could not be queued.
    pub(crate) fn send(&self, to: StoreId, class: Class, message: Message) -> bool {
        self.sender.get().is_some_and(|sender| sender.send(to, class, message).is_ok())
    }

    /// The store liveness heartbeat for `peer`.
    pub(crate) fn liveness_heartbeat(&self, peer: StoreId) -> Bytes {
        self.liveness.heartbeat(self.support.heartbeat(peer))
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// True for one lease after the process starts. Vote leases granted before the start are forgotten, so the store
    /// neither votes nor campaigns in that time.
    pub(crate) fn within_first_lease(&self) -> bool {
        let age = self.runtime.now().saturating_sub(self.started_at);
        age < self.options.lease + self.lease_extension.before_start()
            && !mutant!("promise-forgotten")
    }

    /// True if every store of the cluster can read what `feature` writes.
    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features().is_some_and(|level| level.has(feature))
    }

    /// The cluster's feature level, once this process has learned it.
    pub(crate) fn features(&self) -> Option<FeatureLevel> {
        self.features.load(Ordering::Relaxed).checked_sub(1).map(FeatureLevel)
    }

    /// True if a read was served recently, so that there may be leader leases to renew.
    pub(crate) fn served_reads_lately(&self) -> bool {
        let at = self.last_read_ms.load(Ordering::Relaxed);
        let now = self.runtime.now().as_millis() as u64;
        at != 0 && now.saturating_sub(at) <= self.options.read_activity.as_millis() as u64
    }

    pub(crate) fn peers(&self) -> Vec<StoreId> {
        self.peers.lock().iter().copied().collect()
    }

    pub(crate) fn note_peer(&self, store: StoreId) {
        if store != self.options.store {
            self.peers.lock().insert(store);
        }
    }

    /// True if `store` or this store has been removed from the cluster.
    pub(crate) fn is_former_peer(&self, store: StoreId) -> bool {
        self.sender.get().is_some_and(|sender| sender.is_former_peer(store))
            && !mutant!("removed-store-stays-peer")
    }

    /// Drops all that is kept about each former peer, once the support that it was promised has lapsed. Returns those
    /// peers.
    pub(crate) fn forget_former_peers(&self) -> Vec<StoreId> {
        let mut former = self.peers();
        former.retain(|it| self.is_former_peer(*it) && self.support.given_to(*it).is_none());
        for store in &former {
            self.peers.lock().remove(store);
            self.liveness.forget(*store);
            self.support.forget(*store);
            self.round_trips.forget(*store);
            self.rpcs.forget(*store);
            self.append_budgets.remove(store);
        }
        former
    }

    pub(crate) fn send_discovery(&self, to: StoreId, kind: u8, payload: Bytes) {
        let (range, no_replica) = (RangeId::PLACEMENT, ReplicaId(0));
        let message = Message { range, from: no_replica, to: no_replica, kind, call: 0, payload };
        self.send(to, Class::Control, message);
    }
}
