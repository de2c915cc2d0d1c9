//! Transport metrics, with the prefix `cribwork_transport_`. `messages_sent / frames_sent` measures batching.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use crate::{Class, SendError, TransportError};
use cribwork_types::{CodedError, StoreId};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ClassLabel {
    class: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReasonLabel {
    reason: &'static str,
}

/// The label that etcd gives a peer: its member id in hexadecimal.
type PeerLabel = [(&'static str, String); 1];

fn peer_label(peer: StoreId) -> PeerLabel {
    [("To", format!("{:x}", peer.get()))]
}

/// The metrics of the link to one peer. Only the etcd ports export them.
pub(crate) struct LinkMetrics {
    pub(crate) round_trips: Histogram,
    pub(crate) failures: Counter,
}

fn round_trip_histogram() -> Histogram {
    Histogram::new(exponential_buckets(100e-6, 2.0, 16))
}

/// Counters and gauges of one transport, all peers together. Clones share them.
#[derive(Clone, Debug)]
pub struct TransportMetrics {
    pub(crate) messages_sent: [Counter; 3],
    pub(crate) queue_depth: [Gauge; 3],
    pub(crate) frames_sent: Counter,
    pub(crate) bytes_sent: Counter,
    pub(crate) frames_in_flight: Gauge,
    pub(crate) messages_received: Counter,
    pub(crate) frames_received: Counter,
    pub(crate) bytes_received: Counter,
    pub(crate) receive_busy_seconds: Counter<f64, AtomicU64>,
    pub(crate) streams_opened: Counter,
    pub(crate) reconnects: Counter,
    dropped: Family<ReasonLabel, Counter>,
    failures: Family<ReasonLabel, Counter>,
    refused: Family<ReasonLabel, Counter>,
    link_round_trips: Family<PeerLabel, Histogram>,
    link_failures: Family<PeerLabel, Counter>,
}

impl TransportMetrics {
    /// Registers all of them under the prefix `cribwork_transport`.
    pub fn new(registry: &mut Registry) -> Self {
        let registry = registry.sub_registry_with_prefix("cribwork_transport");
        let messages_sent = Family::<ClassLabel, Counter>::default();
        let queue_depth = Family::<ClassLabel, Gauge>::default();
        let label = |class: Class| ClassLabel { class: class.name() };
        let metrics = Self {
            messages_sent: Class::ALL.map(|class| messages_sent.get_or_create_owned(&label(class))),
            queue_depth: Class::ALL.map(|class| queue_depth.get_or_create_owned(&label(class))),
            frames_sent: Counter::default(),
            bytes_sent: Counter::default(),
            frames_in_flight: Gauge::default(),
            messages_received: Counter::default(),
            frames_received: Counter::default(),
            bytes_received: Counter::default(),
            receive_busy_seconds: Counter::default(),
            streams_opened: Counter::default(),
            reconnects: Counter::default(),
            dropped: Family::default(),
            failures: Family::default(),
            refused: Family::default(),
            link_round_trips: Family::new_with_constructor(round_trip_histogram as fn() -> _),
            link_failures: Family::default(),
        };
        let m = &metrics;
        let counters = [
            ("frames_sent", "Frames sent to peers", &m.frames_sent),
            ("bytes_sent", "Bytes sent to peers, including overhead", &m.bytes_sent),
            ("messages_received", "Messages received from peers", &m.messages_received),
            ("frames_received", "Frames received from peers", &m.frames_received),
            ("bytes_received", "Bytes received from peers, including overhead", &m.bytes_received),
            ("streams_opened", "Outbound streams that a peer accepted", &m.streams_opened),
            ("reconnects", "Outbound streams reopened after a failure", &m.reconnects),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
        let help = "Time that the streams from all peers have spent dispatching messages";
        registry.register("receive_busy_seconds", help, m.receive_busy_seconds.clone());
        registry.register("messages_sent", "Messages sent to peers", messages_sent);
        registry.register("queue_depth", "Messages queued for sending", queue_depth);
        registry.register(
            "frames_in_flight",
            "Frames sent and not acknowledged",
            m.frames_in_flight.clone(),
        );
        registry.register("messages_dropped", "Messages not sent, by reason", m.dropped.clone());
        registry.register(
            "stream_failures",
            "Outbound streams that failed to open or broke, by error code",
            m.failures.clone(),
        );
        registry.register(
            "handshakes_refused",
            "Inbound streams refused, by reason",
            m.refused.clone(),
        );
        metrics
    }

    /// Registers the traffic between stores under the names that etcd has for it.
    #[doc(hidden)]
    pub fn register_as_etcd(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("etcd_network_peer");
        registry.register("sent_bytes", "Bytes sent to peers", self.bytes_sent.clone());
        registry.register(
            "received_bytes",
            "Bytes received from peers",
            self.bytes_received.clone(),
        );
        let help = "Streams to a peer that failed to open or broke";
        registry.register("sent_failures", help, self.link_failures.clone());
        let help = "Time until a peer acknowledged a frame";
        registry.register("round_trip_time_seconds", help, self.link_round_trips.clone());
    }

    pub(crate) fn of_link(&self, peer: StoreId) -> LinkMetrics {
        let label = peer_label(peer);
        LinkMetrics {
            round_trips: self.link_round_trips.get_or_create_owned(&label),
            failures: self.link_failures.get_or_create_owned(&label),
        }
    }

    /// Removes the series of a link that will never be used again.
    pub(crate) fn remove_link(&self, peer: StoreId) {
        let label = peer_label(peer);
        self.link_round_trips.remove(&label);
        self.link_failures.remove(&label);
    }

    pub(crate) fn send_failed(&self, error: &SendError) {
        self.dropped.get_or_create(&ReasonLabel { reason: error.code() }).inc();
    }

    pub(crate) fn dropped_on_disconnect(&self, messages: usize) {
        let label = ReasonLabel { reason: "disconnected" };
        self.dropped.get_or_create(&label).inc_by(messages as u64);
    }

    pub(crate) fn stream_failed(&self, error: &TransportError) {
        self.failures.get_or_create(&ReasonLabel { reason: error.code() }).inc();
    }

    pub(crate) fn handshake_refused(&self, reason: &'static str) {
        self.refused.get_or_create(&ReasonLabel { reason }).inc();
    }
}

#[cfg(test)]
impl TransportMetrics {
    pub(crate) fn refusals(&self, reason: &'static str) -> u64 {
        self.refused.get_or_create(&ReasonLabel { reason }).get()
    }

    pub(crate) fn drops(&self, reason: &'static str) -> u64 {
        self.dropped.get_or_create(&ReasonLabel { reason }).get()
    }

    pub(crate) fn failures(&self, code: &'static str) -> u64 {
        self.failures.get_or_create(&ReasonLabel { reason: code }).get()
    }
}
