//! The placement leader's in-memory state: how it is loaded, and how changes are persisted.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cribwork_multiraft::ReadHandle;
use cribwork_placement::{
    Decision, Directory, IdAllocator, InconsistentReplica, Operator, RangeView, Tso,
};
use cribwork_proto::cribwork::backups::Chain;
use cribwork_proto::cribwork::security::Policy;
use cribwork_rpc::{ServerError, StoreInfo, detached};
use cribwork_types::mutant;
use cribwork_types::{
    BoxFuture, Cf, FeatureLevel, RangeId, ReplicaId, RuntimeExt, StoreId, Timestamp, WriteBatch,
};
use futures::future::join_all;
use parking_lot::Mutex;

use super::PlacementDriver;
use super::cursor_room::NameFilter;
use super::heat_map::HeatReports;
use super::keyspaces::KeyspaceTable;
use super::lineage::Lineage;
use super::meta_storage::{self, CursorRow, Era, MergeRow, Row, ServiceSafePoint, Stored};
use super::oracle::Oracle;
use super::plan::Planner;
use super::queries::PollFindings;
use super::restart_loops::RestartLoops;
use super::restores::Restores;
use super::scatter::Scattering;
use super::settings::Settings;
use super::watermark::Watermark;

/// The statistics from a store's last heartbeat.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StoreStats {
    /// When the heartbeat arrived, by the runtime clock.
    pub(super) at: Duration,
    pub(super) leaders: u64,
    pub(super) replicas: u64,
    pub(super) used_bytes: u64,
    pub(super) capacity_bytes: u64,
    /// The store rejects new data.
    pub(super) disk_full: bool,
    /// Since when it has refused entries for lack of space, by the runtime clock.
    pub(super) spent_since: Option<Duration>,
    /// While its disk is low: when that calls for the eviction of a cursor, by the runtime clock.
    pub(super) evict_at: Option<Duration>,
    /// Recent duration of a disk sync.
    pub(super) sync_ms: Option<u64>,
    /// For how much longer the store wanted no leaders.
    pub(super) resigned_for_ms: u64,
    /// The store considers its wall clock wrong.
    pub(super) wrong_clock: bool,
    /// The feature level that its build supports.
    pub(super) features: FeatureLevel,
    /// The store has reported all its ranges to this leader.
    pub(super) fully_reported: bool,
}

/// Maximum number of history records, which `explain` shows.
const HISTORY_MAX: usize = 512;

/// History record of a scheduling decision or its result. A result's `decision` has no operator.
#[derive(Clone, Debug)]
pub(super) struct HistoryRecord {
    /// Wall clock, in Unix milliseconds.
    pub(super) at_ms: u64,
    pub(super) decision: Decision,
    /// The operator that started or ended, if any.
    pub(super) operator: Option<Operator>,
    /// The stores involved.
    pub(super) stores: Vec<StoreId>,
}

impl HistoryRecord {
    /// True if the record involves `range`.
    pub(super) fn concerns(&self, range: RangeId) -> bool {
        let operator = self.operator.iter();
        self.decision.subject == range || operator.flat_map(Operator::ranges).any(|it| it == range)
    }
}

/// An operator in progress.
#[derive(Clone, Debug)]
pub(super) struct RunningOperator {
    pub(super) operator: Operator,
    /// The stores involved. Saved here because they cannot be looked up after a merge.
    pub(super) stores: Vec<StoreId>,
    pub(super) scheduler: &'static str,
    /// When the operator times out, by the runtime clock.
    pub(super) deadline: Duration,
    /// How far `deadline` can be extended while its new replica is receiving a snapshot.
    pub(super) deadline_max: Duration,
    /// The most bytes that an attempt to send that snapshot has sent.
    pub(super) snapshot_bytes: u64,
    /// The store and id of its new replica, once the id is allocated.
    pub(super) replica: Option<(StoreId, ReplicaId)>,
    /// A step was requested and has no response yet.
    pub(super) step_in_flight: bool,
    /// Number of failed steps.
    pub(super) failures: u32,
    /// Description of the last step and its result.
    pub(super) last_step: String,
    /// Progress of the snapshot to its new replica, as a suffix for the step's description.
    pub(super) snapshot_progress: String,
}

/// The placement leader's state: a cache of the persistent tables, and what it has learned since it took over.
pub(super) struct LeaderState {
    pub(super) term: u64,
    pub(super) ids: IdAllocator,
    pub(super) tso: Oracle,
    pub(super) safe_point: u64,
    pub(super) services: Vec<ServiceSafePoint>,
    pub(super) cursors: BTreeMap<String, CursorRow>,
    /// The names of the consumers' cursors that were dropped to make room.
    pub(super) dropped_cursors: NameFilter,
    pub(super) backups: BTreeMap<u64, Chain>,
    /// Feed positions below this timestamp are from before a loss-of-quorum recovery.
    pub(super) recovered_at: u64,
    /// No timestamp of this cluster is below this one. Zero if it is unknown: only the first leader knows it, until the
    /// feature level allows its row.
    pub(super) created_at: Timestamp,
    pub(super) restores: Restores,
    pub(super) lineage: Lineage,
    /// When the cluster last served all ranges, in Unix milliseconds. A new leader takes the last timestamp window.
    pub(super) served_ms: u64,
    /// When client-go last polled the GC safe point, by the runtime clock.
    pub(super) gc_polled_at: Option<Duration>,
    /// The timestamp up to which no range has a lock.
    pub(super) resolved: Watermark,
    /// The safe point at which no range holds garbage, and its value in the tables.
    pub(super) swept: Watermark,
    pub(super) stored_swept_ts: Timestamp,
    /// The last timestamp that this leader has used up, so that the safe point can cover it.
    pub(super) gc_last_ts: Timestamp,
    pub(super) stores: BTreeMap<StoreId, StoreInfo>,
    /// The process instance that registered each store.
    pub(super) registered_by: BTreeMap<StoreId, u64>,
    /// When this leader allocated each store's id, by the runtime clock.
    pub(super) registered_at: BTreeMap<StoreId, Duration>,
    pub(super) store_stats: BTreeMap<StoreId, StoreStats>,
    pub(super) restart_loops: RestartLoops,
    /// When each drained store was drained, in Unix milliseconds. For a drain without a row, it is the takeover.
    pub(super) drained_ms: BTreeMap<StoreId, u64>,
    /// The results of the last poll of the stores.
    pub(super) findings: PollFindings,
    pub(super) directory: Directory,
    /// The plain bytes and the rows of each range whose size is known.
    pub(super) sizes: BTreeMap<RangeId, u64>,
    pub(super) rows: BTreeMap<RangeId, u64>,
    /// Why oversized ranges cannot be split.
    pub(super) unsplittable_by_size: BTreeMap<RangeId, String>,
    /// The load of each range, as [`RangeView::load`]. After a leader change, it is the previous leader's figure.
    pub(super) loads: BTreeMap<RangeId, u64>,
    pub(super) heat: HeatReports,
    /// Why overloaded ranges cannot be split.
    pub(super) unsplittable_by_load: BTreeMap<RangeId, String>,
    /// When this leader last saw each range's descriptor change, by the runtime clock.
    pub(super) changed_at: BTreeMap<RangeId, Duration>,
    /// When this leader last saw each range split or created, by the runtime clock.
    pub(super) split_at: BTreeMap<RangeId, Duration>,
    pub(super) settings: Settings,
    pub(super) security: Policy,
    pub(super) keyspaces: KeyspaceTable,
    /// The feature level that all stores support.
    pub(super) features: FeatureLevel,
    /// The placement group itself, as of the last scheduling pass.
    pub(super) group: Option<RangeView>,
    /// When this leader took over, by the runtime clock. No store counts as silent since before then.
    pub(super) took_over_at: Duration,
    /// Recent decisions and their results, oldest first.
    pub(super) history: VecDeque<HistoryRecord>,
    pub(super) operators: Vec<RunningOperator>,
    /// Merges in progress, by id.
    pub(super) merges: BTreeMap<u64, MergeRow>,
    /// The merges that a task of this leader is driving.
    pub(super) driven: BTreeSet<u64>,
    /// Recently moved ranges, with the end of their cool-down.
    pub(super) cool_downs: BTreeMap<RangeId, Duration>,
    /// Inconsistent replicas, at most one per range.
    pub(super) inconsistent: BTreeMap<RangeId, InconsistentReplica>,
    /// Replacements of inconsistent replicas that have started but are not yet counted in the metric.
    pub(super) replacements: u64,
    /// The ranges that are being scattered.
    pub(super) scattering: Scattering,
    /// When the next scheduling pass is due, by the runtime clock.
    pub(super) schedule_at: Duration,
    /// Locked while ranges are being split at the bounds of rules.
    pub(super) rule_splits: Arc<tokio::sync::Mutex<()>>,
    /// When the limits of ranges are next compared with the data, by the runtime clock.
    pub(super) growth_at: Duration,
    /// A pass is running.
    pub(super) is_planning: bool,
    pub(super) planner: Arc<Mutex<Planner>>,
}

impl LeaderState {
    fn new(tso: Oracle, lineage: Lineage, stored: Stored, now: Duration, now_wall_ms: u64) -> Self {
        let drained_ms = stored.drains(now_wall_ms);
        let mut directory = Directory::with_change_queue();
        let (settings, mut planner) = (Settings::new(stored.settings), Planner::new(now));
        directory.set_rules(settings.rules());
        planner.view.set_rules(directory.rules());
        for descriptor in stored.ranges {
            directory.report(Arc::new(descriptor), None, 0);
        }
        Self {
            term: tso.term,
            ids: stored.ids.unwrap_or_default(),
            tso,
            lineage,
            safe_point: stored.safe_point,
            services: stored.services,
            cursors: stored.cursors,
            dropped_cursors: stored.dropped_cursors,
            backups: stored.backups,
            recovered_at: stored.recovered_at,
            created_at: stored.created_at,
            restores: stored.restores,
            served_ms: stored.window_ms.unwrap_or(now_wall_ms),
            gc_polled_at: None,
            // No range is swept beyond the resolved timestamp.
            resolved: Watermark::at(stored.swept_ts),
            swept: Watermark::at(stored.swept_ts),
            stored_swept_ts: stored.swept_ts,
            gc_last_ts: Timestamp::ZERO,
            stores: stored.stores.into_iter().map(|store| (store.id, store)).collect(),
            registered_by: stored.registered_by,
            registered_at: BTreeMap::new(),
            store_stats: BTreeMap::new(),
            restart_loops: RestartLoops::default(),
            drained_ms,
            findings: PollFindings::default(),
            directory,
            sizes: BTreeMap::new(),
            rows: BTreeMap::new(),
            unsplittable_by_size: BTreeMap::new(),
            loads: BTreeMap::new(),
            heat: HeatReports::default(),
            unsplittable_by_load: BTreeMap::new(),
            changed_at: BTreeMap::new(),
            split_at: BTreeMap::new(),
            settings,
            security: stored.security,
            keyspaces: KeyspaceTable::new(stored.keyspaces),
            features: stored.features,
            group: None,
            took_over_at: now,
            history: VecDeque::new(),
            operators: Vec::new(),
            merges: stored.merges.into_iter().map(|row| (row.id, row)).collect(),
            driven: BTreeSet::new(),
            cool_downs: BTreeMap::new(),
            inconsistent: BTreeMap::new(),
            replacements: 0,
            scattering: Scattering::default(),
            schedule_at: Duration::ZERO,
            rule_splits: Arc::default(),
            growth_at: Duration::ZERO,
            is_planning: false,
            planner: Arc::new(Mutex::new(planner)),
        }
    }

    /// The ranges that are still in their cool-down after a move.
    pub(super) fn recently_moved(&mut self, now: Duration) -> BTreeSet<RangeId> {
        self.cool_downs.retain(|_, until| *until > now);
        self.cool_downs.keys().copied().collect()
    }

    /// Adds a record to the history, and drops the oldest one if the history is full.
    pub(super) fn record_history(&mut self, record: HistoryRecord) {
        tracing::debug!(scheduler = record.decision.scheduler, "{}", record.decision.summary);
        if self.history.len() == HISTORY_MAX {
            self.history.pop_front();
        }
        self.history.push_back(record);
    }

    /// Describes how the last identical operator ended.
    pub(super) fn last_result(&self, operator: Operator) -> &str {
        let ended = |record: &&HistoryRecord| {
            record.operator == Some(operator) && record.decision.operator.is_none()
        };
        let last = self.history.iter().rev().find(ended);
        last.map_or("its operator no longer exists", |record| &record.decision.summary)
    }
}

impl PlacementDriver {
    pub(super) fn not_leader(&self) -> ServerError {
        ServerError::NotPlacementLeader { leader: self.leader_store() }
    }

    /// The placement leader, according to the local replica. A store without one returns the last reported leader.
    pub fn leader_store(&self) -> Option<StoreId> {
        // A withdrawn replica learns of no election.
        match self.group_replica().filter(|replica| !replica.is_withdrawn()) {
            Some(group_replica) => group_replica.leader().leader.map(|leader| leader.store),
            None => {
                let reported =
                    self.inner.reported_leader.load(std::sync::atomic::Ordering::Relaxed);
                Some(StoreId(reported)).filter(|store| store.get() != 0)
            }
        }
    }

    /// True while this node is the placement leader and has loaded the tables.
    pub(super) fn leads(&self) -> bool {
        self.inner.oracle.lock().is_some()
    }

    /// Runs a function on the leader's state, under its lock. Fails if this node is not the leader.
    pub(super) fn with_state<T>(
        &self,
        f: impl FnOnce(&mut LeaderState) -> T,
    ) -> Result<T, ServerError> {
        match self.inner.state.lock().as_mut() {
            Some(state) => Ok(f(state)),
            None => Err(self.not_leader()),
        }
    }

    /// The planner of the current state.
    pub(super) fn planner(&self) -> Result<Arc<Mutex<Planner>>, ServerError> {
        self.with_state(|state| state.planner.clone())
    }

    /// As [`Self::with_state`], for work that takes the lock several times. Fails if the state to which `planner`
    /// belongs has been dropped, even if this node has loaded another one since.
    pub(super) fn with_state_of<T>(
        &self,
        planner: &Arc<Mutex<Planner>>,
        f: impl FnOnce(&mut LeaderState) -> T,
    ) -> Result<T, ServerError> {
        let result =
            self.with_state(|state| Arc::ptr_eq(&state.planner, planner).then(|| f(state)))?;
        result.ok_or_else(|| self.not_leader())
    }

    /// Stops issuing timestamps, and drops the leader's state. Returns true if there was one.
    pub(super) fn drop_state(&self) -> bool {
        *self.inner.oracle.lock() = None;
        let Some(mut state) = self.inner.state.lock().take() else { return false };
        *self.inner.former_loops.lock() = std::mem::take(&mut state.restart_loops);
        self.parts().metrics.leading.set(0);
        // Freeing a large directory would hold up a worker.
        let runtime = &self.parts().runtime;
        runtime.spawn(runtime.run_blocking(Box::new(move || drop(state))));
        true
    }

    /// Loads the tables as the new leader. The read proves leadership: the previous leader's lease has expired, so no
    /// other node issues timestamps, and everything that it persisted is visible.
    pub(super) async fn take_over(&self) -> Result<(), ServerError> {
        let _writing = self.inner.writing.lock().await;
        let replica = self.replica().ok_or_else(|| self.not_leader())?;
        // An empty proposal as a barrier: after it, this node's earlier proposals with unknown outcomes are either
        // applied or never will be.
        let token = replica.token().await?;
        replica.propose(&token, WriteBatch::new()).await?;
        let handle = replica.read().await?;
        let term = handle.token.term();
        let runtime = &self.parts().runtime;
        let load =
            |handle: ReadHandle| runtime.blocking(move || Stored::load(handle.snapshot.as_ref()));
        let mut stored = load(handle).await?;
        if stored.cluster.is_none() || mutant!("tables-of-init") {
            self.write(term, self.first_rows().await).await?;
            stored = load(replica.read().await?).await?;
        }
        let is_first = stored.window_ms.is_none();
        let tso = Tso::recover(stored.window_ms, self.first_ms(&stored, self.time_ms()));
        let pause_ms = tso.pause_ms(self.time_ms());
        if pause_ms > 0 {
            runtime.sleep(Duration::from_millis(pause_ms)).await;
        }
        let (now, time_ms) = (runtime.now(), self.time_ms());
        let (lineage, mut rows) = self.begin_era(&mut stored, tso.floor());
        let tso = Oracle::new(term, tso, now);
        let mut state =
            runtime.blocking(move || LeaderState::new(tso, lineage, stored, now, time_ms)).await;
        let former_loops = std::mem::take(&mut *self.inner.former_loops.lock());
        state.restart_loops = former_loops.resume(|store| !state.is_removed(store), now);
        if is_first {
            state.created_at = Timestamp::new(state.tso.physical_ms(), 0);
        }
        for store in state.stores.values() {
            self.parts().addresses.set_from_placement(store.clone());
        }
        let time_ms = self.time_ms();
        if let Some(upper_ms) = state.tso.window_needed(time_ms) {
            rows.extend(meta_storage::window_at(upper_ms, time_ms, state.features));
            self.write(term, rows).await?;
            state.tso.window_persisted(upper_ms);
        }
        let oracle = state.tso.clone();
        *self.inner.state.lock() = Some(state);
        *self.inner.oracle.lock() = Some(oracle);
        self.parts().metrics.leading.set(1);
        Ok(())
    }

    /// The time below which a new leader issues no timestamp, in Unix milliseconds.
    ///
    /// If this process has heard from no other leader, the disks may be copies that have run before. Their oracle was
    /// ahead of the clock then. Beginning where it would be now puts its timestamps between two eras.
    fn first_ms(&self, stored: &Stored, time_ms: u64) -> u64 {
        let has_had_leader =
            self.inner.reported_leader.load(std::sync::atomic::Ordering::Relaxed) != 0;
        match stored.window_ms.zip(stored.window_written_ms) {
            Some((window_ms, written_ms))
                if !has_had_leader && !mutant!("era-repeats-timestamps") =>
            {
                Tso::reachable_ms(window_ms, written_ms, time_ms)
            }
            _ => time_ms,
        }
    }

    /// Begins this leader's era at `began`. Returns the rows for it, if the feature level allows them.
    fn begin_era(&self, stored: &mut Stored, began: Timestamp) -> (Lineage, Vec<Row>) {
        let previous_end = stored.window_ms.map_or(began, |ms| Timestamp::new(ms, 0));
        let own = Era { id: self.parts().runtime.random_u64().max(1), previous_end, began };
        let eras = std::mem::take(&mut stored.eras);
        let (lineage, mut rows) = Lineage::begin(eras, own, Timestamp(stored.safe_point));
        if stored.features < FeatureLevel::HISTORY && !mutant!("era-before-level") {
            rows.clear();
        }
        (lineage, rows)
    }

    /// The initial rows, from the bootstrap plan.
    async fn first_rows(&self) -> Vec<Row> {
        let plan = &self.parts().plan;
        let zones = join_all(plan.stores.iter().map(|store| self.first_zone(store))).await;
        let stores = plan.stores.iter().zip(zones).map(|(store, zone)| {
            meta_storage::store(&StoreInfo {
                id: store.id,
                address: store.address.clone(),
                http: store.http.clone(),
                zone: zone.unwrap_or_default(),
                ..StoreInfo::default()
            })
        });
        let mut all: Vec<Row> = stores.collect();
        all.extend(plan.ranges.iter().map(meta_storage::range));
        let settings = self.inner.first_factor.map(Settings::of_factor);
        all.extend(settings.map(|settings| meta_storage::settings(settings.stored())));
        all.push(meta_storage::ids(&plan.ids));
        all.push(meta_storage::cluster(plan.cluster.get()));
        all
    }

    /// Proposes rows in `term` and waits until they are applied. After a failure the stored state is unknown, so the
    /// in-memory state is dropped.
    async fn write(&self, term: u64, rows: Vec<Row>) -> Result<(), ServerError> {
        let result = self.try_write(term, rows).await;
        if result.is_err() {
            self.drop_state();
        }
        result
    }

    async fn try_write(&self, term: u64, rows: Vec<Row>) -> Result<(), ServerError> {
        let replica = self.replica().ok_or_else(|| self.not_leader())?;
        let token = replica.token().await?;
        if token.term() != term {
            return Err(self.not_leader());
        }
        let mut batch = WriteBatch::new();
        for (key, value) in rows {
            match value {
                Some(value) => batch.put(Cf::Meta, key, value),
                None => batch.delete(Cf::Meta, key),
            }
        }
        replica.propose(&token, batch).await?;
        Ok(())
    }

    /// Changes the tables: `plan` computes rows from the in-memory state, and `commit` updates that state once they are
    /// applied. Once the rows are planned, both steps run even if the caller is cancelled. Otherwise the tables
    /// would have rows that this leader ignores and the next one obeys.
    pub(super) async fn change<T: Send + 'static>(
        &self,
        plan: impl FnOnce(&LeaderState) -> Result<(Vec<Row>, T), ServerError>,
        commit: impl FnOnce(&mut LeaderState, &T) + Send + 'static,
    ) -> Result<T, ServerError> {
        let writing = self.inner.writing.clone().lock_owned().await;
        let (term, rows, outcome) = self
            .with_state(|state| plan(state).map(|(rows, outcome)| (state.term, rows, outcome)))??;
        let driver = self.clone();
        self.detached(Box::pin(async move {
            let _writing = writing;
            if !rows.is_empty() {
                driver.write(term, rows).await?;
            }
            driver.with_state(|state| commit(state, &outcome))?;
            Ok(outcome)
        }))
        .await
    }

    /// Runs `work` in its own task, so that it finishes even if the caller is cancelled.
    pub(super) async fn detached<T: Send + 'static>(
        &self,
        work: BoxFuture<Result<T, ServerError>>,
    ) -> Result<T, ServerError> {
        detached(&*self.parts().runtime, work).await
    }
}
