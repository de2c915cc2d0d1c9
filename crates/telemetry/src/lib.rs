//! Exports request traces to an OpenTelemetry collector.
//!
//! ```text
//!  cribwork-kv: finished request --> bounded queue --> thread `traces`: spans --> OTLP over HTTP
//! ```
//!
//! * `endpoint`: the collector's URL.
//! * `spans`: turns a finished request into spans.
//! * `exporter`: the thread that sends them.

#![forbid(unsafe_code)]

mod endpoint;
mod exporter;
mod spans;

pub use endpoint::Endpoint;
pub use exporter::TraceExporter;
