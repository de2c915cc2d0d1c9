//! Ranges that serve too much are split by their leader's store, at a key that has half of the load on either side.
//!
//! Once a second the store looks at what each range served. From one that is over the limit it takes samples of
//! the keys that requests touch; if it stays so for [`PATIENCE`] looks, they say where to cut it, or that no
//! cut would help ([`load_bounds`]). Both sides are measured anew. Where they are led is for placement to see to.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_engine::{Engine, EngineError};
use cribwork_multiraft::{MultiRaft, Replica};
use cribwork_router::{LOAD_SAMPLES_MIN, LoadSample, load_bounds};
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::seeded::{Bug, has};
use cribwork_types::{KeyRange, RangeId, Runtime};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;

use crate::autosplit::{divides, first_bound};
use crate::loads::{Looked, RangeLoads};
use crate::ranges::LocalRanges;
use cribwork_kv::RangeOps;
use cribwork_pd::place::SPLIT_LOAD;

/// The limit under [`Quirk::BusyRanges`].
const BUSY_LOAD: u64 = 6;
/// Time between two looks.
const PERIOD: Duration = Duration::from_secs(1);
/// Looks for which a range has to be over the limit before it is split.
const PATIENCE: u32 = 10;
/// The same under [`Quirk::BusyRanges`].
const BUSY_PATIENCE: u32 = 4;
/// Samples that are wanted of each look.
const SAMPLES_A_LOOK: u64 = 32;
/// Samples that are kept of a range; the oldest go.
const SAMPLES_MAX: usize = 512;

/// Counters of splits by load.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoadSplitMetrics {
    done: Counter,
    failed: Counter,
    kept_whole: Counter,
}

impl LoadSplitMetrics {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let m = Self::default();
        let counters = [
            ("splits", "Ranges split because of what they served", &m.done),
            ("failures", "Splits because of load that failed", &m.failed),
            ("kept_whole", "Times that a busy range was found to be indivisible", &m.kept_whole),
        ];
        for (name, help, counter) in counters {
            registry.register(format!("cribwork_loadsplit_{name}"), help, counter.clone());
        }
        m
    }
}

/// A range over the limit.
#[derive(Default)]
struct Busy {
    /// Looks since it is, or since the last attempt to split it.
    looks: u32,
    samples: VecDeque<LoadSample>,
    /// Why it was not split.
    why: Option<String>,
}

/// Splits the busy ranges that this store leads.
pub(crate) struct LoadSplitter {
    multi: MultiRaft,
    ranges: Arc<LocalRanges>,
    engine: Arc<dyn Engine>,
    runtime: Arc<dyn Runtime>,
    metrics: LoadSplitMetrics,
    loads: RangeLoads,
    /// 0 for never.
    limit: AtomicU64,
    busy: Mutex<BTreeMap<RangeId, Busy>>,
    /// Ranges of which the next heartbeat has to tell.
    news: Mutex<BTreeSet<RangeId>>,
}

impl LoadSplitter {
    pub(crate) fn new(
        multi: MultiRaft,
        ranges: Arc<LocalRanges>,
        engine: Arc<dyn Engine>,
        runtime: Arc<dyn Runtime>,
        metrics: LoadSplitMetrics,
    ) -> Arc<Self> {
        Arc::new(Self {
            multi,
            ranges,
            engine,
            runtime,
            metrics,
            loads: RangeLoads::default(),
            limit: AtomicU64::new(SPLIT_LOAD),
            busy: Mutex::default(),
            news: Mutex::default(),
        })
    }

    /// Placement has said from which load on ranges are split; 0 for never.
    pub(crate) fn set_limit(&self, load: u64) {
        self.limit.store(load, Ordering::Relaxed);
    }

    fn limit(&self) -> u64 {
        match (at_work(Quirk::BusyRanges), self.limit.load(Ordering::Relaxed)) {
            (true, _) => BUSY_LOAD,
            (false, 0) => u64::MAX,
            (false, limit) => limit,
        }
    }

    /// What a range serves a second, on average; `None` if its leader is new here.
    pub(crate) fn load(&self, range: RangeId) -> Option<u64> {
        self.loads.of(range)
    }

    /// Why a range that serves too much is not split.
    pub(crate) fn kept_whole(&self, range: RangeId) -> Option<String> {
        self.busy.lock().get(&range).and_then(|busy| busy.why.clone())
    }

    /// Ranges of which there is something else to tell than when this was last asked.
    pub(crate) fn take_news(&self) -> BTreeSet<RangeId> {
        std::mem::take(&mut *self.news.lock())
    }

    /// Looks once a period. Runs until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        let look = async {
            loop {
                self.runtime.sleep(PERIOD).await;
                for replica in self.look() {
                    self.split(&replica).await;
                }
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = look => {}
        }
    }

    /// Takes samples of busy ranges; those that have been busy for long enough.
    fn look(&self) -> Vec<Arc<Replica>> {
        let Looked { served, news } = self.loads.look(&self.multi.replicas(), self.runtime.now());
        self.news.lock().extend(news);
        let limit = self.limit();
        let patience = if at_work(Quirk::BusyRanges) { BUSY_PATIENCE } else { PATIENCE };
        let mut busy = self.busy.lock();
        let mut before = std::mem::take(&mut *busy);
        let mut due = Vec::new();
        for (replica, load) in served {
            if load <= limit {
                continue;
            }
            let mut one = before.remove(&replica.range_id()).unwrap_or_default();
            one.samples.extend(replica.load().take_samples((load / SAMPLES_A_LOOK).max(1)));
            let surplus = one.samples.len().saturating_sub(SAMPLES_MAX);
            one.samples.drain(..surplus);
            one.looks += 1;
            if one.looks > patience && one.samples.len() >= LOAD_SAMPLES_MIN {
                one.looks = 0;
                due.push(replica.clone());
            }
            busy.insert(replica.range_id(), one);
        }
        // The others are not busy any more, or not led here.
        for (range, one) in before {
            if let Some(replica) = self.multi.replica(range) {
                replica.load().take_samples(0);
            }
            if one.why.is_some() {
                self.news.lock().insert(range);
            }
        }
        due
    }

    /// Splits one range, if that would help.
    async fn split(&self, replica: &Arc<Replica>) {
        let range = replica.range_id();
        let taken = self.busy.lock().get_mut(&range).map(|busy| std::mem::take(&mut busy.samples));
        let samples: Vec<LoadSample> = taken.into_iter().flatten().collect();
        let bound = match self.find_bound(&replica.descriptor().span, &samples) {
            Ok(bound) => bound,
            Err(why) => return self.keep_whole(range, why),
        };
        match self.ranges.split_here(range, bound).await {
            Ok((_, right)) => {
                tracing::info!(%range, right = %right.id, "split: it served too much");
                self.metrics.done.inc();
                self.busy.lock().remove(&range);
                replica.load().take_samples(0);
            }
            Err(error) => {
                // Leadership may have moved, or members change: it is tried again if it stays busy.
                tracing::info!(%range, %error, "a busy range stays whole for now");
                self.metrics.failed.inc();
            }
        }
    }

    fn keep_whole(&self, range: RangeId, why: String) {
        tracing::info!(%range, why, "a busy range stays whole");
        self.metrics.kept_whole.inc();
        if let Some(busy) = self.busy.lock().get_mut(&range) {
            busy.why = Some(why);
        }
        self.news.lock().insert(range);
    }

    /// The best bound with data on both sides, or why there is none.
    fn find_bound(&self, span: &KeyRange, samples: &[LoadSample]) -> Result<Bytes, String> {
        let bounds = load_bounds(samples, span).map_err(|whole| whole.why().to_owned())?;
        let snapshot = self.engine.snapshot();
        let look = |bound: &Bytes| {
            let unreadable = |error: EngineError| format!("its data cannot be read: {error}");
            divides(&*snapshot, span, bound).map_err(unreadable)
        };
        if let Some(bound) = first_bound(span).filter(|_| has(Bug::BusyCutsNothing)) {
            assert!(!cfg!(debug_assertions) || look(&bound)?, "a split that leaves nothing");
            return Ok(bound);
        }
        for bound in bounds {
            if look(&bound)? {
                return Ok(bound);
            }
        }
        Err("there is no data on one side of any key that would divide the load".to_owned())
    }
}
