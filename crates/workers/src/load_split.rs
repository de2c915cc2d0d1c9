//! Load-based splitting: the leader's store splits a hot range at a key that halves its load.
//!
//! Once a second, the store checks the load of each range. It samples the keys that requests touch in each range over
//! the limit. If the range stays over the limit for `BUSY_CHECKS` checks, the samples yield a split key, or show that
//! no split would help ([`load_bounds_or_raw`]). Both halves are then measured again. The placement driver decides where their
//! leaders go. The ranges of etcd namespaces are measured, but never split here.
//!
//! The store also samples its busiest ranges below the limit, and those of etcd namespaces, to report their hot keys.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cribwork_engine::{Engine, EngineError};
use cribwork_kv::RangeOps;
use cribwork_multiraft::{MultiRaft, Replica};
use cribwork_pd::SPLIT_LOAD;
use cribwork_proto::cribwork::admin::ServedRequests;
use cribwork_router::{LOAD_SAMPLES_MIN, LoadSample, load_bounds_or_raw};
use cribwork_types::mutant;
use cribwork_types::namespace::Name;
use cribwork_types::quirk::{Quirk, at_work};
use cribwork_types::{KeyRange, RangeId, Runtime, namespace};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;

use super::busiest_ranges::{BusiestRange, BusiestRanges};
use super::local_ranges::LocalRanges;
use super::range_loads::{LoadSamples, RangeLoads};
use super::split_check::{allows_raw_bounds, divides, keeping_logs_whole, separator};
use crate::mutants;
use crate::scan::scan;

/// The limit under [`Quirk::BusyRanges`].
const BUSY_LOAD: u64 = 6;
/// Interval between checks.
const PERIOD: Duration = Duration::from_secs(1);
/// Number of consecutive checks for which a range must be over the limit before it is split.
const BUSY_CHECKS: u32 = 10;
/// The same under [`Quirk::BusyRanges`].
const BUGGIFY_BUSY_CHECKS: u32 = 4;
/// Target number of samples per check.
const SAMPLES_PER_CHECK: u64 = 32;
/// Samples kept per range. The oldest are dropped.
const SAMPLES_MAX: usize = 512;

/// Counters of splits by load.
#[derive(Clone, Debug, Default)]
pub struct LoadSplitMetrics {
    done: Counter,
    failed: Counter,
    unsplittable: Counter,
}

impl LoadSplitMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let m = Self::default();
        let counters = [
            ("splits", "Ranges split because of their load", &m.done),
            ("failures", "Failed splits by load", &m.failed),
            ("kept_whole", "Times a busy range was found to be unsplittable", &m.unsplittable),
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
    /// Checks since it exceeded the limit, or since the last attempt to split it.
    checks: u32,
    samples: VecDeque<LoadSample>,
    /// Why it was not split.
    why: Option<String>,
}

/// Splits the busy ranges that this store leads.
pub struct LoadSplitter {
    multi: MultiRaft,
    ranges: Arc<LocalRanges>,
    engine: Arc<dyn Engine>,
    runtime: Arc<dyn Runtime>,
    metrics: LoadSplitMetrics,
    loads: RangeLoads,
    /// The load above which a range is split; 0 disables splitting.
    limit: AtomicU64,
    busy: Mutex<BTreeMap<RangeId, Busy>>,
    busiest: Mutex<BusiestRanges>,
    /// Ranges that the next heartbeat must report.
    changed: Mutex<BTreeSet<RangeId>>,
}

impl LoadSplitter {
    pub fn new(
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
            busiest: Mutex::default(),
            changed: Mutex::default(),
        })
    }

    /// Sets the split load from a heartbeat response. Zero disables splitting.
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

    /// The range's average requests per second; `None` if this store has only just become its leader.
    pub(crate) fn load(&self, range: RangeId) -> Option<u64> {
        self.loads.of(range)
    }

    /// The requests that each range has served since the last call.
    pub(crate) fn take_served(&self) -> Vec<ServedRequests> {
        self.loads.take_served()
    }

    /// The busiest ranges at the last check, with their hot keys.
    pub(crate) fn busiest(&self) -> Vec<BusiestRange> {
        self.busiest.lock().report()
    }

    /// Why the busy `range` is not split, if it is unsplittable.
    pub(crate) fn unsplittable_reason(&self, range: RangeId) -> Option<String> {
        self.busy.lock().get(&range).and_then(|busy| busy.why.clone())
    }

    /// Returns the ranges whose load or unsplittable reason has changed since the last call.
    pub(crate) fn take_changed(&self) -> BTreeSet<RangeId> {
        std::mem::take(&mut *self.changed.lock())
    }

    /// Checks once per period. Runs until `stop`.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let check = async {
            loop {
                self.runtime.sleep(PERIOD).await;
                let (splitter, replicas) = (self.clone(), self.multi.replicas().len());
                for replica in scan(&*self.runtime, replicas, move || splitter.check()).await {
                    self.split(&replica).await;
                }
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = check => {}
        }
    }

    /// Samples the busy ranges, and returns those that have been busy long enough to split.
    fn check(&self) -> Vec<Arc<Replica>> {
        let LoadSamples { served, changed } =
            self.loads.sample(&self.multi.replicas(), self.runtime.now());
        self.changed.lock().extend(changed);
        let limit = self.limit();
        let checks_needed =
            if at_work(Quirk::BusyRanges) { BUGGIFY_BUSY_CHECKS } else { BUSY_CHECKS };
        let mut busy = self.busy.lock();
        let mut before = std::mem::take(&mut *busy);
        let mut due = Vec::new();
        let mut busiest = self.busiest.lock();
        let loads = served.iter().map(|(replica, load)| (replica.range_id(), *load)).collect();
        for range in busiest.select(loads) {
            if !before.contains_key(&range)
                && let Some(replica) = self.multi.replica(range)
            {
                replica.load().take_samples(0);
            }
        }
        for (replica, load) in served {
            let descriptor = replica.descriptor();
            let may_split = load > limit && !namespace::is_namespace_range(&descriptor.span);
            if !may_split && !busiest.tracks(replica.range_id()) {
                continue;
            }
            let samples = replica.load().take_samples((load / SAMPLES_PER_CHECK).max(1));
            busiest.add(replica.range_id(), Name::of_head(&descriptor.span.start), &samples);
            if !may_split {
                continue;
            }
            // Samples from before the range was busy were taken at another rate, so the split ignores them.
            let mut one = Busy::default();
            if let Some(known) = before.remove(&replica.range_id()) {
                one = known;
                one.samples.extend(samples);
            }
            let surplus = one.samples.len().saturating_sub(SAMPLES_MAX);
            one.samples.drain(..surplus);
            one.checks += 1;
            if one.checks > checks_needed && one.samples.len() >= LOAD_SAMPLES_MIN {
                one.checks = 0;
                due.push(replica.clone());
            }
            busy.insert(replica.range_id(), one);
        }
        // The remaining ranges are no longer busy, or no longer led by this store.
        for (range, one) in before {
            if let Some(replica) = self.multi.replica(range) {
                replica.load().take_samples(0);
            }
            if one.why.is_some() {
                self.changed.lock().insert(range);
            }
        }
        due
    }

    /// Splits one range, if that would help.
    async fn split(&self, replica: &Arc<Replica>) {
        let range = replica.range_id();
        let taken = self.busy.lock().get_mut(&range).map(|busy| std::mem::take(&mut busy.samples));
        let samples: Vec<LoadSample> = taken.into_iter().flatten().collect();
        let bound = match self.find_split_key(&replica.descriptor().span, &samples) {
            Ok(bound) => bound,
            Err(why) => return self.mark_unsplittable(range, why),
        };
        match self.ranges.split_here(range, bound).await {
            Ok((_, right)) => {
                tracing::info!(%range, right = %right.id, "split a range by load");
                self.metrics.done.inc();
                self.busy.lock().remove(&range);
                replica.load().take_samples(0);
            }
            Err(error) => {
                // A leadership transfer or conf change may have intervened. The split is retried if the range stays
                // busy.
                tracing::info!(%range, %error, "cannot split a busy range now");
                self.metrics.failed.inc();
            }
        }
    }

    fn mark_unsplittable(&self, range: RangeId, why: String) {
        tracing::info!(%range, why, "a busy range is unsplittable");
        self.metrics.unsplittable.inc();
        if let Some(busy) = self.busy.lock().get_mut(&range) {
            busy.why = Some(why);
        }
        self.changed.lock().insert(range);
    }

    /// Returns the best split key with data on both sides, or the reason why there is none.
    fn find_split_key(&self, span: &KeyRange, samples: &[LoadSample]) -> Result<Bytes, String> {
        let bounds = load_bounds_or_raw(samples, span, allows_raw_bounds(&self.multi));
        let bounds = bounds.map_err(|whole| whole.why().to_owned())?;
        let snapshot = self.engine.snapshot();
        let unreadable = |error: EngineError| format!("its data cannot be read: {error}");
        let check = |bound: &Bytes| divides(&*snapshot, span, bound).map_err(unreadable);
        if let Some(bound) =
            mutants::lowest_split_key(span).filter(|_| mutant!("busy-cuts-nothing"))
        {
            return Ok(bound);
        }
        for bound in bounds {
            if check(&bound)? {
                let mut separator = separator(&*snapshot, span, &bound).map_err(unreadable)?;
                // Requests for absent keys are load too.
                samples.iter().for_each(|sample| sample.keep_in(&mut separator));
                let bound = keeping_logs_whole(&*snapshot, span, separator.shortest());
                if let Some(bound) = bound.map_err(unreadable)? {
                    return Ok(bound);
                }
            }
        }
        Err("every key that would divide the load has no data on one side".to_owned())
    }
}
