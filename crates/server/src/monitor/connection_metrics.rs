//! The connections of each port, read from its limiter at each scrape.

use std::fmt;
use std::sync::Weak;

use cribwork_rpc::connection_limiter::{ConnectionLimiter, ConnectionUsage};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;

/// A gauge with one series per port: name, help and value.
type PortGauge = (&'static str, &'static str, fn(&ConnectionUsage) -> usize);

const GAUGES: [PortGauge; 2] = [
    ("cribwork_connections_open", "Open inbound connections", |it| it.open),
    ("cribwork_connections_max", "The port's connection limit", |it| it.max),
];

/// The ports, each with the value of its label `port`.
#[derive(Debug)]
pub(crate) struct ConnectionMetrics(pub(crate) Vec<(String, Weak<ConnectionLimiter>)>);

impl Collector for ConnectionMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let ports: Vec<_> = self
            .0
            .iter()
            .filter_map(|(port, it)| Some(([("port", port.as_str())], it.upgrade()?.usage())))
            .collect();
        for (name, help, value) in GAUGES {
            let mut gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (labels, usage) in &ports {
                gauge.encode_family(labels)?.encode_gauge(&value(usage))?;
            }
        }
        let (name, help) = ("cribwork_connections_accepted", "Inbound connections accepted");
        let mut accepted = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (labels, usage) in &ports {
            ConstCounter::new(usage.accepted).encode(accepted.encode_family(labels)?)?;
        }
        Ok(())
    }
}
