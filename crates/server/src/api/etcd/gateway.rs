//! etcd's HTTP API: `POST /v3/...` with JSON bodies, `/version` and the health routes.
//!
//! ```text
//!  JSON body --> splitter --> json::to_protobuf --> the gRPC services --> json::from_protobuf --> one line each
//! ```
//!
//! - `methods`: the gRPC method of each route.
//! - `splitter`: finds the JSON requests in a body, and bounds them.
//! - `json`: converts between JSON and protobuf.
//! - `response`: HTTP responses, and the form of errors.
//! - `call`: makes the gRPC call.
//! - `health`: `/health`, `/livez` and `/readyz`.

mod call;
#[cfg(test)]
mod fuzz;
mod health;
mod json;
mod methods;
mod response;
mod splitter;

use std::sync::Arc;

use cribwork_etcd::{CLUSTER_VERSION, VERSION};
use http::header::ORIGIN;
use http::{Method, Request, Response, StatusCode};
use serde_json::json;
use tonic::Status;
use tonic::body::Body;

use super::services::Services;
use crate::security::Session;

const BROWSERS_REFUSED: &str = "requests from web pages are refused: omit the Origin header";

/// A route that calls no gRPC method.
#[derive(Clone, Copy)]
enum Page {
    Version,
    Health,
    Live,
    Ready,
}

const PAGES: [(&str, Page); 4] = [
    ("/version", Page::Version),
    ("/health", Page::Health),
    ("/livez", Page::Live),
    ("/readyz", Page::Ready),
];

/// For tests: every HTTP path of an etcd port, with the gRPC method that a POST calls. The others take a GET.
pub fn etcd_routes() -> Vec<(String, Option<&'static str>)> {
    let pages = PAGES.into_iter().map(|(path, _)| (path.to_owned(), None));
    pages.chain(methods::routes().map(|(path, method)| (path, Some(method)))).collect()
}

/// Responds to a request that is not gRPC.
pub(super) async fn respond(
    services: Arc<Services>,
    session: Arc<Session>,
    request: Request<Body>,
) -> Response<Body> {
    let (head, body) = request.into_parts();
    let is_get = matches!(head.method, Method::GET | Method::HEAD);
    let path = head.uri.path();
    let page = PAGES.into_iter().find(|it| is_get && it.0 == path).map(|it| it.1);
    match page {
        Some(Page::Version) => {
            let versions = json!({ "etcdserver": VERSION, "etcdcluster": CLUSTER_VERSION, "storage": CLUSTER_VERSION });
            response::json(StatusCode::OK, versions.to_string())
        }
        Some(Page::Health) => health::health(&services, &session, head.uri.query()).await,
        Some(Page::Live) => health::live(),
        Some(Page::Ready) => health::ready(&services, &session).await,
        None => match methods::of_route(path) {
            None => response::error(&Status::not_found("Not Found")),
            // A browser names the page's origin in every POST, also if DNS rebinding has made it this port's origin.
            // Other clients send no such header, so they may use any host name.
            Some(_) if head.headers.contains_key(ORIGIN) => {
                response::error(&Status::permission_denied(BROWSERS_REFUSED))
            }
            Some(_) if head.method != Method::POST => {
                response::error(&Status::unimplemented("Method Not Allowed"))
            }
            Some(method) => call::call(services, session, method, head.headers, body).await,
        },
    }
}
