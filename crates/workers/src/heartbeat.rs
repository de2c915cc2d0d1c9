//! The store heartbeat. A store reports its ranges to the placement leader as soon as they change, and sends a
//! heartbeat every second otherwise. The response carries operators and cluster settings.
//!
//! ```text
//!  replicas --Observer--> ReportQueue --10 ms--> HeartbeatSender --Heartbeat--> placement leader
//!  replicas <--leadership transfer------------------------------- operators ---'
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_engine::LogWriter;
use cribwork_engine::summary::Size;
use cribwork_etcd::{EtcdService, Settings};
use cribwork_kv::trace::Tracer;
use cribwork_multiraft::{MultiRaft, Replica, scan_interval};
use cribwork_pd::PlacementDriver;
use cribwork_placement::StoreState;
use cribwork_proto::cribwork::admin::{
    DoubtfulReplica, HeartbeatRequest, HeartbeatResponse, NodeInfo, Operator, RangeReport,
    ReportDifferingRequest, operator,
};
use cribwork_proto::cribwork::monitor::BlockingTransaction;
use cribwork_rpc::records::NodeRecords;
use cribwork_rpc::{AddressBook, HybridClock, ServerError, StoreInfo};
use cribwork_security::Guard;
use cribwork_types::{
    ClusterId, FeatureLevel, RangeDescriptor, RangeId, ReplicaId, Runtime, RuntimeExt, StoreId,
    Timestamp,
};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::busiest_ranges::BusiestRange;
use super::disk_usage::DiskMonitor;
use super::first_level::FirstLevel;
use super::gc::Collector;
use super::load_split::LoadSplitter;
use super::range_sizes::{self, RangeSizes};
use super::report_queue::ReportQueue;
use super::split_check::SplitChecker;
use super::stale_replicas::StaleReplicaCheck;
use crate::scan::scan;

/// Interval between heartbeats while nothing changes.
const PERIOD: Duration = Duration::from_secs(1);
/// Changes within this window share a heartbeat. When a node dies, its ranges change leaders in bursts.
const COALESCE: Duration = Duration::from_millis(10);
/// Backoff after a failed heartbeat, and the interval until the cluster's feature level is known.
const RETRY: Duration = Duration::from_millis(100);
/// How long a response counts as evidence of which store is the placement leader.
const LEADER_HINT_TTL: Duration = Duration::from_secs(5);
/// With up to this many replicas, every heartbeat scans all of them, however soon it follows the last.
const FEW_REPLICAS: usize = 1000;
/// Writing a row takes about this many bytes or more.
const ROW_BYTES_MIN: u64 = 16;
/// Maximum number of concurrent operators. The placement leader resends those that were skipped.
const OPERATORS_MAX: usize = 32;
/// The message for a decommissioned store; it follows the store's name.
pub const DECOMMISSIONED: &str = "was decommissioned and receives no more data: stop this \
     node, or restart it with an empty data directory to join as a new store";

/// The result of the last scan of all replicas.
#[derive(Clone, Copy, Default)]
struct ReplicaScan {
    /// Time of the scan, by the runtime clock. `None` forces a scan in the next heartbeat.
    at: Option<Duration>,
    leaders: u64,
    replicas: u64,
}

impl ReplicaScan {
    /// Rate-limits scans. During elections, heartbeats are milliseconds apart, and a store with 10,000 replicas would
    /// do little but scan them. On an idle store, scans would also be most of the work.
    fn is_due(&self, now: Duration, replicas: usize) -> bool {
        let rest = scan_interval(PERIOD, replicas);
        replicas <= FEW_REPLICAS || self.at.is_none_or(|at| now >= at + rest)
    }
}

/// Dependencies of a [`HeartbeatSender`].
pub struct HeartbeatParts {
    pub cluster: ClusterId,
    pub store: StoreInfo,
    pub incarnation: u64,
    pub queue: Arc<ReportQueue>,
    pub multi: MultiRaft,
    pub pd: PlacementDriver,
    pub addresses: Arc<AddressBook>,
    pub sizes: Arc<RangeSizes>,
    pub split_checker: Arc<SplitChecker>,
    pub load_splitter: Arc<LoadSplitter>,
    pub collector: Arc<Collector>,
    pub disk: Arc<DiskMonitor>,
    pub writer: LogWriter,
    pub records: Arc<NodeRecords>,
    pub guard: Arc<Guard>,
    pub runtime: Arc<dyn Runtime>,
    pub clock: Arc<HybridClock>,
    pub etcd: EtcdService,
    pub tracer: Arc<Tracer>,
}

/// Sends store heartbeats and applies the responses.
pub struct HeartbeatSender {
    parts: HeartbeatParts,
    /// Store id of the placement leader; 0 if unknown.
    placement_leader: AtomicU64,
    /// Time of the last response in milliseconds, by the runtime clock; 0 before the first.
    responded_ms: AtomicU64,
    /// Ranges with a leadership transfer in flight.
    transferring: Mutex<BTreeSet<RangeId>>,
    /// Ranges last reported as led by this store.
    led: Mutex<BTreeSet<RangeId>>,
    /// The address book, as this process has last persisted it.
    saved_stores: Mutex<Vec<StoreInfo>>,
    /// Chooses the replicas whose membership the placement leader is asked to confirm.
    stale_check: Mutex<StaleReplicaCheck>,
    /// The inconsistent replicas that the placement leader last reported.
    inconsistent: Mutex<Vec<ReportDifferingRequest>>,
    /// This store's state according to the placement leader; `None` before the first response.
    state: Mutex<Option<StoreState>>,
    scan: Mutex<ReplicaScan>,
    /// The version of the placement leader's security policy; the maximum before the first response.
    leader_policy: AtomicU64,
    first_level: FirstLevel,
}

impl HeartbeatSender {
    pub fn new(parts: HeartbeatParts) -> Arc<Self> {
        Arc::new(Self {
            parts,
            placement_leader: AtomicU64::new(0),
            responded_ms: AtomicU64::new(0),
            transferring: Mutex::default(),
            led: Mutex::default(),
            saved_stores: Mutex::default(),
            stale_check: Mutex::default(),
            inconsistent: Mutex::default(),
            state: Mutex::default(),
            scan: Mutex::default(),
            leader_policy: AtomicU64::new(u64::MAX),
            first_level: FirstLevel::default(),
        })
    }

    /// The placement leader's store, if it has responded recently.
    pub fn placement_leader(&self) -> Option<StoreId> {
        let age = self.now_ms().saturating_sub(self.responded_ms.load(Ordering::Acquire));
        match self.placement_leader.load(Ordering::Acquire) {
            0 => None,
            _ if age > LEADER_HINT_TTL.as_millis() as u64 => None,
            store => Some(StoreId(store)),
        }
    }

    /// This store's state, as last reported by the placement leader.
    pub fn state(&self) -> Option<StoreState> {
        *self.state.lock()
    }

    /// The oldest live transaction that keeps a range from being reported as free of old locks.
    pub fn blocking_transaction(&self) -> Option<BlockingTransaction> {
        self.parts.collector.blocking_transaction()
    }

    /// Fills in the disk figures that heartbeats carry.
    pub fn describe_disk(&self, node: &mut NodeInfo) {
        node.used_bytes = self.parts.sizes.used_bytes();
        node.capacity_bytes = self.parts.disk.space().capacity_bytes;
        node.disk_full = self.parts.disk.is_full();
    }

    /// The busiest ranges that this store leads, busiest first.
    pub fn busiest_ranges(&self) -> Vec<BusiestRange> {
        self.parts.load_splitter.busiest()
    }

    pub fn disk(&self) -> &DiskMonitor {
        &self.parts.disk
    }

    /// The numbers of leaders and of replicas at the last scan.
    pub fn replica_counts(&self) -> (u64, u64) {
        let scan = self.scan.lock();
        (scan.leaders, scan.replicas)
    }

    /// The size estimates that heartbeats carry.
    pub fn sizes(&self) -> &Arc<RangeSizes> {
        &self.parts.sizes
    }

    /// True if this store has been decommissioned.
    pub fn is_decommissioned(&self) -> bool {
        *self.state.lock() == Some(StoreState::Decommissioned)
    }

    /// Notifies the local placement driver of every leader change in the placement group. Runs until `stop`.
    pub async fn watch_placement(self: Arc<Self>, stop: CancellationToken) {
        loop {
            // Notify before waiting: this store may have become the leader before the task started.
            self.parts.pd.leader_changed();
            tokio::select! {
                () = stop.cancelled() => return,
                () = self.parts.queue.placement_changed() => {}
            }
        }
    }

    /// Sends heartbeats. Runs until `stop`.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let heartbeats = async {
            let mut full = true;
            let mut failures = 0u64;
            loop {
                // A stuck store is down for the placement driver too, which replaces its replicas if that lasts.
                let multi = &self.parts.multi;
                while multi.is_withdrawn() && !multi.replicas().iter().any(|it| it.leads()) {
                    self.parts.runtime.sleep(RETRY).await;
                }
                match self.send_heartbeat(full).await {
                    Ok(want_full) => {
                        full = want_full;
                        failures = 0;
                        self.wait(full).await;
                    }
                    Err(error) => {
                        failures += 1;
                        // Do not log the few failures that an election causes.
                        if failures % 50 == 10 {
                            tracing::warn!(%error, failures, "the placement leader does not respond");
                        }
                        self.parts.runtime.sleep(RETRY).await;
                    }
                }
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = heartbeats => {}
        }
    }

    /// Waits for a change or the next period, then for [`COALESCE`]. If `urgent`, waits only for the latter.
    async fn wait(&self, urgent: bool) {
        let runtime = &self.parts.runtime;
        if !urgent {
            let period = if self.parts.multi.features().is_some() { PERIOD } else { RETRY };
            let _ = runtime.timeout(period, self.parts.queue.woken()).await;
        }
        runtime.sleep(COALESCE).await;
    }

    /// Sends one heartbeat. Returns true if the next one must report all ranges.
    async fn send_heartbeat(self: &Arc<Self>, full: bool) -> Result<bool, ServerError> {
        self.queue_changed_ranges().await;
        let changed = self.parts.queue.take();
        let replicas = self.parts.multi.replicas().len();
        let visits_all = full || self.scan.lock().is_due(self.parts.runtime.now(), replicas);
        let visited = if visits_all { replicas } else { changed.len() };
        let (sender, queued) = (self.clone(), changed.clone());
        let build = move || sender.request(full, &queued);
        let (request, reported) = scan(&*self.parts.runtime, visited, build).await;
        match self.parts.pd.heartbeat(request).await {
            Ok(mut response) => {
                self.apply_policy(&mut response);
                let mut led = self.led.lock();
                for (range, is_leader) in reported {
                    match is_leader {
                        true => led.insert(range),
                        false => led.remove(&range),
                    };
                }
                drop(led);
                Ok(self.apply_response(response, full))
            }
            Err(error) => {
                self.parts.queue.requeue(changed);
                self.scan.lock().at = None;
                Err(error)
            }
        }
    }

    /// Builds a heartbeat. Also returns each reported range, and whether this store claims to lead it.
    fn request(
        &self,
        full: bool,
        changed: &BTreeSet<RangeId>,
    ) -> (HeartbeatRequest, Vec<(RangeId, bool)>) {
        let parts = &self.parts;
        let (scan, doubtful) = self.scan();
        let (ranges, reported) = self.reports(full, changed);
        let sync_time = parts.writer.sync_time(parts.runtime.now());
        let policy = parts.guard.policy();
        let is_newer = policy.version > self.leader_policy.load(Ordering::Relaxed);
        let request = HeartbeatRequest {
            policy_version: policy.version,
            policy: is_newer.then(|| (*policy).clone()),
            cluster_id: parts.cluster.get(),
            store: parts.store.id.get(),
            address: parts.store.address.clone(),
            http: parts.store.http.clone(),
            zone: parts.store.zone.clone(),
            used_bytes: parts.sizes.used_bytes(),
            capacity_bytes: parts.disk.space().capacity_bytes,
            disk_full: parts.disk.is_full(),
            disk_spent: parts.disk.is_spent(),
            disk_low: parts.disk.is_threatened_by(parts.sizes.used_bytes()),
            sync_ms: sync_time.map(|took| took.as_millis() as u64),
            resigned_for_ms: parts.multi.resigned_for().as_millis() as u64,
            wrong_clock: parts.pd.has_wrong_clock(),
            feature_level: FeatureLevel::OWN.0,
            full,
            ranges,
            incarnation: parts.incarnation,
            leaders: scan.leaders,
            replicas: scan.replicas,
            doubtful,
            served: parts.load_splitter.take_served(),
            differing: if full { self.inconsistent.lock().clone() } else { Vec::new() },
        };
        (request, reported)
    }

    /// Reports all ranges if `full`; otherwise the `changed` ones that this store leads or last reported leading.
    fn reports(
        &self,
        full: bool,
        changed: &BTreeSet<RangeId>,
    ) -> (Vec<RangeReport>, Vec<(RangeId, bool)>) {
        let multi = &self.parts.multi;
        let replicas: Vec<Arc<Replica>> = match full {
            true => multi.replicas().to_vec(),
            false => changed.iter().filter_map(|range| multi.replica(*range)).collect(),
        };
        let led = self.led.lock();
        let (mut ranges, mut reported) = (Vec::new(), Vec::new());
        for replica in replicas.iter().filter(|replica| is_reported(replica)) {
            let range = replica.range_id();
            let report = self.report(replica);
            // Followers do not report changes: their leader does.
            if full || report.is_leader || led.contains(&range) {
                reported.push((range, report.is_leader));
                ranges.push(report);
            }
        }
        (ranges, reported)
    }

    /// Counts replicas and leaders, and picks the replicas to check for staleness. If the next scan is not due, returns
    /// the last counts and no replicas.
    fn scan(&self) -> (ReplicaScan, Vec<DoubtfulReplica>) {
        let (all, now) = (self.parts.multi.replicas(), self.parts.runtime.now());
        let mut last = self.scan.lock();
        if !last.is_due(now, all.len()) {
            return (*last, Vec::new());
        }
        *last = ReplicaScan { at: Some(now), ..ReplicaScan::default() };
        for replica in all.iter().filter(|replica| is_reported(replica)) {
            last.replicas += 1;
            last.leaders += u64::from(replica.leads());
        }
        (*last, self.replicas_to_check(&all))
    }

    fn replicas_to_check(&self, all: &[Arc<Replica>]) -> Vec<DoubtfulReplica> {
        let (mut suspect, mut routine) = (BTreeSet::new(), BTreeSet::new());
        for replica in all {
            match replica.is_initialised() && replica.has_live_leader() {
                false => suspect.insert(replica.range_id()),
                // This includes leaders: one that was deposed and removed while quiesced learns it in no other way.
                true => routine.insert(replica.range_id()),
            };
        }
        let chosen = self.stale_check.lock().next(suspect, &routine);
        let report = |replica: &Arc<Replica>| DoubtfulReplica {
            range: replica.range_id().get(),
            replica: replica.replica_id().get(),
            conf_ver: replica.descriptor().epoch.conf_ver,
            version: replica.descriptor().epoch.version,
            start: replica.merge_key(),
        };
        all.iter().filter(|replica| chosen.contains(&replica.range_id())).map(report).collect()
    }

    /// Applies a heartbeat response. Returns true if the next heartbeat must report all ranges.
    fn apply_response(self: &Arc<Self>, response: HeartbeatResponse, was_full: bool) -> bool {
        self.parts.collector.observe(&response);
        if let Some(settings) = etcd_settings(&response) {
            self.parts.etcd.configure(settings);
        }
        // Record the state before the leader, so that a decommissioned store never appears ready.
        if let Some(own) = response.stores.iter().find(|it| it.id == self.parts.store.id.get()) {
            self.note_state(StoreInfo::state_named(&own.state));
        }
        // Also before the leader, so that a node that has lost its data knows of its old store when it becomes ready.
        self.adopt_stores(response.stores.into_iter().map(StoreInfo::from).collect());
        let leader = response.placement_leader_store;
        let before = self.placement_leader.swap(leader, Ordering::AcqRel);
        self.responded_ms.store(self.now_ms().max(1), Ordering::Release);
        let members = response.placement_members.iter().copied().map(StoreId).collect();
        self.parts.pd.observe_leader(StoreId(leader), members);
        self.parts.clock.observe(Timestamp::new(response.tso_physical_ms, 0));
        // An idle oracle catches up with its clock at the next request.
        self.parts.clock.observe_oracle(response.tso_physical_ms.max(response.time_ms));
        self.parts.pd.observe_leader_time(StoreId(leader), response.time_ms);
        for descriptor in response.gone {
            match RangeDescriptor::decode(descriptor) {
                Ok(now) => drop(self.parts.multi.remove_if_stale(&now)),
                Err(error) => {
                    tracing::warn!(%error, "the placement leader sent a malformed descriptor")
                }
            }
        }
        for merged in response.merged {
            match RangeDescriptor::decode(merged.descriptor) {
                Ok(now) => drop(self.parts.multi.remove_if_merged(RangeId(merged.range), &now)),
                Err(error) => {
                    tracing::warn!(%error, "the placement leader sent a malformed descriptor")
                }
            }
        }
        let limit = Size { bytes: response.split_size_bytes, rows: response.split_rows };
        self.parts.split_checker.set_limits(limit);
        if let Some(load) = response.split_load {
            self.parts.load_splitter.set_limit(load);
        }
        self.adopt_level(FeatureLevel(response.feature_level));
        self.parts.disk.set_reserve(response.disk_reserve_bytes);
        self.parts.etcd.set_disk_low(self.parts.disk.is_low() || !response.full_stores.is_empty());
        self.parts.multi.set_full_stores(response.full_stores.into_iter().map(StoreId).collect());
        if let Some(after) = response.cold_after_ms {
            self.parts.multi.set_quiesce_after(Duration::from_millis(after));
        }
        if let Some(slow) = response.slow_sync_ms {
            self.parts.multi.set_slow_limit(Duration::from_millis(slow));
        }
        if let Some(slow) = response.slow_request_ms {
            self.parts.tracer.set_slow_threshold(Duration::from_millis(slow));
        }
        // A new placement leader's list is incomplete until it has received this store's full heartbeat.
        if !response.want_full {
            self.quarantine(response.differing);
        }
        self.execute(response.operators);
        response.want_full || (leader != before && !was_full)
    }

    /// Updates the address book, from which the transport and the Raft groups learn of removed stores.
    fn adopt_stores(&self, listed: Vec<StoreInfo>) {
        let HeartbeatParts { addresses, clock, pd, records, store, .. } = &self.parts;
        let before = addresses.members();
        addresses.adopt_list(store.id, listed);
        for removed in before.iter().filter(|it| addresses.is_removed(it.id)) {
            clock.forget_peer(removed.id);
            pd.disconnect(&removed.address);
        }
        // The placement leader has entered a new store in its address book before any heartbeat lists it.
        let all = addresses.all();
        let mut saved = self.saved_stores.lock();
        if *saved != all {
            match records.save_stores(&all) {
                Ok(()) => *saved = all,
                Err(error) => {
                    tracing::warn!(%error, "cannot persist the addresses of other stores")
                }
            }
        }
    }

    fn adopt_level(&self, level: FeatureLevel) {
        // A store with a full disk must still serve deletions. The next heartbeat tries again.
        if let Err(error) = self.parts.records.require_level(level) {
            tracing::warn!(%error, "cannot record the feature level in the data directory");
        }
        if self.first_level.accepts(level, self.parts.runtime.now()) {
            self.parts.multi.set_features(level);
        }
    }

    fn apply_policy(&self, response: &mut HeartbeatResponse) {
        self.leader_policy.store(response.policy_version, Ordering::Relaxed);
        if let Some(policy) = response.policy.take()
            && let Err(error) = self.parts.guard.install(&self.parts.records, policy)
        {
            tracing::error!(%error, "cannot store the security policy");
        }
    }

    fn note_state(&self, state: StoreState) {
        let mut known = self.state.lock();
        let (store, before) = (self.parts.store.id, known.replace(state));
        if state == StoreState::Decommissioned && before != Some(state) {
            match before {
                None => tracing::error!(%store, "this store {DECOMMISSIONED}"),
                Some(_) => {
                    tracing::info!(%store, "this store has left the cluster: the node can be stopped")
                }
            }
        }
    }

    /// Replaces the set of inconsistent replicas. Exactly these serve no reads.
    fn quarantine(&self, differing: Vec<ReportDifferingRequest>) {
        let replica = |it: &ReportDifferingRequest| (RangeId(it.range), ReplicaId(it.replica));
        self.parts.multi.set_inconsistent(differing.iter().map(replica).collect());
        *self.inconsistent.lock() = differing;
    }

    /// Runs the placement leader's operators, each in its own task.
    pub fn execute(self: &Arc<Self>, operators: Vec<Operator>) {
        for operator in operators {
            let Some(operator::Step::TransferLeader(transfer)) = operator.step else {
                tracing::warn!("ignoring an operator step that this build does not support");
                continue;
            };
            let (range, to) = (RangeId(transfer.range), StoreId(transfer.to_store));
            let Some(replica) = self.parts.multi.replica(range) else { continue };
            // Every response repeats an operator until the placement leader sees that it has finished.
            let mut transferring = self.transferring.lock();
            if !replica.leads()
                || transferring.len() >= OPERATORS_MAX
                || !transferring.insert(range)
            {
                continue;
            }
            let heartbeat = self.clone();
            self.parts.runtime.spawn(Box::pin(async move {
                match replica.transfer_leader(to).await {
                    Ok(()) => {
                        tracing::debug!(%range, %to, "transferred leadership for an operator")
                    }
                    Err(error) => tracing::info!(%range, %to, %error, "leadership transfer failed"),
                }
                heartbeat.transferring.lock().remove(&range);
            }));
        }
    }

    async fn queue_changed_ranges(&self) {
        let parts = &self.parts;
        let limit = parts.split_checker.limit();
        let notable_bytes = limit.bytes.min(limit.rows.saturating_mul(ROW_BYTES_MIN)) / 8;
        parts.sizes.refresh(&parts.multi, notable_bytes).await;
        let moved = parts.sizes.take_changed();
        let (by_size, by_load) =
            (parts.split_checker.take_changed(), parts.load_splitter.take_changed());
        parts.queue.extend(moved.into_iter().chain(by_size).chain(by_load));
    }

    fn report(&self, replica: &Replica) -> RangeReport {
        let view = replica.leader();
        let (range, descriptor) = (replica.range_id(), replica.descriptor());
        let size = self.parts.sizes.known(&descriptor).map(range_sizes::to_proto);
        RangeReport {
            descriptor: descriptor.encode(),
            leader_replica: view.leader.map_or(0, |leader| leader.id.get()),
            term: view.term,
            is_leader: view.is_self,
            size,
            size_bytes: match size {
                Some(size) => size.bytes,
                None if self.parts.multi.features() >= Some(FeatureLevel::GROWTH) => 0,
                // An older placement leader takes 0 for an empty range, so the size for earlier bounds is better.
                None => self.parts.sizes.of(range),
            },
            kept_whole: self.parts.split_checker.unsplittable_reason(range).unwrap_or_default(),
            load: self.parts.load_splitter.load(range).filter(|_| view.is_self),
            busy_whole: self.parts.load_splitter.unsplittable_reason(range).unwrap_or_default(),
            unlocked_ts: self.parts.collector.lock_free_ts(range, descriptor.epoch.version).get(),
            swept_ts: self.parts.collector.swept_ts(range, descriptor.epoch.version).get(),
        }
    }

    fn now_ms(&self) -> u64 {
        self.parts.runtime.now().as_millis() as u64
    }
}

/// The settings of etcd namespaces; `None` if the placement leader's build has none.
fn etcd_settings(response: &HeartbeatResponse) -> Option<Settings> {
    response.etcd.as_ref().map(|etcd| Settings {
        history: Duration::from_millis(etcd.history_ms),
        index_bytes_max: etcd.index_bytes_max,
        segment_bytes: response.split_size_bytes.min(cribwork_pd::SPLIT_SIZE_BYTES),
    })
}

/// The placement group holds no user keys, and an uninitialised replica has nothing to report.
fn is_reported(replica: &Arc<Replica>) -> bool {
    replica.range_id() != RangeId::PLACEMENT && replica.is_initialised()
}

#[cfg(test)]
mod tests {
    use cribwork_proto::cribwork::admin::EtcdSettings;

    use super::*;

    #[test]
    fn scans_of_many_replicas_are_rate_limited() {
        let at = Duration::from_secs;
        let (never, recent) =
            (ReplicaScan::default(), ReplicaScan { at: Some(at(5)), ..ReplicaScan::default() });
        assert!(never.is_due(at(5), 10_000), "the first heartbeat always scans");
        assert!(!recent.is_due(at(5) + COALESCE, 10_000));
        assert!(recent.is_due(at(5) + PERIOD, 1_500) && !recent.is_due(at(14), 10_000));
        assert!(recent.is_due(at(15), 10_000));
        assert!(recent.is_due(at(5) + COALESCE, 10), "a small scan is cheap");
    }

    #[test]
    fn a_history_of_zero_differs_from_a_response_without_etcd_settings() {
        let mut response = HeartbeatResponse { split_size_bytes: 7, ..Default::default() };
        assert!(etcd_settings(&response).is_none());
        response.etcd = Some(EtcdSettings { history_ms: 0, index_bytes_max: 9 });
        let Settings { history, index_bytes_max, segment_bytes } =
            etcd_settings(&response).unwrap();
        assert_eq!((history, index_bytes_max, segment_bytes), (Duration::ZERO, 9, 7));
    }
}
