//! The health routes of an etcd port. Like those of the HTTP port, they need no credentials.

use std::sync::atomic::Ordering;

use http::{Response, StatusCode};
use serde_json::json;
use tonic::body::Body;

use super::super::services::Services;
use super::response;
use crate::security::Session;

/// The reason that a caller without the right `monitor` is told.
const UNHEALTHY: &str = "the namespace is unavailable";
const STOPPING: &str = "the node is stopping";
/// As etcd words it.
const NO_SPACE: &str = "ALARM NOSPACE";

/// `/health`. Liveness probes pass `serializable=true`, so that a node without a quorum is not restarted.
/// Any other check also fails while the namespace has no space, unless it passes `exclude=NOSPACE`.
pub(super) async fn health(
    services: &Services,
    session: &Session,
    query: Option<&str>,
) -> Response<Body> {
    let has = |pair| query.is_some_and(|query| query.split('&').any(|it| it == pair));
    let (status, health, reason) = match check(services, session, has("serializable=true")).await {
        Ok(true) if !has("exclude=NOSPACE") => {
            (StatusCode::SERVICE_UNAVAILABLE, "false", NO_SPACE.to_owned())
        }
        Ok(_) => (StatusCode::OK, "true", String::new()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, "false", reason),
    };
    response::json(status, json!({ "health": health, "reason": reason }).to_string())
}

/// `/livez`: the process responds.
pub(super) fn live() -> Response<Body> {
    response::text(StatusCode::OK, "ok\n".to_owned())
}

/// `/readyz`: a linearizable read succeeds. As in etcd, a full namespace is ready, because it serves reads and deletions.
pub(super) async fn ready(services: &Services, session: &Session) -> Response<Body> {
    match check(services, session, false).await {
        Ok(_) => live(),
        Err(reason) => response::text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}

/// Checks that the node is a member and, unless `is_local`, that it can read the namespace. Returns true if that is full.
async fn check(services: &Services, session: &Session, is_local: bool) -> Result<bool, String> {
    let node = services.node.upgrade().ok_or(STOPPING)?;
    let checked = match node.running().map(|running| running.etcd.api(&services.name)) {
        Err(error) => Err(error.to_string()),
        Ok(_) if is_local => Ok(false),
        Ok(_) if node.stopping.load(Ordering::Acquire) => Err(STOPPING.to_owned()),
        Ok(api) => api.is_full().await,
    };
    checked.map_err(|reason| match node.guard.shows_details(session) {
        true => reason,
        false => UNHEALTHY.to_owned(),
    })
}
