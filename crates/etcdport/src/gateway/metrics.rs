//! `/metrics` of an etcd port: the series of etcd's alerts and dashboard. It names no other namespace.

use cribwork_rpc::process_metrics::{ProcessMetrics, open_files_max};
use http::{Response, StatusCode};
use prometheus_client::encoding::text::{encode, encode_registry};
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tonic::body::Body;

use super::super::services::Services;
use super::response;
use crate::host::Host;

const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(super) async fn page(node: &dyn Host, services: &Services) -> Response<Body> {
    let mut namespace = Registry::default();
    match node.etcd() {
        Ok(etcd) => namespace = etcd.api(&services.name).figures().await,
        Err(_) => {
            namespace.register("etcd_server_has_leader", "0 before init", ConstGauge::new(0_i64))
        }
    }
    let mut port = Registry::default();
    port.register_collector(Box::new(services.calls.clone()));
    port.register_collector(Box::new(ProcessMetrics));
    if let Some(files) = open_files_max() {
        port.register("process_max_fds", "Limit on open files", ConstGauge::new(files as i64));
    }
    let mut text = String::new();
    let encoded = encode_registry(&mut text, &namespace)
        .and_then(|()| encode_registry(&mut text, &node.registry().lock()))
        .and_then(|()| encode(&mut text, &port));
    match encoded {
        Ok(()) => response::typed(StatusCode::OK, CONTENT_TYPE, text.into()),
        Err(error) => response::text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}
