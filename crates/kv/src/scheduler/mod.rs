//! The scheduler runs commands against the local replicas.
//!
//! ```text
//!  read:   admit --> raise max_ts --> wait for in-memory locks --> snapshot (lease or ReadIndex) --> evaluate
//!  write:  admit --> latches --> snapshot --> evaluate --> propose --> applied --> release the latches
//! ```
//!
//! * `command`: the traits that commands implement.
//! * `admission`: the entry point. `budget`: the memory of a response.
//! * `authorization`: a user's rights and rate.
//! * `flow_control`: paces writes while compaction is behind.
//! * `relay`: serves client-go at a follower when it ignores the leader hint.
//! * `covering`: serves the raw keys that a covering region has beyond its range.
//! * `keyspaces`: keeps V1 keys and keyspaces apart.
//! * `timestamps`: validates timestamps, and raises and syncs `max_ts`. `safe_point`: checks against the GC safe point.
//! * `destroyed`: refuses transactions that began before their keys were destroyed.
//! * `snapshot`: snapshots for reads. `paged_scan`: long scans in steps. `disk_reads`: steps that wait for the disk.
//! * `read_index`: follower reads. `closed_ts`: stale reads at a closed timestamp.
//! * `read_check`: checks at a commit timestamp that what a transaction has read is unchanged.
//! * `one_round`: has all ranges do that between the evaluation of a 1PC and its proposal.
//! * `commit_wait`: lets a read wait for the in-flight commit that removes a lock.
//! * `latching`: acquires what a write holds. `write`: evaluates and proposes it. `parking`: parks it instead.
//! * `lock_wait`: waits for another transaction's lock, with deadlock detection.
//! * `one_shot`: runs the one-shot transactions that want the same keys as one write.

pub(crate) mod admission;
pub(crate) mod authorization;
pub(crate) mod budget;
mod closed_ts;
pub(crate) mod command;
pub(crate) mod commit_wait;
pub(crate) mod covering;
pub(crate) mod destroyed;
pub(crate) mod disk_reads;
pub(crate) mod flow_control;
pub(crate) mod keyspaces;
pub(crate) mod latching;
pub(crate) mod lock_wait;
pub(crate) mod one_round;
pub(crate) mod one_shot;
pub(crate) mod paged_scan;
pub(crate) mod parking;
pub(crate) mod read_check;
mod read_index;
pub(crate) mod relay;
mod safe_point;
pub(crate) mod snapshot;
mod timestamps;
pub(crate) mod write;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cribwork_multiraft::{MultiRaft, Replica};
use cribwork_mvcc::raw::expiry_ms;
use cribwork_proto::kvrpcpb::{Context, DiskFullOpt};
use cribwork_rpc::HybridClock;
use cribwork_rpc::admission::Admission;
use cribwork_types::mutant;
use cribwork_types::{
    ClusterId, FeatureLevel, RangeDescriptor, RangeId, Runtime, StoreId, Timestamp,
};
use parking_lot::Mutex;

use self::covering::RelayState;
use self::disk_reads::DiskReads;
use self::flow_control::FlowControl;
use self::keyspaces::KnownKeyspaces;
use self::one_round::RemoteReads;
use self::one_shot::OneShotGroups;
use self::read_index::ReadIndexBatcher;
use self::timestamps::SharedOracle;
use crate::concurrency::deadlines::Deadlines;
use crate::concurrency::latches::Latches;
use crate::concurrency::lock_waits::LockWaits;
use crate::concurrency::logs::Logs;
use crate::concurrency::max_ts::MaxTs;
use crate::concurrency::owners::Owners;
use crate::concurrency::parked::ParkedRows;
use crate::concurrency::pushed::Pushed;
use crate::concurrency::reservations::Reservations;
use crate::concurrency::span_locks::SpanLocks;
use crate::concurrency::waiters::Waiters;
use crate::metrics::KvMetrics;
use crate::parts::{KvLimits, KvParts, MessageLimits, RangeOps};
use crate::request::checks;
use crate::request::context::Target;
use crate::request::failure::Failure;
use crate::trace::Tracer;

/// The state that all commands of a store share.
pub(crate) struct Scheduler {
    pub(crate) store: StoreId,
    pub(crate) cluster: ClusterId,
    pub(crate) multi: MultiRaft,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) clock: Arc<HybridClock>,
    pub(crate) ranges: Arc<dyn RangeOps>,
    pub(crate) limits: KvLimits,
    pub(crate) batch_bytes_max: usize,
    pub(crate) metrics: KvMetrics,
    pub(crate) tracer: Arc<Tracer>,
    pub(crate) lock_waits: Arc<LockWaits>,
    pub(crate) latches: Arc<Latches>,
    pub(crate) parked: Arc<ParkedRows>,
    pub(crate) owners: Owners,
    pub(crate) reservations: Reservations,
    pub(crate) pushed: Pushed,
    /// Without it, a transaction that has read other ranges commits in two phases.
    pub(crate) remote_reads: OnceLock<Arc<dyn RemoteReads>>,
    spans: SpanLocks,
    one_shots: Arc<OneShotGroups>,
    logs: Logs,
    pub(crate) waiters: Arc<Waiters>,
    pub(crate) deadlines: Arc<Deadlines>,
    pub(crate) admission: Arc<Admission>,
    flow_control: FlowControl,
    relays: RelayState,
    pub(crate) keyspaces: KnownKeyspaces,
    /// Held by the long read that takes the next step.
    read_turn: tokio::sync::Mutex<()>,
    pub(crate) disk: DiskReads,
    ttl_values_written: AtomicU64,
    rows_written: AtomicU64,
    pub(crate) max_ts: Arc<MaxTs>,
    oracle: SharedOracle,
    pub(crate) read_indexes: Arc<ReadIndexBatcher>,
    /// The start timestamps and primaries of the abandoned async commits that are being recovered.
    pub(crate) recovering: Mutex<BTreeSet<(Timestamp, Bytes)>>,
}

impl Scheduler {
    pub(crate) fn new(
        parts: KvParts,
        messages: MessageLimits,
        admission: Arc<Admission>,
    ) -> Arc<Self> {
        let ranges = parts.ranges.clone();
        let runtime = parts.runtime.clone();
        let waiters = Arc::new(Waiters::default());
        let woken = waiters.clone();
        let deadlines = Arc::new(Deadlines::default());
        let noted = deadlines.clone();
        parts.multi.on_applied(move |batch| {
            woken.applied(batch);
            noted.applied(batch);
        });
        Arc::new(Self {
            tracer: Tracer::new(parts.store, runtime.clone(), parts.metrics.clone()),
            disk: DiskReads::new(runtime.clone(), parts.metrics.offloaded_reads.clone()),
            read_indexes: ReadIndexBatcher::new(
                ranges,
                runtime,
                parts.multi.clone(),
                parts.cluster,
                parts.metrics.index_questions.clone(),
            ),
            latches: Latches::new(parts.limits.latch_waiters_max),
            logs: Logs::new(parts.limits.latch_waiters_max),
            waiters,
            deadlines,
            store: parts.store,
            cluster: parts.cluster,
            multi: parts.multi,
            runtime: parts.runtime,
            clock: parts.clock,
            ranges: parts.ranges,
            lock_waits: parts.lock_waits,
            limits: parts.limits,
            batch_bytes_max: messages.batch_bytes_max,
            metrics: parts.metrics,
            parked: Arc::default(),
            owners: Owners::default(),
            reservations: Reservations::default(),
            pushed: Pushed::default(),
            remote_reads: OnceLock::new(),
            spans: SpanLocks::default(),
            one_shots: Arc::default(),
            admission,
            read_turn: tokio::sync::Mutex::default(),
            flow_control: FlowControl::default(),
            relays: RelayState::default(),
            keyspaces: KnownKeyspaces::default(),
            ttl_values_written: AtomicU64::new(0),
            rows_written: AtomicU64::new(0),
            max_ts: Arc::default(),
            oracle: SharedOracle::default(),
            recovering: Mutex::default(),
        })
    }

    /// Refuses a request for `what` until every node can serve it. A retry could otherwise be refused after a change of
    /// leader.
    pub(crate) fn require_level(&self, needed: FeatureLevel, what: &str) -> Result<(), Failure> {
        let unknown = || self.busy("the store has not learned the cluster's feature level yet");
        checks::level(self.multi.features().ok_or_else(unknown)?, needed, what)
    }

    /// Finds the replica that a request addresses, and checks the request's context.
    pub(crate) fn target(&self, context: Option<&Context>) -> Result<Target, Failure> {
        self.target_among(context, |range| self.multi.replica(range))
    }

    /// As [`Scheduler::target`], with the caller's own replica lookup.
    pub(crate) fn target_among(
        &self,
        context: Option<&Context>,
        find: impl FnOnce(RangeId) -> Option<Arc<Replica>>,
    ) -> Result<Target, Failure> {
        let target = Target::find(context, self.store, find)?;
        if let Some(context) = context {
            checks::context(context, self.cluster)?;
        }
        Ok(target)
    }

    /// Refuses new data for a range whose stores are out of disk space. As in TiKV, commands that free space or end a
    /// transaction skip this check and use the reserve.
    pub(crate) fn check_room(
        &self,
        range: &RangeDescriptor,
        context: Option<&Context>,
    ) -> Result<(), Failure> {
        if mutant!("full-after-all") {
            return Ok(());
        }
        let refused = DiskFullOpt::NotAllowedOnFull as i32;
        let from_reserve = context.is_some_and(|context| context.disk_full_opt != refused);
        Ok(self.multi.check_disk_space(range.id, from_reserve)?)
    }

    /// When a raw value expires that is written now with a TTL of `ttl_s` seconds; `None` if that is zero.
    pub(crate) fn expiry_ms(&self, ttl_s: u64) -> Option<u64> {
        let end_ms = expiry_ms(self.clock.latest_ms(), ttl_s)?;
        self.ttl_values_written.fetch_add(1, Ordering::Relaxed);
        Some(end_ms)
    }

    /// Number of raw values with a TTL that were written through this store since the process started.
    pub(crate) fn ttl_values_written(&self) -> u64 {
        self.ttl_values_written.load(Ordering::Relaxed)
    }

    /// Number of mutations that this store has proposed since the process started.
    pub(crate) fn rows_written(&self) -> u64 {
        self.rows_written.load(Ordering::Relaxed)
    }

    /// Drops the span locks, `max_ts` sync state and closed timestamps of ranges without a replica on this store.
    pub(crate) fn forget_departed_ranges(&self) {
        let is_local = |range| self.multi.replica(range).is_some();
        self.spans.retain(is_local);
        self.max_ts.retain(is_local);
        self.keyspaces.retain(is_local);
        self.waiters.sweep(self.runtime.now());
        self.reservations.remove_lapsed(self.runtime.now());
        self.read_indexes.closed.lock().retain(|range, _| is_local(*range));
    }
}
