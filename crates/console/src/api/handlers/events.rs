//! `events`: the recent events of all nodes, newest first.

use std::cmp::Reverse;

use cribwork_proto::cribwork::inspect::{Event, SlowRequest, Stage};
use serde::Deserialize;
use serde_json::{Value, json};

use super::answer::{Answer, Meta};
use super::params::{checked_limit, selected};
use crate::api::sources::{Cluster, EVENTS_MAX};
use crate::error::ApiError;
use crate::extract::Query;
use crate::shapes::Id;

const PAGE_DEFAULT: usize = 200;
const KINDS: [&str; 9] = [
    "election",
    "split",
    "merge",
    "move",
    "snapshot",
    "truncation",
    "peer_down",
    "peer_up",
    "slow_request",
];

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct EventsQuery {
    range: Option<Id>,
    store: Option<Id>,
    kind: String,
    limit: Option<usize>,
}

pub(crate) async fn list(cluster: Cluster, Query(query): Query<EventsQuery>) -> Answer {
    let limit = checked_limit(query.limit.unwrap_or(PAGE_DEFAULT), EVENTS_MAX)?;
    let (range, kind) = (query.range.map_or(0, |it| it.0), query.kind);
    if !kind.is_empty() && !KINDS.contains(&kind.as_str()) {
        let hint = format!("the kinds are {}", KINDS.join(", "));
        return Err(ApiError::invalid("there is no such kind of event", &hint));
    }
    let targets = selected(&cluster, query.store)?;
    let pending = cluster.each(targets, move |it, at| it.events(at, range, &kind));
    let readings = pending.await;
    let (mut meta, mut events) = (Meta::new(&cluster), Vec::<(u64, &Event)>::new());
    for node in readings.iter().filter_map(|(at, it)| meta.of_node(at, it)) {
        events.extend(node.events.iter().map(|it| (node.store, it)));
    }
    // To a node, range 0 means all ranges. Here it is the placement group.
    events.retain(|(_, it)| query.range != Some(Id(0)) || it.range == Some(0));
    events.sort_by_key(|(_, it)| Reverse(it.time_ms));
    let events: Value = events.into_iter().take(limit).map(event).collect();
    meta.with(json!({ "events": events }))
}

fn event((store, it): (u64, &Event)) -> Value {
    json!({
        "store": Id(store),
        "time_ms": it.time_ms,
        "kind": it.kind,
        "range": it.range.map(Id),
        "text": it.text,
        "other_range": Id::nonzero(it.other_range),
        "other_store": Id::nonzero(it.other_store),
        "term": (it.term != 0).then_some(it.term),
        "slow_request": it.slow_request.as_ref().map(slow_request),
    })
}

fn slow_request(it: &SlowRequest) -> Value {
    let stage = |it: &Stage| json!({ "name": it.name, "duration_us": it.duration_us });
    json!({
        "call": it.call,
        "total_us": it.total_us,
        "stages": it.stages.iter().map(stage).collect::<Value>(),
        "start_ts": Id::nonzero(it.start_ts),
    })
}
