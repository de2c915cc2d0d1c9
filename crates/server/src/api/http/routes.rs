//! The node's own routes: health, readiness and metrics.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Extension, Json, Router};
use cribwork_auth::rules;
use cribwork_net::Incoming;
use cribwork_rpc::ServerError;
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Code;
use tower::ServiceExt;

use super::port::{self, Respond};
use super::{NodeHandle, Visitor};
use crate::monitor;
use crate::state::NodeState;

const METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

type Answer = Result<Response, StatusCode>;

/// Serves until `stop` is cancelled, because probes must see the node stop. A planned stop waits for `requests`.
pub(crate) async fn serve(
    incoming: Incoming,
    node: NodeHandle,
    requests: TaskTracker,
    stop: CancellationToken,
) {
    let router = Router::new()
        .route("/", get(index))
        .route("/health", get(health))
        .route("/ready", get(ready))
        .route("/config", get(tikv_config))
        .route("/metrics", get(metrics));
    let runtime = node.runtime().clone();
    let respond: Respond = Arc::new(move |session, request| {
        let visitor = Visitor::new(node.clone(), session);
        Box::pin(requests.track_future(route(router.clone(), visitor, request)))
    });
    port::serve(incoming, respond, runtime, stop).await;
}

/// Checks a request against the rule of its route. A path without a rule belongs to the site.
async fn route(router: Router, visitor: Visitor, mut request: Request) -> Response {
    let uri = request.uri().clone();
    let Some(rule) = rules::of_route(uri.path()) else {
        let Some(site) = visitor.node.site().cloned() else {
            return closing(StatusCode::NOT_FOUND.into_response());
        };
        return site.respond(visitor, request).await;
    };
    let guard = visitor.node.guard();
    if guard.is_active()
        && let Err(error) = guard.admit(&visitor.session, rule, uri.path())
    {
        return closing(refuse(error));
    }
    request.extensions_mut().insert(visitor);
    closing(router.oneshot(request).await.into_response())
}

/// Closes the connection after the response. Simple probes read until then, and an idle scraper must not use up its
/// user's connection quota.
fn closing(mut response: Response) -> Response {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

fn refuse(error: ServerError) -> Response {
    let ServerError::Remote { grpc, code, message, hint } = error else {
        return (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response();
    };
    let status = match grpc {
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::UNAUTHORIZED,
    };
    (status, Json(json!({ "code": code, "message": message, "hint": hint }))).into_response()
}

/// The part of TiKV's configuration from which its clients' tools learn that a store has keyspaces and TTLs.
async fn tikv_config() -> Response {
    Json(json!({ "storage": { "api-version": 2, "enable-ttl": true } })).into_response()
}

fn node_of(visitor: &Visitor) -> Result<Arc<NodeState>, StatusCode> {
    visitor.node.state().map_err(|_| StatusCode::SERVICE_UNAVAILABLE)
}

/// Browsers send one of these headers when they load a page. HTML in `Accept` would not do: Java's client asks for it.
fn is_browser(headers: &HeaderMap) -> bool {
    let accept = headers.get(header::ACCEPT).and_then(|it| it.to_str().ok());
    headers.contains_key(header::UPGRADE_INSECURE_REQUESTS)
        || headers.get("sec-fetch-dest").is_some_and(|it| it == "document")
        || accept.is_some_and(|it| it.contains("application/xhtml+xml"))
}

async fn index(Extension(visitor): Extension<Visitor>, headers: HeaderMap) -> Answer {
    let site = visitor.node.site().filter(|_| is_browser(&headers));
    if let Some(home) = site.and_then(|site| site.home(&visitor)) {
        return Ok(Redirect::temporary(home).into_response());
    }
    let node = node_of(&visitor)?;
    if !node.guard.shows_details(&visitor.session) {
        return Ok(Json(json!({ "service": "cribwork" })).into_response());
    }
    let identity = visitor.node.identity().ok();
    let body = json!({
        "service": "cribwork",
        "version": env!("CARGO_PKG_VERSION"),
        "address": node.address,
        // A string, because JavaScript numbers have only 53 bits of precision.
        "cluster_id": identity.map(|(cluster, _)| cluster.to_string()),
        "store": identity.map(|(_, store)| store.get()),
        "endpoints": ["/health", "/ready", "/metrics"],
    });
    Ok(Json(body).into_response())
}

async fn health(Extension(visitor): Extension<Visitor>) -> Response {
    let stuck = node_of(&visitor).ok().and_then(|node| Some((node.liveness().err()?, node)));
    let Some((reason, node)) = stuck else {
        return Json(json!({ "status": "ok" })).into_response();
    };
    let body = Json(match node.guard.shows_details(&visitor.session) {
        true => json!({ "status": "stuck", "reason": reason }),
        false => json!({ "status": "stuck" }),
    });
    (StatusCode::SERVICE_UNAVAILABLE, body).into_response()
}

fn has_parameter(uri: &Uri, name: &str) -> bool {
    uri.query().unwrap_or_default().split('&').any(|pair| pair.split('=').next() == Some(name))
}

async fn ready(Extension(visitor): Extension<Visitor>, uri: Uri) -> Answer {
    let node = node_of(&visitor)?;
    let readiness = match has_parameter(&uri, "caught-up") {
        true => monitor::caught_up(&node).await,
        false => node.readiness(),
    };
    let Err(reason) = readiness else { return Ok(Json(json!({ "ready": true })).into_response()) };
    let body = Json(match node.guard.shows_details(&visitor.session) {
        true => json!({ "ready": false, "reason": reason }),
        false => json!({ "ready": false }),
    });
    Ok((StatusCode::SERVICE_UNAVAILABLE, body).into_response())
}

async fn metrics(Extension(visitor): Extension<Visitor>) -> Answer {
    let (node, mut text) = (node_of(&visitor)?, String::new());
    let encoded = prometheus_client::encoding::text::encode(&mut text, &node.registry.lock());
    Ok(match encoded {
        Ok(()) => ([(header::CONTENT_TYPE, METRICS_TYPE)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    })
}
