//! Sends the queued traces of one store to a collector.
//!
//! The exporter has its own tokio runtime with one thread. On the node's runtime, encoding would delay requests, and a
//! DNS lookup that hangs would delay the exit.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use cribwork_kv::trace::{TraceQueue, Tracer};
use cribwork_types::{ClusterId, Runtime, SplitMix64};
use opentelemetry::{Key, KeyValue};
use opentelemetry_otlp::{Protocol, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SpanExporter as _;
use reqwest::redirect::Policy;
use tokio::runtime::Builder;

use crate::endpoint::Endpoint;
use crate::spans::spans_of;

/// The most traces in one HTTP request.
const BATCH_TRACES_MAX: usize = 512;
/// The pause after a batch that was not full, in which the next one accumulates.
const BATCH_PAUSE: Duration = Duration::from_millis(100);
/// The time limit of one HTTP request, and the time after which a batch is no longer retried.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The shortest interval between two warnings about the collector.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Exports traces until it is dropped. Dropping it discards the queue, and never waits for the collector.
pub struct TraceExporter {
    /// `None` only while it is dropped.
    thread: Option<tokio::runtime::Runtime>,
    /// `None` once it has started.
    sender: Option<Sender>,
    sample: f64,
}

impl TraceExporter {
    /// Prepares to export slow requests, and the share `sample` of the others. It does not contact the collector.
    ///
    /// # Errors
    /// If the thread cannot start, the system has no root certificates for HTTPS, or an `OTEL_` variable is invalid.
    pub fn new(endpoint: Endpoint, sample: f64, runtime: Arc<dyn Runtime>) -> io::Result<Self> {
        let otlp = SpanExporter::builder()
            .with_http()
            .with_http_client(http_client(&endpoint)?)
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(endpoint.to_string())
            .with_timeout(EXPORT_TIMEOUT)
            .build()
            .map_err(io::Error::other)?;
        let thread = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("traces")
            .enable_all()
            .build()?;
        Ok(Self { thread: Some(thread), sender: Some(Sender { otlp, endpoint, runtime }), sample })
    }

    /// Starts exporting the traces of the node that advertises `address`. Later calls have no effect.
    pub fn start(&mut self, tracer: &Tracer, cluster: ClusterId, address: &str) {
        if let (Some(thread), Some(mut sender)) = (&self.thread, self.sender.take())
            && let Some(queue) = tracer.start_export(self.sample)
        {
            tracing::info!(endpoint = %sender.endpoint, sample = self.sample, "exporting traces");
            sender.otlp.set_resource(&resource(cluster, address));
            thread.spawn(sender.run(queue));
        }
    }
}

impl Drop for TraceExporter {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            thread.shutdown_background();
        }
    }
}

/// A client that connects only to `endpoint`.
fn http_client(endpoint: &Endpoint) -> io::Result<reqwest::Client> {
    // This fails only if a provider is installed already.
    #[expect(deprecated, reason = "decision 0135")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let builder =
        reqwest::Client::builder().timeout(EXPORT_TIMEOUT).no_proxy().redirect(Policy::none());
    // Plain HTTP must work on a system without root certificates.
    let builder = if endpoint.uses_tls() { builder } else { builder.tls_certs_only([]) };
    builder.build().map_err(|error| match std::error::Error::source(&error) {
        Some(cause) => io::Error::other(format!("{error}: {cause}")),
        None => io::Error::other(error.to_string()),
    })
}

/// Describes the node. `OTEL_SERVICE_NAME` and `OTEL_RESOURCE_ATTRIBUTES` may rename the service and add attributes.
fn resource(cluster: ClusterId, address: &str) -> Resource {
    let detected = Resource::builder().build().get(&Key::from_static_str("service.name"));
    let name = detected.filter(|name| !name.as_str().starts_with("unknown_service"));
    Resource::builder()
        .with_service_name(name.unwrap_or_else(|| "cribwork".into()))
        .with_attributes([
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
            KeyValue::new("service.instance.id", address.to_owned()),
            KeyValue::new("cribwork.cluster", cluster.to_string()),
        ])
        .build()
}

struct Sender {
    otlp: SpanExporter,
    endpoint: Endpoint,
    runtime: Arc<dyn Runtime>,
}

impl Sender {
    async fn run(self, mut queue: TraceQueue) {
        let mut ids = SplitMix64::new(self.runtime.random_u64());
        let mut next_warning = Duration::ZERO;
        while let Some(batch) = queue.next_batch(BATCH_TRACES_MAX).await {
            let spans = batch.iter().flat_map(|request| spans_of(request, &mut ids)).collect();
            match self.otlp.export(spans).await {
                Ok(()) => queue.count_exported(batch.len()),
                Err(error) => {
                    queue.count_dropped(batch.len());
                    if self.runtime.now() >= next_warning {
                        next_warning = self.runtime.now() + WARNING_INTERVAL;
                        tracing::warn!(
                            endpoint = %self.endpoint,
                            %error,
                            "dropping traces: check that the collector receives OTLP over HTTP at this URL"
                        );
                    }
                }
            }
            if batch.len() < BATCH_TRACES_MAX {
                self.runtime.sleep(BATCH_PAUSE).await;
            }
        }
    }
}
