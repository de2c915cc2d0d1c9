//! What a store tells placement: which ranges it holds and leads, at once when that changes, and that
//! it lives, once a second. Placement answers with what it wants done.
//!
//! ```text
//!  replicas --Observer--> ReportQueue --10 ms--> Reporter --Heartbeat--> placement leader
//!  replicas <--transfer of leadership--------------------- operators ---'
//! ```
//!
//! The queue knows nothing above it, so that replicas, which hold it, do not hold the whole node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cribwork_engine::LogWriter;
use cribwork_multiraft::{MultiRaft, Observer, Replica, unhurried};
use cribwork_placement::StoreState;
use cribwork_proto::cribwork::admin::{
    DoubtfulReplica, HeartbeatRequest, HeartbeatResponse, NodeInfo, Operator, RangeReport,
    ReportDifferingRequest, operator,
};
use cribwork_types::{
    ClusterId, FeatureLevel, RangeDescriptor, RangeId, ReplicaDescriptor, ReplicaId, Runtime,
    RuntimeExt, StoreId, Timestamp,
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::autosplit::Splitter;
use crate::disk::DiskWatch;
use crate::doubts::Doubts;
use crate::gc::Collector;
use crate::identity::NodeRecords;
use crate::loadsplit::LoadSplitter;
use crate::sizes::RangeSizes;
use cribwork_pd::place::Place;
use cribwork_rpc::{AddressBook, HybridClock, ServerError, StoreInfo};

/// Time between two heartbeats when nothing changes.
const PERIOD: Duration = Duration::from_secs(1);
/// Changes within this time travel together: a dead node's ranges change leaders in bursts.
const COALESCE: Duration = Duration::from_millis(10);
/// Pause after a heartbeat that did not reach placement.
const RETRY: Duration = Duration::from_millis(100);
/// A heartbeat older than this says nothing about who leads placement.
const FRESH: Duration = Duration::from_secs(5);
/// Replicas up to which a store looks at all of them for each heartbeat, however soon that follows the last.
const FEW_REPLICAS: usize = 1000;
/// Operators of placement that run at once; placement repeats what was left out.
const OPERATORS_MAX: usize = 32;
/// What there is to say of a store that has left its cluster for good.
pub(crate) const DECOMMISSIONED: &str = "was decommissioned and gets no data any more: stop this \
     node, or start it with an empty data directory, so that it joins as a new store";

/// Gathers changes until the next heartbeat.
#[derive(Default)]
pub(crate) struct ReportQueue {
    /// At most one entry a local range.
    changed: Mutex<BTreeSet<RangeId>>,
    news: Notify,
    placement_news: Notify,
}

impl ReportQueue {
    /// There is something to tell of `range` with the next heartbeat, whenever that is.
    pub(crate) fn add(&self, range: RangeId) {
        self.changed.lock().insert(range);
    }

    fn push(&self, range: RangeId) {
        if range == RangeId::PLACEMENT {
            return self.placement_news.notify_one();
        }
        self.changed.lock().insert(range);
        self.news.notify_one();
    }

    /// Something else than a range has changed: the next heartbeat is to leave soon.
    pub(crate) fn hurry(&self) {
        self.news.notify_one();
    }

    fn take(&self) -> BTreeSet<RangeId> {
        std::mem::take(&mut *self.changed.lock())
    }

    /// What was taken did not arrive.
    fn give_back(&self, mut ranges: BTreeSet<RangeId>) {
        self.changed.lock().append(&mut ranges);
    }
}

impl Observer for ReportQueue {
    fn leader_changed(&self, range: RangeId, _: Option<ReplicaDescriptor>, _: u64, _: bool) {
        self.push(range);
    }

    fn range_changed(&self, descriptor: Arc<RangeDescriptor>) {
        self.push(descriptor.id);
    }
}

/// What a look at all replicas has found.
#[derive(Clone, Copy, Default)]
struct Survey {
    /// Runtime clock; none if the next heartbeat needs another look in any case.
    at: Option<Duration>,
    leaders: u64,
    replicas: u64,
}

impl Survey {
    /// While leaders are elected, heartbeats follow each other within milliseconds. A store with ten thousand
    /// replicas would do little else than look at them, and while all are idle that would be most of what it does.
    fn is_due(&self, now: Duration, replicas: usize) -> bool {
        let rest = unhurried(PERIOD, replicas);
        replicas <= FEW_REPLICAS || self.at.is_none_or(|at| now >= at + rest)
    }
}

/// Who reports, and from what.
pub(crate) struct ReporterParts {
    pub(crate) cluster: ClusterId,
    pub(crate) store: StoreInfo,
    pub(crate) incarnation: u64,
    pub(crate) queue: Arc<ReportQueue>,
    pub(crate) multi: MultiRaft,
    pub(crate) place: Place,
    pub(crate) addresses: Arc<AddressBook>,
    pub(crate) sizes: Arc<RangeSizes>,
    pub(crate) splitter: Arc<Splitter>,
    pub(crate) load_splitter: Arc<LoadSplitter>,
    pub(crate) collector: Arc<Collector>,
    pub(crate) disk: Arc<DiskWatch>,
    pub(crate) writer: LogWriter,
    pub(crate) records: Arc<NodeRecords>,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) clock: Arc<HybridClock>,
}

/// Sends heartbeats and does what the answers ask for.
pub(crate) struct Reporter {
    parts: ReporterParts,
    /// 0 if unknown.
    placement_leader: AtomicU64,
    /// Runtime clock, milliseconds, of the last answer; 0 for none yet.
    answered_ms: AtomicU64,
    /// Ranges whose leadership is being moved.
    moving: Mutex<BTreeSet<RangeId>>,
    /// Ranges last reported as led by this store.
    led: Mutex<BTreeSet<RangeId>>,
    /// Ranges without a leader or data at the last look at all replicas.
    doubts: Mutex<Doubts>,
    /// What placement has told of replicas that differ from the others of their ranges.
    differing: Mutex<Vec<ReportDifferingRequest>>,
    /// Where this store is in its life, as placement says; none before its first answer.
    state: Mutex<Option<StoreState>>,
    survey: Mutex<Survey>,
}

impl Reporter {
    pub(crate) fn new(parts: ReporterParts) -> Arc<Self> {
        Arc::new(Self {
            parts,
            placement_leader: AtomicU64::new(0),
            answered_ms: AtomicU64::new(0),
            moving: Mutex::default(),
            led: Mutex::default(),
            doubts: Mutex::default(),
            differing: Mutex::default(),
            state: Mutex::default(),
            survey: Mutex::default(),
        })
    }

    /// The store that leads placement, as it said itself a moment ago.
    pub(crate) fn placement_leader(&self) -> Option<StoreId> {
        let age = self.now_ms().saturating_sub(self.answered_ms.load(Ordering::Acquire));
        match self.placement_leader.load(Ordering::Acquire) {
            0 => None,
            _ if age > FRESH.as_millis() as u64 => None,
            store => Some(StoreId(store)),
        }
    }

    /// Where this store is in its life, as placement said last.
    pub(crate) fn state(&self) -> Option<StoreState> {
        *self.state.lock()
    }

    /// Fills in what heartbeats say about the disk.
    pub(crate) fn describe_disk(&self, node: &mut NodeInfo) {
        node.used_bytes = self.parts.sizes.used_bytes();
        node.capacity_bytes = self.parts.disk.space().capacity_bytes;
        node.disk_full = self.parts.disk.is_full();
    }

    /// True if this store has left the cluster for good.
    pub(crate) fn is_decommissioned(&self) -> bool {
        *self.state.lock() == Some(StoreState::Decommissioned)
    }

    /// Tells placement's host of elections in its group, at once. Runs until `stop`.
    pub(crate) async fn watch_placement(self: Arc<Self>, stop: CancellationToken) {
        loop {
            // Leadership may have come before this task did, so first without being told.
            self.parts.place.leader_changed();
            tokio::select! {
                () = stop.cancelled() => return,
                () = self.parts.queue.placement_news.notified() => {}
            }
        }
    }

    /// Sends heartbeats. Runs until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        let heartbeats = async {
            let mut full = true;
            let mut failures = 0u64;
            loop {
                match self.beat(full).await {
                    Ok(want_full) => {
                        full = want_full;
                        failures = 0;
                        self.wait(full).await;
                    }
                    Err(error) => {
                        failures += 1;
                        // Elections pass in silence.
                        if failures % 50 == 10 {
                            tracing::warn!(%error, failures, "placement does not answer");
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

    /// Until something changes or it is time again; only a moment if placement waits.
    async fn wait(&self, urgent: bool) {
        let runtime = &self.parts.runtime;
        if !urgent {
            let _ = runtime.timeout(PERIOD, self.parts.queue.news.notified()).await;
        }
        runtime.sleep(COALESCE).await;
    }

    /// One heartbeat; true if the next one must be full.
    async fn beat(self: &Arc<Self>, full: bool) -> Result<bool, ServerError> {
        self.look_at_sizes();
        let changed = self.parts.queue.take();
        let (request, told) = self.request(full, &changed);
        match self.parts.place.heartbeat(request).await {
            Ok(response) => {
                let mut led = self.led.lock();
                for (range, is_leader) in told {
                    match is_leader {
                        true => led.insert(range),
                        false => led.remove(&range),
                    };
                }
                drop(led);
                Ok(self.take_in(response, full))
            }
            Err(error) => {
                self.parts.queue.give_back(changed);
                self.survey.lock().at = None;
                Err(error)
            }
        }
    }

    /// A heartbeat, and of which ranges it says whether this store leads them.
    fn request(
        &self,
        full: bool,
        changed: &BTreeSet<RangeId>,
    ) -> (HeartbeatRequest, Vec<(RangeId, bool)>) {
        let parts = &self.parts;
        let (survey, doubtful) = self.survey();
        let (ranges, told) = self.reports(full, changed);
        let sync_time = parts.writer.sync_time(parts.runtime.now());
        let request = HeartbeatRequest {
            cluster_id: parts.cluster.get(),
            store: parts.store.id.get(),
            address: parts.store.address.clone(),
            http: parts.store.http.clone(),
            zone: parts.store.zone.clone(),
            used_bytes: parts.sizes.used_bytes(),
            capacity_bytes: parts.disk.space().capacity_bytes,
            disk_full: parts.disk.is_full(),
            sync_ms: sync_time.map(|took| took.as_millis() as u64),
            wrong_clock: parts.place.has_wrong_clock(),
            feature_level: FeatureLevel::OWN.0,
            full,
            ranges,
            incarnation: parts.incarnation,
            leaders: survey.leaders,
            replicas: survey.replicas,
            doubtful,
            differing: if full { self.differing.lock().clone() } else { Vec::new() },
        };
        (request, told)
    }

    /// Reports of all ranges, or of the `changed` ones that this store leads or was said to lead.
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
        let (mut ranges, mut told) = (Vec::new(), Vec::new());
        for replica in replicas.iter().filter(|replica| is_reported(replica)) {
            let range = replica.range_id();
            let report = self.report(replica);
            // What followers see of a change, its leader reports.
            if full || report.is_leader || led.contains(&range) {
                told.push((range, report.is_leader));
                ranges.push(report);
            }
        }
        (ranges, told)
    }

    /// How many replicas there are and how many lead, and what placement is to be asked about: nothing, if
    /// it is too early for another look at all of them.
    fn survey(&self) -> (Survey, Vec<DoubtfulReplica>) {
        let (all, now) = (self.parts.multi.replicas(), self.parts.runtime.now());
        let mut last = self.survey.lock();
        if !last.is_due(now, all.len()) {
            return (*last, Vec::new());
        }
        *last = Survey { at: Some(now), ..Survey::default() };
        for replica in all.iter().filter(|replica| is_reported(replica)) {
            last.replicas += 1;
            last.leaders += u64::from(replica.leads());
        }
        (*last, self.doubtful(&all))
    }

    fn doubtful(&self, all: &[Arc<Replica>]) -> Vec<DoubtfulReplica> {
        let (mut lost, mut quiet) = (BTreeSet::new(), BTreeSet::new());
        for replica in all {
            match replica.is_initialised() && replica.has_live_leader() {
                false => lost.insert(replica.range_id()),
                // Leaders too: one that slept while it was deposed and removed is told by nobody else.
                true => quiet.insert(replica.range_id()),
            };
        }
        let asked = self.doubts.lock().next(lost, &quiet);
        let report = |replica: &Arc<Replica>| DoubtfulReplica {
            range: replica.range_id().get(),
            replica: replica.replica_id().get(),
            conf_ver: replica.descriptor().epoch.conf_ver,
            version: replica.descriptor().epoch.version,
            start: is_reported(replica).then(|| replica.descriptor().span.start.clone()),
        };
        all.iter().filter(|replica| asked.contains(&replica.range_id())).map(report).collect()
    }

    /// Takes placement's answer; true if the next heartbeat must be full.
    fn take_in(self: &Arc<Self>, response: HeartbeatResponse, was_full: bool) -> bool {
        // Before anybody can take it for ready because placement answers.
        if let Some(own) = response.stores.iter().find(|it| it.id == self.parts.store.id.get()) {
            self.note_state(StoreInfo::state_named(&own.state));
        }
        let leader = response.placement_leader_store;
        let before = self.placement_leader.swap(leader, Ordering::AcqRel);
        self.answered_ms.store(self.now_ms().max(1), Ordering::Release);
        let members = response.placement_members.iter().copied().map(StoreId).collect();
        self.parts.place.heard(StoreId(leader), members);
        self.parts.clock.observe(Timestamp::new(response.tso_physical_ms, 0));
        self.parts.place.hear_time(StoreId(leader), response.time_ms);
        // Of its own address, a store knows best.
        let others = response.stores.into_iter().filter(|it| it.id != self.parts.store.id.get());
        let news = others.filter(|it| self.parts.addresses.set(it.clone().into())).count();
        if news > 0
            && let Err(error) = self.parts.records.save_stores(&self.parts.addresses.all())
        {
            tracing::warn!(%error, "cannot remember the addresses of other stores");
        }
        for descriptor in response.gone {
            match RangeDescriptor::decode(descriptor) {
                Ok(now) => drop(self.parts.multi.check_gone(&now)),
                Err(error) => tracing::warn!(%error, "placement sends a damaged descriptor"),
            }
        }
        for merged in response.merged {
            match RangeDescriptor::decode(merged.descriptor) {
                Ok(now) => drop(self.parts.multi.check_merged(RangeId(merged.range), &now)),
                Err(error) => tracing::warn!(%error, "placement sends a damaged descriptor"),
            }
        }
        self.parts.splitter.set_limit(response.split_size_bytes);
        if let Some(load) = response.split_load {
            self.parts.load_splitter.set_limit(load);
        }
        self.parts.collector.set(response.gc_wanted_ts, response.gc_safe_point);
        self.parts.multi.set_features(FeatureLevel(response.feature_level));
        self.parts.disk.set_reserve(response.disk_reserve_bytes);
        self.parts.multi.set_full_stores(response.full_stores.into_iter().map(StoreId).collect());
        if let Some(after) = response.cold_after_ms {
            self.parts.multi.set_cold_after(Duration::from_millis(after));
        }
        // A new leader may yet have to hear of them from this store.
        if !response.want_full {
            self.quarantine(response.differing);
        }
        self.execute(response.operators);
        response.want_full || (leader != before && !was_full)
    }

    fn note_state(&self, state: StoreState) {
        let mut known = self.state.lock();
        let (store, before) = (self.parts.store.id, known.replace(state));
        if state == StoreState::Decommissioned && before != Some(state) {
            match before {
                None => tracing::error!(%store, "this store {DECOMMISSIONED}"),
                Some(_) => tracing::info!(%store, "this store has left: the node can be stopped"),
            }
        }
    }

    /// Takes what is known of replicas that differ: they serve no reads, and all others do.
    fn quarantine(&self, differing: Vec<ReportDifferingRequest>) {
        let replica = |it: &ReportDifferingRequest| (RangeId(it.range), ReplicaId(it.replica));
        self.parts.multi.set_differing(differing.iter().map(replica).collect());
        *self.differing.lock() = differing;
    }

    /// Does what placement asks, each step in a task of its own.
    pub(crate) fn execute(self: &Arc<Self>, operators: Vec<Operator>) {
        for operator in operators {
            let Some(operator::Step::TransferLeader(transfer)) = operator.step else {
                tracing::warn!("placement asks for a step that this build does not know");
                continue;
            };
            let (range, to) = (RangeId(transfer.range), StoreId(transfer.to_store));
            let Some(replica) = self.parts.multi.replica(range) else { continue };
            // Each answer repeats an order until placement has heard that it is done.
            let mut moving = self.moving.lock();
            if !replica.leads() || moving.len() >= OPERATORS_MAX || !moving.insert(range) {
                continue;
            }
            let reporter = self.clone();
            self.parts.runtime.spawn(Box::pin(async move {
                match replica.transfer_leader(to).await {
                    Ok(()) => tracing::debug!(%range, %to, "moved leadership for placement"),
                    Err(error) => tracing::info!(%range, %to, %error, "leadership stays"),
                }
                reporter.moving.lock().remove(&range);
            }));
        }
    }

    fn look_at_sizes(&self) {
        let parts = &self.parts;
        let notable_bytes = parts.splitter.limit_bytes() / 8;
        let moved = parts.sizes.look(&parts.multi.replicas(), parts.runtime.now(), notable_bytes);
        let mut changed = parts.queue.changed.lock();
        changed.extend(moved);
        changed.extend(parts.splitter.take_news());
        changed.extend(parts.load_splitter.take_news());
    }

    fn report(&self, replica: &Replica) -> RangeReport {
        let view = replica.leader();
        let (range, descriptor) = (replica.range_id(), replica.descriptor());
        RangeReport {
            descriptor: descriptor.encode(),
            leader_replica: view.leader.map_or(0, |leader| leader.id.get()),
            term: view.term,
            is_leader: view.is_self,
            size_bytes: self.parts.sizes.of(range),
            kept_whole: self.parts.splitter.kept_whole(range).unwrap_or_default(),
            load: self.parts.load_splitter.load(range).filter(|_| view.is_self),
            busy_whole: self.parts.load_splitter.kept_whole(range).unwrap_or_default(),
            unlocked_ts: self.parts.collector.unlocked_ts(range, descriptor.epoch.version).get(),
        }
    }

    fn now_ms(&self) -> u64 {
        self.parts.runtime.now().as_millis() as u64
    }
}

/// The placement group is no part of the key space; a replica without data knows nothing.
fn is_reported(replica: &Arc<Replica>) -> bool {
    replica.range_id() != RangeId::PLACEMENT && replica.is_initialised()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_replicas_are_looked_at_now_and_then() {
        let at = Duration::from_secs;
        let (never, lately) = (Survey::default(), Survey { at: Some(at(5)), ..Survey::default() });
        assert!(never.is_due(at(5), 10_000), "the first heartbeat tells all");
        assert!(!lately.is_due(at(5) + COALESCE, 10_000));
        assert!(lately.is_due(at(5) + PERIOD, 1_500) && !lately.is_due(at(14), 10_000));
        assert!(lately.is_due(at(15), 10_000));
        assert!(lately.is_due(at(5) + COALESCE, 10), "it costs nothing");
    }

    #[test]
    fn what_did_not_arrive_goes_with_the_next_heartbeat() {
        let queue = ReportQueue::default();
        queue.push(RangeId(4));
        queue.leader_changed(RangeId(2), None, 3, false);
        queue.push(RangeId::PLACEMENT);
        let taken = queue.take();
        assert_eq!(taken, BTreeSet::from([RangeId(2), RangeId(4)]));
        queue.push(RangeId(7));
        queue.give_back(taken);
        assert_eq!(queue.take().len(), 3);
        assert!(queue.take().is_empty());
    }
}
