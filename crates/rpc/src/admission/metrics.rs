//! The metrics of admission control.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use super::{Admission, Lane, Refusal};

struct AdmissionMetrics(Arc<Admission>);

impl Admission {
    /// Registers its metrics, except those of the response budget.
    pub fn register(self: &Arc<Self>, registry: &mut Registry) {
        registry.register_collector(Box::new(AdmissionMetrics(self.clone())));
    }
}

impl fmt::Debug for AdmissionMetrics {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("AdmissionMetrics")
    }
}

impl Collector for AdmissionMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let figures = Lane::QUEUED.map(|(lane, name)| {
            let state = self.0.lanes[lane as usize].lock();
            (name, [state.queue.len(), state.window.size()])
        });
        let gauges = [
            ("cribwork_admission_waiting", "Requests that wait for admission"),
            ("cribwork_admission_window", "The cost of the requests that may run at once"),
        ];
        for (index, (name, help)) in gauges.into_iter().enumerate() {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (lane, values) in figures {
                family.encode_family(&[("lane", lane)])?.encode_gauge(&(values[index] as i64))?;
            }
        }
        let (name, help) = ("cribwork_admission_refused", "Requests that were not admitted");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (refusal, reason) in Refusal::ALL {
            let count = self.0.refused[refusal as usize].load(Ordering::Relaxed);
            family
                .encode_family(&[("reason", reason)])?
                .encode_counter::<NoLabelSet, _, u64>(&count, None)?;
        }
        Ok(())
    }
}
