//! The routes that only the demo's console has, and their JSON. Ids are strings, as in the rest of the API.

use std::sync::Arc;

use axum::extract::State;
use axum::routing::{get, post};
use axum::{Json, Router};
use cribwork_console::{ApiError, JsonBody};
use serde::{Deserialize, Serialize};

use crate::faults::{Action, Faults};
use crate::injector::Injector;

#[derive(Serialize)]
struct Overview {
    bank: Bank,
    nodes: Vec<Node>,
    watch_range: Option<String>,
}

#[derive(Serialize)]
struct Bank {
    accounts: u32,
    expected_total: i64,
    total: Option<i64>,
    audit_age_ms: Option<u64>,
    audits: u64,
    transfers: u64,
    transfers_per_second: f64,
    errors: u64,
    violations: u64,
    last_violation: Option<String>,
}

#[derive(Serialize)]
struct Node {
    store: String,
    address: String,
    http_address: String,
    #[serde(flatten)]
    faults: Faults,
    actions: Vec<Action>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FaultRequest {
    action: Action,
    store: Option<String>,
}

pub fn routes(injector: Arc<Injector>) -> Router {
    Router::new()
        .route("/api/v1/demo", get(overview))
        .route("/api/v1/demo/faults", post(inject))
        .with_state(injector)
}

async fn overview(State(injector): State<Arc<Injector>>) -> Json<Overview> {
    let (status, now) = (injector.bank.status(), injector.runtime.now());
    let nodes = injector.nodes().into_iter().enumerate().map(|(index, (node, faults))| Node {
        store: (index + 1).to_string(),
        address: node.address().to_owned(),
        http_address: node.http_address().to_owned(),
        faults,
        actions: if injector.is_enabled() { faults.actions() } else { Vec::new() },
    });
    let bank = Bank {
        accounts: status.accounts,
        expected_total: status.expected_total,
        total: status.total,
        audit_age_ms: status.audited_at.map(|at| now.saturating_sub(at).as_millis() as u64),
        audits: status.audits,
        transfers: status.transfers,
        transfers_per_second: status.transfers_per_second,
        errors: status.errors,
        violations: status.violations,
        last_violation: status.last_violation,
    };
    let watch_range = status.busiest_range.map(|range| range.get().to_string());
    Json(Overview { bank, nodes: nodes.collect(), watch_range })
}

async fn inject(
    State(injector): State<Arc<Injector>>,
    JsonBody(request): JsonBody<FaultRequest>,
) -> Result<Json<Overview>, ApiError> {
    let store = request.store.map(|store| store.parse::<u64>()).transpose();
    let store = store
        .map_err(|_| ApiError::invalid("store is not an id", "send a store id such as \"1\""))?;
    injector.clone().apply(request.action, store).await?;
    Ok(overview(State(injector)).await)
}
