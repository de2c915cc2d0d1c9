//! Sampling, and the queue from which an exporter takes traces.

use cribwork_types::SplitMix64;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::mpsc;

use super::record::RequestTrace;
use crate::metrics::KvMetrics;

/// The traces that may wait for the exporter. More are dropped.
const QUEUED_MAX: usize = 4096;
/// The part of the queue that only slow requests may fill.
const SLOW_RESERVE: usize = 1024;

/// The exporter's end of the queue.
pub struct TraceQueue {
    traces: mpsc::Receiver<RequestTrace>,
    exported: Counter,
    dropped: Counter,
}

impl TraceQueue {
    /// Waits for a trace, and takes up to `max`. Returns `None` once the service is gone.
    pub async fn next_batch(&mut self, max: usize) -> Option<Vec<RequestTrace>> {
        let mut batch = Vec::new();
        let taken = self.traces.recv_many(&mut batch, max).await;
        (taken > 0).then_some(batch)
    }

    /// Counts traces that the collector has accepted.
    pub fn count_exported(&self, traces: usize) {
        self.exported.inc_by(traces as u64);
    }

    /// Counts traces that could not be delivered.
    pub fn count_dropped(&self, traces: usize) {
        self.dropped.inc_by(traces as u64);
    }
}

/// The service's end of the queue.
pub(super) struct Export {
    /// The sampled share of requests, in units of 2^-32.
    share: u64,
    traces: mpsc::Sender<RequestTrace>,
    dropped: Counter,
}

impl Export {
    pub(super) fn open(sample: f64, metrics: &KvMetrics) -> (Self, TraceQueue) {
        let (sender, traces) = mpsc::channel(QUEUED_MAX);
        let (exported, dropped) = (metrics.traces_exported.clone(), metrics.traces_dropped.clone());
        let share = (sample * (1_u64 << 32) as f64) as u64;
        let export = Self { share, traces: sender, dropped: dropped.clone() };
        (export, TraceQueue { traces, exported, dropped })
    }

    /// True for the sampled share of all seeds. Every node makes the same choice.
    pub(super) fn samples(&self, seed: u64) -> bool {
        (SplitMix64::mix(seed) >> 32) < self.share
    }

    /// Queues a trace or drops it, without waiting.
    pub(super) fn offer(&self, trace: RequestTrace) {
        let has_room = trace.is_slow || self.traces.capacity() > SLOW_RESERVE;
        if !has_room || self.traces.try_send(trace).is_err() {
            self.dropped.inc();
        }
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::registry::Registry;

    use super::*;

    fn open(sample: f64) -> (Export, TraceQueue) {
        Export::open(sample, &KvMetrics::register(&mut Registry::default()))
    }

    #[test]
    fn the_share_holds_for_evenly_spaced_timestamps() {
        let [none, some, all] = [0.0, 0.1, 1.0].map(|sample| {
            let (export, _) = open(sample);
            (0..10_000_u64).filter(|ms| export.samples(*ms << 18)).count()
        });
        assert_eq!((none, all), (0, 10_000));
        assert!((850..1150).contains(&some), "{some}");
    }

    #[tokio::test]
    async fn sampled_requests_leave_room_for_slow_ones() {
        let (export, mut queue) = open(1.0);
        for is_slow in [false, true] {
            for _ in 0..QUEUED_MAX {
                export.offer(RequestTrace { is_slow, ..RequestTrace::default() });
            }
        }
        let queued = queue.next_batch(2 * QUEUED_MAX).await.unwrap();
        assert_eq!(queued.iter().filter(|trace| trace.is_slow).count(), SLOW_RESERVE);
        assert_eq!((queued.len(), queue.dropped.get()), (QUEUED_MAX, QUEUED_MAX as u64));
    }
}
