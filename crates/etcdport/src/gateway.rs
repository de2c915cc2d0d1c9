//! etcd's HTTP API: `POST /v3/...` with JSON bodies, `/version`, `/metrics` and the health routes.
//!
//! ```text
//!  JSON body --> splitter --> json::to_protobuf --> the gRPC services --> json::from_protobuf --> one line each
//! ```
//!
//! - `methods`: the gRPC method of each route.
//! - `splitter`: finds the JSON requests in a body, and bounds them.
//! - `lenient`: the further forms of values that etcd accepts.
//! - `json`: converts between JSON and protobuf.
//! - `response`: HTTP responses, and the form of errors.
//! - `call`: makes the gRPC call.
//! - `websocket`: the same call over a WebSocket.
//! - `metrics`: `/metrics`.
//! - `health`: `/health`, `/livez` and `/readyz`.

mod call;
#[cfg(test)]
mod fuzz;
mod health;
mod json;
mod lenient;
mod methods;
mod metrics;
mod response;
mod splitter;
mod websocket;

use std::sync::Arc;

use cribwork_etcd::{CLUSTER_VERSION, VERSION};
use cribwork_security::Session;
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ORIGIN, VARY,
};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use serde_json::json;
use tonic::Status;
use tonic::body::Body;

use self::health::{Check, Probe};
use super::services::Services;

const BROWSERS_REFUSED: &str =
    "requests from web pages are refused: omit the Origin header, or allow it with --etcd-cors";

/// Whom a listener serves.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Clients,
    /// Anyone may read the pages, and nobody can call a method.
    Monitoring,
}

/// A route that calls no gRPC method.
#[derive(Clone, Copy)]
enum Page {
    Version,
    Metrics,
    Health,
    Checks(&'static [Check]),
}

const PAGES: [(&str, Page); 10] = [
    ("/version", Page::Version),
    ("/metrics", Page::Metrics),
    ("/health", Page::Health),
    ("/livez", Page::Checks(&[Check::Alive])),
    ("/livez/serializable_read", Page::Checks(&[Check::Alive])),
    ("/readyz", Page::Checks(&Check::READY)),
    ("/readyz/data_corruption", Page::Checks(&[Check::Corruption])),
    ("/readyz/serializable_read", Page::Checks(&[Check::LocalRead])),
    ("/readyz/linearizable_read", Page::Checks(&[Check::LeaderRead])),
    ("/readyz/non_learner", Page::Checks(&[Check::Member])),
];

/// For tests: every HTTP path of an etcd port, with the gRPC method that a POST calls. The others take a GET.
pub fn etcd_routes() -> Vec<(String, Option<&'static str>)> {
    let pages = PAGES.into_iter().map(|(path, _)| (path.to_owned(), None));
    pages.chain(methods::routes().map(|(path, method)| (path, Some(method)))).collect()
}

/// Responds to a request that is not gRPC.
pub(super) async fn respond(
    services: Arc<Services>,
    purpose: Purpose,
    session: Arc<Session>,
    request: Request<Body>,
) -> Response<Body> {
    // A browser names the page's origin in every POST and WebSocket handshake, also if DNS rebinding has made it this
    // port's origin. Other clients send no such header, so they may use any host name.
    let origin = request.headers().get(ORIGIN).cloned();
    let is_allowed = origin
        .as_ref()
        .is_none_or(|origin| services.origins.iter().any(|it| it == "*" || origin == it));
    // A client whose endpoint ends with a slash doubles it. etcd redirects such a request.
    let path = request.uri().path().replace("//", "/");
    let page = PAGES.into_iter().find(|it| it.0 == path).map(|it| it.1);
    let method = methods::of_route(&path).filter(|_| purpose == Purpose::Clients);
    let verb = request.method().clone();
    let mut response = match (page, method) {
        (None, None) => response::error(&Status::not_found("Not Found")),
        _ if verb == Method::OPTIONS => response::text(StatusCode::OK, String::new()),
        (Some(page), _) if verb == Method::GET || verb == Method::HEAD => {
            let query = request.uri().query().unwrap_or_default().to_owned();
            show(page, &services, purpose, &session, &query).await
        }
        (Some(_), _) => {
            response::text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n".to_owned())
        }
        _ if !is_allowed => response::error(&Status::permission_denied(BROWSERS_REFUSED)),
        (_, Some(method)) if websocket::is_handshake(request.headers()) => {
            websocket::accept(services, session, method, request)
        }
        (_, Some(method)) if verb == Method::POST => {
            call::post(services, session, method, request).await
        }
        _ => response::error(&Status::unimplemented("Method Not Allowed")),
    };
    if let Some(origin) = origin.filter(|_| is_allowed) {
        let text = HeaderValue::from_static;
        response.headers_mut().extend([
            (ACCESS_CONTROL_ALLOW_ORIGIN, origin),
            (ACCESS_CONTROL_ALLOW_METHODS, text("POST, GET, OPTIONS")),
            (ACCESS_CONTROL_ALLOW_HEADERS, text("accept, content-type, authorization")),
            (VARY, text("origin")),
        ]);
    }
    response
}

async fn show(
    page: Page,
    services: &Services,
    purpose: Purpose,
    session: &Session,
    query: &str,
) -> Response<Body> {
    let Some(node) = services.node.upgrade() else {
        return response::text(StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", health::STOPPING));
    };
    let may_monitor = purpose == Purpose::Monitoring
        || session.port_client().is_some_and(|it| it.is_certified)
        || node.guard().shows_details(session);
    let probe = Probe { node: &*node, name: &services.name, shows_reasons: may_monitor, query };
    match page {
        Page::Version => {
            let versions = json!({ "etcdserver": VERSION, "etcdcluster": CLUSTER_VERSION, "storage": CLUSTER_VERSION });
            response::json(StatusCode::OK, versions.to_string())
        }
        Page::Metrics if may_monitor => metrics::page(&*node, services).await,
        Page::Metrics => response::error(&Status::permission_denied(
            "/metrics needs a certificate with the right monitor: use one, or set --etcd-metrics-listen",
        )),
        Page::Health => probe.health().await,
        Page::Checks(checks) => probe.checks(checks).await,
    }
}
