//! The changes that the console offers. Each is an `Admin` call as the viewer, which the node checks and audits.

use axum::Json;
use axum::response::IntoResponse;
use cribwork_proto::cribwork::admin::admin_client::AdminClient;
use cribwork_proto::cribwork::admin::{ConfigRequest, DrainRequest, TransferLeaderRequest};
use serde::Deserialize;
use serde_json::json;

use super::answer::Answer;
use super::settings::rows;
use crate::api::sources::Cluster;
use crate::extract::{JsonBody, Path};
use crate::shapes::{Id, Transferred};
use crate::viewer::Viewer;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Drain {
    undo: bool,
}

pub(crate) async fn drain(
    cluster: Cluster,
    viewer: Viewer,
    Path(store): Path<u64>,
    JsonBody(Drain { undo }): JsonBody<Drain>,
) -> Answer {
    let mut admin = AdminClient::new(viewer.channel());
    let progress = admin.drain(DrainRequest { store, undo }).await?.into_inner();
    cluster.refresh();
    Ok(Json(json!({ "done": progress.done, "text": progress.text })).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Transfer {
    store: Id,
}

pub(crate) async fn transfer_leader(
    cluster: Cluster,
    viewer: Viewer,
    Path(range): Path<u64>,
    JsonBody(Transfer { store }): JsonBody<Transfer>,
) -> Answer {
    let mut admin = AdminClient::new(viewer.channel());
    admin.transfer_leader(TransferLeaderRequest { range, store: store.0 }).await?;
    cluster.refresh();
    Ok(Json(Transferred { range: Id(range), store }).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Assignment {
    key: String,
    value: String,
}

pub(crate) async fn set(
    cluster: Cluster,
    viewer: Viewer,
    JsonBody(Assignment { key, value }): JsonBody<Assignment>,
) -> Answer {
    let mut admin = AdminClient::new(viewer.channel());
    let changed = admin.config(ConfigRequest { key, value: Some(value) }).await?.into_inner();
    cluster.refresh();
    Ok(Json(json!({ "settings": rows(changed.settings) })).into_response())
}
