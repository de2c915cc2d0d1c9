//! `feeds`: the cursors of change feeds and of backups.

use cribwork_auth::Right;
use cribwork_client::feed::CursorInfo;
use cribwork_proto::cribwork::feed::Cursor;
use cribwork_proto::keyspace::Scope;
use cribwork_rpc::feed_error::may_follow;
use cribwork_types::KeyRange;
use cribwork_types::feed::{is_chain_cursor, run_of_cursor};
use cribwork_types::tuple_text;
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
        .filter(|it| is_visible(&viewer, it))
        .map(CursorInfo::from)
        .map(row)
        .collect();
    meta.with(json!({ "cursors": cursors, "gc": holds }))
}

fn is_visible(viewer: &Viewer, cursor: &Cursor) -> bool {
    let scope = if cursor.keyspace.is_empty() { Scope::V1 } else { Scope::Keyspace };
    viewer.allows(|rights| may_follow(rights.in_scope(scope), &cursor.spans).is_ok())
}

pub(super) fn span(it: &KeyRange) -> Value {
    json!({
        "start": shown(&it.start),
        "end": shown(&it.end),
        "start_hex": hex(&it.start),
        "end_hex": hex(&it.end),
        "start_tuple": tuple_text::format(&it.start),
        "end_tuple": tuple_text::format(&it.end),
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
