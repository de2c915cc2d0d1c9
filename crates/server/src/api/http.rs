//! The HTTP port: health, readiness, metrics.

use std::sync::{Arc, Weak};

use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use cribwork_auth::rules;
use cribwork_rpc::ServerError;
use cribwork_rpc::connection_limiter::ConnectionLimits;
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tonic::Code;

use crate::net::{ConnectionInfo, Incoming};
use crate::process_metrics;
use crate::state::NodeState;

const METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Connection limit of the port; ample for monitoring systems and operators.
const CONNECTIONS_MAX: usize = 256;
/// Connections may use the open-file limit divided by this.
const OPEN_FILES_DIVISOR: usize = 16;
/// Bytes read from one connection, which serves a single request. This bounds the memory for incomplete headers.
const CONNECTION_BYTES_MAX: u64 = 16 * 1024;

/// The port's connection limits.
pub(crate) fn limits() -> ConnectionLimits {
    let files = process_metrics::open_files_max().unwrap_or(usize::MAX);
    let connections_max = CONNECTIONS_MAX.min(files / OPEN_FILES_DIVISOR).max(1);
    ConnectionLimits { connections_max, open_requests_max: usize::MAX }
}

/// Serves until `stop` is cancelled.
pub(crate) async fn serve(incoming: Incoming, node: Weak<NodeState>, stop: CancellationToken) {
    let address = incoming.address();
    let router = Router::new()
        .route("/", get(index))
        .route("/health", get(health))
        .route("/ready", get(ready))
        .route("/metrics", get(metrics))
        .layer(from_fn_with_state(node.clone(), admit))
        .layer(map_response(close_connection))
        .with_state(node)
        .into_make_service_with_connect_info::<ConnectionInfo>();
    let incoming = incoming.bytes_max(CONNECTION_BYTES_MAX);
    let served = axum::serve(incoming, router).with_graceful_shutdown(stop.cancelled_owned());
    if let Err(error) = served.await {
        tracing::error!(%address, %error, "the HTTP server failed");
    }
}

/// Closes the connection after one request. This bounds what a connection can send, and costs a health probe little.
async fn close_connection(mut response: Response) -> Response {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

type Caller = ConnectInfo<ConnectionInfo>;

/// Checks a request against the rule of its route. A route without a rule cannot be reached.
async fn admit(
    State(node): State<Weak<NodeState>>,
    caller: Caller,
    request: Request,
    next: Next,
) -> Response {
    let path = request.uri().path();
    let Some(rule) = rules::of_route(path) else { return StatusCode::NOT_FOUND.into_response() };
    let guard = node.upgrade().map(|node| node.guard.clone()).filter(|guard| guard.is_active());
    match guard.map_or(Ok(true), |guard| guard.admit(&caller.session, rule, path)) {
        Ok(_) => next.run(request).await,
        Err(ServerError::Remote { grpc, code, message, hint }) => {
            let status = match grpc {
                Code::PermissionDenied => StatusCode::FORBIDDEN,
                Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
                _ => StatusCode::UNAUTHORIZED,
            };
            (status, Json(json!({ "code": code, "message": message, "hint": hint })))
                .into_response()
        }
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

async fn index(State(node): State<Weak<NodeState>>, caller: Caller) -> Response {
    with_node(&node, |node| {
        if !node.guard.shows_details(&caller.session) {
            return Json(json!({ "service": "cribwork" })).into_response();
        }
        let running = node.running();
        let identity = running.as_ref().ok().map(|running| (running.cluster(), running.store()));
        Json(json!({
            "service": "cribwork",
            "version": env!("CARGO_PKG_VERSION"),
            "address": node.address,
            // A string, because JavaScript numbers have only 53 bits of precision.
            "cluster_id": identity.map(|(cluster, _)| cluster.to_string()),
            "store": identity.map(|(_, store)| store.get()),
            "endpoints": ["/health", "/ready", "/metrics"],
        }))
        .into_response()
    })
}

async fn health() -> Response {
    Json(json!({ "status": "ok" })).into_response()
}

async fn ready(State(node): State<Weak<NodeState>>, caller: Caller) -> Response {
    with_node(&node, |node| match node.readiness() {
        Ok(()) => Json(json!({ "ready": true })).into_response(),
        Err(reason) => {
            let body = Json(match node.guard.shows_details(&caller.session) {
                true => json!({ "ready": false, "reason": reason }),
                false => json!({ "ready": false }),
            });
            (StatusCode::SERVICE_UNAVAILABLE, body).into_response()
        }
    })
}

async fn metrics(State(node): State<Weak<NodeState>>) -> Response {
    with_node(&node, |node| {
        let mut text = String::new();
        match prometheus_client::encoding::text::encode(&mut text, &node.registry.lock()) {
            Ok(()) => ([(header::CONTENT_TYPE, METRICS_TYPE)], text).into_response(),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
        }
    })
}

fn with_node(node: &Weak<NodeState>, answer: impl FnOnce(&Arc<NodeState>) -> Response) -> Response {
    match node.upgrade() {
        Some(node) => answer(&node),
        None => StatusCode::SERVICE_UNAVAILABLE.into_response(),
    }
}
