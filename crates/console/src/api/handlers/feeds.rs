//! `feeds`: the cursors of change feeds and of backups.

use cribwork_auth::{Access, Right, Rights, Space};
use cribwork_client::feed::CursorInfo;
use cribwork_types::KeyRange;
use cribwork_types::feed::{is_chain_cursor, run_of_cursor};
use serde_json::{Value, json};

use super::answer::{Answer, Meta, shown};
use super::txns::gc;
use crate::api::sources::Cluster;
use crate::shapes::{Id, cursor_state, hex};
use crate::viewer::Viewer;

pub(crate) async fn list(cluster: Cluster, viewer: Viewer) -> Answer {
    let (mut meta, mut holds) = (Meta::new(&cluster), None);
    let pending = cluster.cursors();
    if viewer.has(Right::Monitor)
        && let Some(leader) = cluster.placement_leader().await
    {
        let reading = cluster.transactions(&leader, false).await;
        holds = meta.of_node(&leader, &reading).and_then(|it| it.gc.as_ref()).map(gc);
    }
    let reading = pending.await;
    let all = meta.of_placement(&reading).map(|it| it.cursors.clone()).unwrap_or_default();
    let cursors: Value = all
        .into_iter()
        .map(CursorInfo::from)
        .filter(|it| is_visible(&viewer, &it.spans))
        .map(row)
        .collect();
    meta.with(json!({ "cursors": cursors, "gc": holds }))
}

/// True if the viewer may see a cursor or a backup of `spans`.
pub(super) fn is_visible(viewer: &Viewer, spans: &[KeyRange]) -> bool {
    viewer.caller().tenant().is_none_or(|it| {
        !it.is_locked_out() && it.restriction().is_none_or(|it| may_read(it, spans))
    })
}

/// No spans mean all keys.
fn may_read(rights: &Rights, spans: &[KeyRange]) -> bool {
    let covers =
        |it: &KeyRange| rights.check_span(Access::Read, Space::Txn, &it.start, &it.end).is_ok();
    if spans.is_empty() { covers(&KeyRange::all()) } else { spans.iter().all(covers) }
}

pub(super) fn span(it: &KeyRange) -> Value {
    json!({
        "start": shown(&it.start),
        "end": shown(&it.end),
        "start_hex": hex(&it.start),
        "end_hex": hex(&it.end),
    })
}

fn row(it: CursorInfo) -> Value {
    let checkpoint = it.position.complete_ts();
    let is_backup = is_chain_cursor(&it.name) || run_of_cursor(&it.name).is_some();
    let kind = if is_backup { "backup" } else { "feed" };
    json!({
        "name": it.name,
        "kind": kind,
        "state": cursor_state(&it),
        "checkpoint": Id(checkpoint.get()),
        "time_ms": checkpoint.physical_ms(),
        "lag_ms": it.lag.as_millis() as u64,
        "max_lag_ms": it.max_lag.as_millis() as u64,
        "generation": Id(it.generation),
        "spans": it.spans.iter().map(span).collect::<Value>(),
    })
}
