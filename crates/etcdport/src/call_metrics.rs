//! Counts the gRPC calls of one port, under the names of Go's gRPC middleware, which etcd's dashboards read.
//!
//! A call takes no lock and makes no allocation here.

use std::convert::Infallible;
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use cribwork_kv::LatencyHistogram;
use cribwork_proto::etcd::FILE_DESCRIPTOR_SET;
use cribwork_types::Runtime;
use http::{HeaderMap, Response};
use http_body::{Frame, SizeHint};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prost_reflect::{DescriptorPool, MethodDescriptor};
use tonic::body::Body;
use tonic::{Code, Status};

/// The number of gRPC status codes.
const CODES: usize = 17;

/// etcd's methods with their paths. Those of `KV` are first, because every call searches the list.
pub(super) static METHODS: LazyLock<Vec<(String, MethodDescriptor)>> = LazyLock::new(|| {
    let pool =
        DescriptorPool::decode(FILE_DESCRIPTOR_SET).expect("the build wrote the descriptors");
    let mut all = Vec::new();
    for service in pool.services().filter(|it| !it.full_name().starts_with("cribwork.")) {
        all.extend(
            service.methods().map(|it| (format!("/{}/{}", service.full_name(), it.name()), it)),
        );
    }
    all.sort_by_key(|(_, method)| method.parent_service().name() != "KV");
    all
});

pub(super) struct CallMetrics {
    runtime: Arc<dyn Runtime>,
    /// In the order of [`METHODS`].
    methods: Vec<MethodMetrics>,
    received: Counter,
    sent: Counter,
}

#[derive(Default)]
struct MethodMetrics {
    started: Counter,
    handled: [AtomicU64; CODES],
    seconds: LatencyHistogram,
}

impl CallMetrics {
    pub(super) fn new(runtime: Arc<dyn Runtime>) -> Arc<Self> {
        let methods = METHODS.iter().map(|_| MethodMetrics::default()).collect();
        Arc::new(Self { runtime, methods, received: Counter::default(), sent: Counter::default() })
    }

    /// Counts a call of `path`; `None` if etcd has no such method.
    pub(super) fn start(self: &Arc<Self>, path: &str) -> Option<OpenCall> {
        let method = METHODS.iter().position(|it| it.0 == path)?;
        self.methods[method].started.inc();
        Some(OpenCall {
            metrics: self.clone(),
            method,
            started: self.runtime.now(),
            code: Code::Cancelled,
        })
    }

    /// Counts the bytes of a request's `body`.
    pub(super) fn receive<B>(&self, body: B) -> RequestBody<B> {
        RequestBody { body, received: self.received.clone() }
    }
}

/// A call in flight. If it is dropped without a status, its client has cancelled it.
pub(super) struct OpenCall {
    metrics: Arc<CallMetrics>,
    method: usize,
    started: Duration,
    code: Code,
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        let method = &self.metrics.methods[self.method];
        method.handled[self.code as usize].fetch_add(1, Ordering::Relaxed);
        method.seconds.observe(self.metrics.runtime.now().saturating_sub(self.started));
    }
}

/// Ends `call` if `headers` have its status.
fn note_status(call: &mut Option<OpenCall>, headers: &HeaderMap) {
    if let Some(status) = headers.get(Status::GRPC_STATUS)
        && let Some(open) = call
    {
        open.code = Code::from_bytes(status.as_bytes());
        *call = None;
    }
}

/// The future response to a call, or the body of that response.
pub(super) struct Counted<T> {
    pub(super) inner: T,
    pub(super) call: Option<OpenCall>,
}

impl<F: Future<Output = Result<Response<Body>, Infallible>> + Unpin> Future for Counted<F> {
    type Output = Result<Response<Counted<Body>>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Ok(response) = ready!(Pin::new(&mut self.inner).poll(context));
        note_status(&mut self.call, response.headers());
        Poll::Ready(Ok(response.map(|inner| Counted { inner, call: self.call.take() })))
    }
}

impl http_body::Body for Counted<Body> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = ready!(Pin::new(&mut self.inner).poll_frame(context));
        if let Some(Ok(frame)) = &polled {
            if let Some((data, call)) = frame.data_ref().zip(self.call.as_ref()) {
                call.metrics.sent.inc_by(data.len() as u64);
            } else if let Some(trailers) = frame.trailers_ref() {
                note_status(&mut self.call, trailers);
            }
        }
        Poll::Ready(polled)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

pub(super) struct RequestBody<B> {
    body: B,
    received: Counter,
}

impl<B: http_body::Body<Data = Bytes> + Unpin> http_body::Body for RequestBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let polled = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &polled {
            self.received.inc_by(frame.data_ref().map_or(0, Bytes::len) as u64);
        }
        Poll::Ready(polled)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

impl fmt::Debug for CallMetrics {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("CallMetrics")
    }
}

fn labels(method: &MethodDescriptor) -> [(&str, &str); 3] {
    let kind = match (method.is_client_streaming(), method.is_server_streaming()) {
        (false, false) => "unary",
        (false, true) => "server_stream",
        (true, false) => "client_stream",
        (true, true) => "bidi_stream",
    };
    let (service, name) = method.full_name().rsplit_once('.').unwrap_or_default();
    [("grpc_method", name), ("grpc_service", service), ("grpc_type", kind)]
}

/// As Go spells it.
fn code_name(code: i32) -> String {
    match Code::from_i32(code) {
        Code::Ok => "OK".to_owned(),
        Code::Cancelled => "Canceled".to_owned(),
        code => format!("{code:?}"),
    }
}

impl Collector for CallMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let all = || METHODS.iter().map(|it| labels(&it.1)).zip(&self.methods);
        let (name, help) = ("grpc_server_started", "Calls that have started");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (labels, it) in all() {
            it.started.encode(family.encode_family(&labels)?)?;
        }
        let (name, help) = ("grpc_server_handled", "Calls that have ended, by status");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
        for ([method, service, kind], it) in all() {
            for (count, code) in it.handled.iter().zip((0..).map(code_name)) {
                let labels = [("grpc_code", code.as_str()), method, service, kind];
                ConstCounter::new(count.load(Ordering::Relaxed))
                    .encode(family.encode_family(&labels)?)?;
            }
        }
        let (name, help) =
            ("grpc_server_handling_seconds", "Duration of the calls that have ended");
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (labels, it) in all().filter(|(_, it)| it.started.get() > 0) {
            it.seconds.encode(family.encode_family(&labels)?)?;
        }
        for (name, help, bytes) in [
            ("etcd_network_client_grpc_received_bytes", "Bytes of requests", &self.received),
            ("etcd_network_client_grpc_sent_bytes", "Bytes of responses", &self.sent),
        ] {
            bytes.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        }
        Ok(())
    }
}
