//! Decides which requests are recorded, and passes them to the slow-request log and the exporter.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cribwork_auth::Tenant;
use cribwork_types::limits::SLOW_REQUEST_MS;
use cribwork_types::{Runtime, StoreId, Timestamp};
use parking_lot::Mutex;
use tonic::metadata::MetadataMap;

use super::export::{Export, TraceQueue};
use super::record::{Begun, Outcome, RequestTrace};
use super::slow_log::{SlowLog, SlowRequest, write_line};
use super::stage::{Stage, StageTimes};
use crate::metrics::KvMetrics;
use crate::request::trace_parent::TraceParent;

/// Records the slow and the sampled requests of one store.
pub struct Tracer {
    store: StoreId,
    runtime: Arc<dyn Runtime>,
    metrics: KvMetrics,
    /// A request that takes this many nanoseconds is slow.
    slow_ns: AtomicU64,
    slow_log: Mutex<SlowLog>,
    export: OnceLock<Export>,
}

impl Tracer {
    pub(crate) fn new(store: StoreId, runtime: Arc<dyn Runtime>, metrics: KvMetrics) -> Arc<Self> {
        let slow_ns = AtomicU64::new(SLOW_REQUEST_MS * 1_000_000);
        let (slow_log, export) = (Mutex::default(), OnceLock::new());
        Arc::new(Self { store, runtime, metrics, slow_ns, slow_log, export })
    }

    /// Sets the time from which a request counts as slow. With zero, none does.
    pub fn set_slow_threshold(&self, threshold: Duration) {
        let nanos = u64::try_from(threshold.as_nanos()).ok().filter(|nanos| *nanos > 0);
        self.slow_ns.store(nanos.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// The recent entries of the slow-request log, oldest first.
    pub fn slow_requests(&self) -> Vec<SlowRequest> {
        self.slow_log.lock().entries()
    }

    /// Starts queueing slow requests, and the share `sample` (0 to 1) of the others. Returns `None` if the store has an
    /// exporter already.
    pub fn start_export(&self, sample: f64) -> Option<TraceQueue> {
        let (export, queue) = Export::open(sample, &self.metrics);
        self.export.set(export).is_ok().then_some(queue)
    }

    /// The client's span of a unary call, if traces are exported.
    #[doc(hidden)]
    pub fn parent_of(&self, metadata: &MetadataMap) -> Option<Arc<TraceParent>> {
        self.export.get()?;
        TraceParent::parse(metadata.get(TraceParent::HEADER)?.as_bytes()).map(Arc::new)
    }

    /// True if a finished request is slow or sampled. Sampling goes by `start_ts` if there is one, so that a
    /// transaction is sampled as a whole.
    #[inline]
    #[doc(hidden)]
    pub fn wants(
        &self,
        started: Duration,
        took: Duration,
        start_ts: Option<Timestamp>,
        parent: Option<&TraceParent>,
    ) -> bool {
        let is_sampled = |export: &Export| match (parent, start_ts) {
            (Some(parent), _) => parent.is_sampled,
            (None, Some(ts)) => export.samples(ts.get()),
            (None, None) => export.samples(started.as_nanos() as u64),
        };
        self.is_slow(took) || self.export.get().is_some_and(is_sampled)
    }

    fn is_slow(&self, took: Duration) -> bool {
        took.as_nanos() as u64 >= self.slow_ns.load(Ordering::Relaxed)
    }

    /// Records a request that [`Self::wants`] has chosen. The time outside its `waits` counts as evaluation.
    #[cold]
    #[inline(never)]
    pub(crate) fn record(
        &self,
        begun: &Begun,
        tenant: Option<&Tenant>,
        outcome: &mut dyn Outcome,
        took: Duration,
        waits: StageTimes,
    ) {
        let trace = RequestTrace {
            call: begun.kind.name(),
            user: tenant.map(|tenant| tenant.caller().identity().user.clone()),
            range: begun.range,
            start_ts: begun.start_ts,
            outcome: outcome.outcome_name(),
            took,
            stages: waits,
            parent: begun.parent.as_deref().copied(),
            ..RequestTrace::default()
        };
        self.publish(trace, &begun.key);
    }

    /// Completes the `trace` of a request for `key` that has just ended, and logs and exports it.
    #[doc(hidden)]
    pub fn publish(&self, mut trace: RequestTrace, key: &[u8]) {
        let rest = trace.took.saturating_sub(trace.stages.total());
        trace.stages.record(Stage::Evaluation, rest);
        trace.store = self.store;
        trace.ended_unix_ms = self.runtime.wall_ms();
        trace.is_slow = self.is_slow(trace.took);
        if trace.is_slow {
            self.metrics.slow_requests.inc();
            // The lock is released before the line is written.
            let admitted = self.slow_log.lock().admit(self.runtime.now(), &trace);
            if let Some(left_out) = admitted {
                write_line(&trace, key, left_out);
            }
        }
        if let Some(export) = self.export.get() {
            export.offer(trace);
        }
    }
}
