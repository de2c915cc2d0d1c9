//! Connects a node to the trace exporter.

use std::sync::Arc;

use cribwork_server::{RunningNode, ServerError, TraceConfig};
use cribwork_telemetry::{Endpoint, TraceExporter};
use cribwork_types::Runtime;

/// The collector's URL, if one is set.
pub(super) fn endpoint(config: &TraceConfig) -> Result<Option<Endpoint>, ServerError> {
    let text = Some(config.endpoint.trim()).filter(|text| !text.is_empty());
    text.map(str::parse::<Endpoint>).transpose().map_err(|why| {
        ServerError::Config(format!(
            "{why} (--trace-endpoint, CRIBWORK_TRACE_ENDPOINT, trace.endpoint)"
        ))
    })
}

/// The exporter, if an endpoint is set.
pub(super) fn exporter(
    config: &TraceConfig,
    runtime: Arc<dyn Runtime>,
) -> Result<Option<TraceExporter>, ServerError> {
    let exporter = endpoint(config)?.map(|url| TraceExporter::new(url, config.sample, runtime));
    exporter
        .transpose()
        .map_err(|error| ServerError::Config(format!("cannot export traces: {error}")))
}

/// Starts `exporter` once the node is a member of a cluster. Never completes.
pub(super) async fn export(node: &RunningNode, exporter: Option<&mut TraceExporter>) {
    node.wait_member().await;
    if let (Some(exporter), Some(kv), Some((cluster, _))) = (exporter, node.kv(), node.identity()) {
        exporter.start(kv.tracer(), cluster, node.advertised());
    }
    std::future::pending().await
}
