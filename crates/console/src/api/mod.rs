//! The JSON API under `/api/v1/`, which `openapi.json` describes.
//!
//! - `sources`: reads from the nodes, and shares the results between viewers.
//! - `handlers`: turns those results into one viewer's response.

mod handlers;
mod sources;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::Router;
use axum::handler::Handler;
use axum::routing::{self, MethodRouter};
use http::header::CONTENT_TYPE;

use self::handlers::{
    backups, changes, events, feeds, health, heat_map, keys, log, namespaces, ranges, series,
    settings, txns,
};
use self::sources::Sources;

const OPENAPI: &str = include_str!("../../openapi.json");

/// A method, a path and their handler.
type Route = (&'static str, &'static str, MethodRouter<Arc<Sources>>);

fn get<T: 'static>(path: &'static str, handler: impl Handler<T, Arc<Sources>>) -> Route {
    ("GET", path, routing::get(handler))
}

fn post<T: 'static>(path: &'static str, handler: impl Handler<T, Arc<Sources>>) -> Route {
    ("POST", path, routing::post(handler))
}

fn table() -> Vec<Route> {
    vec![
        get("/api/v1/status", health::status),
        get("/api/v1/nodes", health::nodes),
        post("/api/v1/nodes/{id}/drain", changes::drain),
        get("/api/v1/ranges", ranges::list),
        get("/api/v1/ranges/{id}", ranges::one),
        get("/api/v1/ranges/{id}/log", log::log),
        post("/api/v1/ranges/{id}/transfer-leader", changes::transfer_leader),
        get("/api/v1/explain", ranges::explain),
        get("/api/v1/heatmap", heat_map::heat_map),
        get("/api/v1/load", heat_map::load),
        get("/api/v1/series", series::series),
        get("/api/v1/events", events::list),
        get("/api/v1/txns", txns::overview),
        get("/api/v1/txns/{ts}", txns::one),
        get("/api/v1/feeds", feeds::list),
        get("/api/v1/backups", backups::list),
        get("/api/v1/namespaces", namespaces::list),
        get("/api/v1/keys", keys::list),
        get("/api/v1/keys/value", keys::value),
        get("/api/v1/config", settings::config),
        post("/api/v1/config", changes::set),
        get("/api/v1/users", settings::users),
        get("/api/v1/openapi.json", || async { ([(CONTENT_TYPE, "application/json")], OPENAPI) }),
    ]
}

/// The API's routes. The caller checks each request against its route's rule first.
pub(crate) fn routes() -> Router {
    let mut router = Router::new();
    for (_, path, handler) in table() {
        router = router.route(path, handler);
    }
    router.with_state(Arc::new(Sources::default()))
}
