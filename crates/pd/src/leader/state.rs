//! The placement leader's in-memory state: how it is loaded, and how changes are persisted.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cribwork_placement::{
    Decision, Differing, Directory, IdAllocator, IdKind, Operator, RangeView, SlowDisks, Tso,
};
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{Cf, FeatureLevel, RangeId, ReplicaId, StoreId, Timestamp, WriteBatch};

use super::Place;
use super::garbage::Unlocked;
use super::rows::{self, MergeRow, Row, ServicePoint, Stored};
use super::scatter::Scattering;
use super::settings::Settings;
use super::view::Findings;
use cribwork_rpc::{ServerError, StoreInfo};

/// The statistics from a store's last heartbeat.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Heard {
    /// When the heartbeat arrived, by the runtime clock.
    pub(super) at: Duration,
    pub(super) leaders: u64,
    pub(super) replicas: u64,
    pub(super) used_bytes: u64,
    pub(super) capacity_bytes: u64,
    /// The store rejects new data.
    pub(super) disk_full: bool,
    /// Recent duration of a disk sync.
    pub(super) sync_ms: Option<u64>,
    /// The store considers its wall clock wrong.
    pub(super) wrong_clock: bool,
    /// The feature level that its build supports.
    pub(super) features: FeatureLevel,
    /// The store has reported all its ranges to this leader.
    pub(super) full: bool,
}

/// Timestamp requests with at least this count are paced. Smaller ones would need 256,000 requests per second to outrun
/// the clock.
const LARGE_COUNT: u32 = 1024;
/// The pause before each such request: twice the time that it may consume.
const LARGE_COUNT_PAUSE: Duration = Duration::from_millis(2);

/// Minimum interval between two advances of an oracle that is ahead of the clock. A shorter step would be lost to
/// rounding.
const ADVANCE_PERIOD: Duration = Duration::from_millis(20);

/// Maximum number of history records, which `explain` shows.
const HISTORY_MAX: usize = 512;

/// History record of a scheduling decision or its result. A result's `decision` has no operator.
#[derive(Clone, Debug)]
pub(super) struct Past {
    /// Wall clock, in Unix milliseconds.
    pub(super) at_ms: u64,
    pub(super) decision: Decision,
    /// The operator that started or ended, if any.
    pub(super) operator: Option<Operator>,
    /// The stores involved.
    pub(super) stores: Vec<StoreId>,
}

impl Past {
    /// True if the record involves `range`.
    pub(super) fn concerns(&self, range: RangeId) -> bool {
        let operator = self.operator.iter();
        self.decision.subject == range || operator.flat_map(Operator::ranges).any(|it| it == range)
    }
}

/// An operator in progress.
#[derive(Clone, Debug)]
pub(super) struct Running {
    pub(super) operator: Operator,
    /// The stores involved. Saved here because they cannot be looked up after a merge.
    pub(super) stores: Vec<StoreId>,
    pub(super) scheduler: &'static str,
    /// When the operator times out, by the runtime clock.
    pub(super) until: Duration,
    /// How far `until` can be extended while its new replica is receiving a snapshot.
    pub(super) until_with_data: Duration,
    /// The store and id of its new replica, once the id is allocated.
    pub(super) replica: Option<(StoreId, ReplicaId)>,
    /// A step was requested and has no response yet.
    pub(super) asking: bool,
    /// Number of failed steps.
    pub(super) failures: u32,
    /// Description of the last step and its result.
    pub(super) last: String,
    /// Progress of the snapshot to its new replica, as a suffix for the step's description.
    pub(super) data: String,
}

/// The placement leader's state: a cache of the persistent tables, and what it has learned since it took over.
pub(super) struct Lead {
    pub(super) term: u64,
    pub(super) ids: IdAllocator,
    pub(super) tso: Tso,
    /// Up to when elapsed time has been applied to `tso`, by the runtime clock.
    tso_advanced: Duration,
    pub(super) safe_point: u64,
    pub(super) services: Vec<ServicePoint>,
    /// When client-go last polled the GC safe point, by the runtime clock.
    pub(super) gc_polled_at: Option<Duration>,
    /// How far each range has resolved its locks.
    pub(super) unlocked: Unlocked,
    pub(super) stores: BTreeMap<StoreId, StoreInfo>,
    /// The process instance that registered each store.
    pub(super) newcomers: BTreeMap<StoreId, u64>,
    /// When this leader allocated each store's id, by the runtime clock.
    pub(super) arrived: BTreeMap<StoreId, Duration>,
    pub(super) heard: BTreeMap<StoreId, Heard>,
    /// The results of the last poll of the stores.
    pub(super) findings: Findings,
    /// The stores whose leaders are evicted because their disks are slow.
    pub(super) slow_disks: SlowDisks,
    pub(super) directory: Directory,
    pub(super) sizes: BTreeMap<RangeId, u64>,
    /// Why oversized ranges cannot be split.
    pub(super) kept_whole: BTreeMap<RangeId, String>,
    /// The load of each range, as [`RangeView::load`]. After a leader change, it is the previous leader's figure.
    pub(super) loads: BTreeMap<RangeId, u64>,
    /// Why overloaded ranges cannot be split.
    pub(super) busy_whole: BTreeMap<RangeId, String>,
    /// When this leader last saw each range's descriptor change, by the runtime clock.
    pub(super) changed: BTreeMap<RangeId, Duration>,
    /// When this leader last saw each range split or created, by the runtime clock.
    pub(super) cut: BTreeMap<RangeId, Duration>,
    pub(super) settings: Settings,
    /// The feature level that all stores support.
    pub(super) features: FeatureLevel,
    /// The placement group itself, as of the last scheduling pass.
    pub(super) group: Option<RangeView>,
    /// When this leader took over, by the runtime clock. No store counts as silent since before then.
    pub(super) since: Duration,
    /// Recent decisions and their results, oldest first.
    pub(super) history: VecDeque<Past>,
    pub(super) running: Vec<Running>,
    /// Merges in progress, by id.
    pub(super) merges: BTreeMap<u64, MergeRow>,
    /// The merges that a task of this leader is driving.
    pub(super) driven: BTreeSet<u64>,
    /// Recently moved ranges, with the end of their cool-down.
    pub(super) moved: BTreeMap<RangeId, Duration>,
    /// Inconsistent replicas, at most one per range.
    pub(super) differing: BTreeMap<RangeId, Differing>,
    /// Replacements of inconsistent replicas that have started but are not yet counted in the metric.
    pub(super) replacements: u64,
    /// The ranges that are being scattered.
    pub(super) scattering: Scattering,
    /// When the next scheduling pass is due, by the runtime clock.
    pub(super) schedule_at: Duration,
}

impl Lead {
    fn new(term: u64, stored: Stored, now: Duration, now_wall_ms: u64) -> Self {
        let mut directory = Directory::new();
        for descriptor in stored.ranges {
            directory.report(Arc::new(descriptor), None, 0);
        }
        Self {
            term,
            ids: stored.ids.unwrap_or_default(),
            tso: Tso::recover(stored.window_ms, now_wall_ms),
            tso_advanced: now,
            safe_point: stored.safe_point,
            services: stored.services,
            gc_polled_at: None,
            unlocked: Unlocked::default(),
            stores: stored.stores.into_iter().map(|store| (store.id, store)).collect(),
            newcomers: stored.newcomers,
            arrived: BTreeMap::new(),
            heard: BTreeMap::new(),
            findings: Findings::default(),
            slow_disks: SlowDisks::default(),
            directory,
            sizes: BTreeMap::new(),
            kept_whole: BTreeMap::new(),
            loads: BTreeMap::new(),
            busy_whole: BTreeMap::new(),
            changed: BTreeMap::new(),
            cut: BTreeMap::new(),
            settings: Settings::new(stored.settings),
            features: stored.features,
            group: None,
            since: now,
            history: VecDeque::new(),
            running: Vec::new(),
            merges: stored.merges.into_iter().map(|row| (row.id, row)).collect(),
            driven: BTreeSet::new(),
            moved: BTreeMap::new(),
            differing: BTreeMap::new(),
            replacements: 0,
            scattering: Scattering::default(),
            schedule_at: Duration::ZERO,
        }
    }

    /// The timestamp oracle, advanced by the elapsed time if it is ahead of the clock.
    fn advanced_tso(&mut self, now: Duration, now_wall_ms: u64) -> &mut Tso {
        let elapsed = now.saturating_sub(self.tso_advanced);
        if elapsed >= ADVANCE_PERIOD {
            self.tso_advanced = now;
            self.tso.advance(elapsed.as_millis() as u64, now_wall_ms);
        }
        &mut self.tso
    }

    /// Adds a record to the history, and drops the oldest one if the history is full.
    pub(super) fn remember(&mut self, past: Past) {
        if self.history.len() == HISTORY_MAX {
            self.history.pop_front();
        }
        self.history.push_back(past);
    }

    /// Describes how the last identical operator ended.
    pub(super) fn last_end(&self, operator: Operator) -> &str {
        let ended =
            |past: &&Past| past.operator == Some(operator) && past.decision.operator.is_none();
        let last = self.history.iter().rev().find(ended);
        last.map_or("its operator no longer exists", |past| &past.decision.summary)
    }
}

impl Place {
    fn not_leader(&self) -> ServerError {
        ServerError::NotPlacementLeader { leader: self.leader_store() }
    }

    /// The placement leader, according to the local replica. A store without one returns the last reported leader.
    pub fn leader_store(&self) -> Option<StoreId> {
        match self.holder() {
            Some(holder) => holder.leader().leader.map(|leader| leader.store),
            None => {
                let heard = self.inner.heard_leader.load(std::sync::atomic::Ordering::Relaxed);
                Some(StoreId(heard)).filter(|store| store.get() != 0)
            }
        }
    }

    /// True while this node is the placement leader and has loaded the tables.
    pub(super) fn leads(&self) -> bool {
        self.inner.lead.lock().is_some()
    }

    /// Runs a function on the leader's state, under its lock. Fails if this node is not the leader.
    pub(super) fn with_lead<T>(&self, look: impl FnOnce(&mut Lead) -> T) -> Result<T, ServerError> {
        match self.inner.lead.lock().as_mut() {
            Some(lead) => Ok(look(lead)),
            None => Err(self.not_leader()),
        }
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
        let mut stored = Stored::load(handle.snapshot.as_ref())?;
        if stored.cluster.is_none() || has(Bug::TablesOfInit) {
            self.write(term, self.first_rows()).await?;
            let handle = replica.read().await?;
            stored = Stored::load(handle.snapshot.as_ref())?;
        }
        let mut lead = Lead::new(term, stored, self.parts().runtime.now(), self.time_ms());
        for store in lead.stores.values() {
            self.parts().addresses.set(store.clone());
        }
        if let Some(upper_ms) = lead.tso.window_needed(self.time_ms()) {
            self.write(term, vec![rows::window(upper_ms)]).await?;
            lead.tso.window_persisted(upper_ms);
        }
        *self.inner.lead.lock() = Some(lead);
        self.parts().metrics.leading.set(1);
        Ok(())
    }

    /// The initial rows, from the bootstrap plan.
    fn first_rows(&self) -> Vec<Row> {
        let plan = &self.parts().plan;
        let stores = plan.stores.iter().map(|store| {
            rows::store(&StoreInfo {
                id: store.id,
                address: store.address.clone(),
                http: store.http.clone(),
                ..StoreInfo::default()
            })
        });
        let mut all: Vec<Row> = stores.collect();
        all.extend(plan.ranges.iter().map(rows::range));
        all.push(rows::ids(&plan.ids));
        all.push(rows::cluster(plan.cluster.get()));
        all
    }

    /// Proposes rows in `term` and waits until they are applied. After a failure the stored state is unknown, so the
    /// in-memory state is dropped.
    async fn write(&self, term: u64, rows: Vec<Row>) -> Result<(), ServerError> {
        let result = self.try_write(term, rows).await;
        if result.is_err() {
            *self.inner.lead.lock() = None;
            self.parts().metrics.leading.set(0);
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
    /// applied.
    pub(super) async fn change<T>(
        &self,
        plan: impl FnOnce(&Lead) -> Result<(Vec<Row>, T), ServerError>,
        commit: impl FnOnce(&mut Lead, &T),
    ) -> Result<T, ServerError> {
        let _writing = self.inner.writing.lock().await;
        let (term, rows, outcome) =
            self.with_lead(|lead| plan(lead).map(|(rows, outcome)| (lead.term, rows, outcome)))??;
        if !rows.is_empty() {
            self.write(term, rows).await?;
        }
        self.with_lead(|lead| commit(lead, &outcome))?;
        Ok(outcome)
    }

    /// Persists the next timestamp window before the current one runs out.
    pub(super) async fn renew_window(&self) -> Result<(), ServerError> {
        let (now, wall) = (self.parts().runtime.now(), self.time_ms());
        let needed = self.with_lead(|lead| lead.advanced_tso(now, wall).window_needed(wall))?;
        let Some(upper) = needed else {
            return Ok(());
        };
        if has(Bug::WindowNotPersisted) {
            return self.with_lead(|lead| lead.tso.window_persisted(upper));
        }
        let needed = |lead: &Lead| {
            let upper = lead.tso.window_needed(wall);
            Ok((upper.map(rows::window).into_iter().collect(), upper))
        };
        self.change(needed, |lead, upper| {
            if let Some(upper) = upper {
                lead.tso.window_persisted(*upper);
            }
        })
        .await?;
        Ok(())
    }

    /// Allocates `count` timestamps within one millisecond, and returns the last.
    pub(super) async fn take_timestamps(&self, count: u32) -> Result<Timestamp, ServerError> {
        use cribwork_placement::{PlacementError, TsoError};
        if count >= LARGE_COUNT {
            self.pace_large_count().await?;
        }
        let (now, wall) = (self.parts().runtime.now(), self.time_ms());
        let (term, taken) =
            self.with_lead(|lead| (lead.term, lead.advanced_tso(now, wall).take(count, wall)))?;
        let batch = match taken {
            Err(TsoError::WindowExhausted { .. }) => {
                self.renew_window().await?;
                let wall = self.time_ms();
                self.with_lead(|lead| lead.tso.take(count, wall))?.map_err(PlacementError::from)?
            }
            taken => taken.map_err(PlacementError::from)?,
        };
        self.prove_leadership(term).await?;
        let metrics = &self.parts().metrics;
        metrics.timestamp_requests.inc();
        metrics.timestamps.inc_by(u64::from(count));
        self.parts().clock.observe(batch.last());
        Ok(batch.last())
    }

    /// Admits large requests one at a time while the oracle is ahead of the clock. Each may consume a millisecond, so a
    /// fast caller could otherwise push cluster time ahead, and with it TTL expiry and garbage collection.
    async fn pace_large_count(&self) -> Result<(), ServerError> {
        if self.with_lead(|lead| lead.tso.physical_ms())? > self.time_ms() {
            let _turn = self.inner.large_counts.lock().await;
            self.parts().runtime.sleep(LARGE_COUNT_PAUSE).await;
        }
        Ok(())
    }

    /// Checks that this node is still the leader in `term`, by its leader lease or a ReadIndex. The check happens after
    /// this call began.
    async fn prove_leadership(&self, term: u64) -> Result<(), ServerError> {
        if has(Bug::TsoUnproven) {
            return Ok(());
        }
        let replica = self.replica().ok_or_else(|| self.not_leader())?;
        let handle = match replica.try_read() {
            Some(handle) => handle,
            None => replica.read().await?,
        };
        match handle.token.term() == term {
            true => Ok(()),
            false => Err(self.not_leader()),
        }
    }

    /// Allocates `count` consecutive ids, and returns the first.
    pub(super) async fn reserve_ids(&self, kind: IdKind, count: u32) -> Result<u64, ServerError> {
        let reserve = |lead: &Lead| {
            let mut ids = lead.ids.clone();
            let first = ids.reserve(kind, u64::from(count))?;
            Ok((vec![rows::ids(&ids)], (first, ids)))
        };
        let (first, _) = self.change(reserve, |lead, (_, ids)| lead.ids = ids.clone()).await?;
        Ok(first)
    }

    /// The ranges that are still in their cool-down after a move.
    pub(super) fn recently_moved(lead: &mut Lead, now: Duration) -> BTreeSet<RangeId> {
        lead.moved.retain(|_, until| *until > now);
        lead.moved.keys().copied().collect()
    }
}
