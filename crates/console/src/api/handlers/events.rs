//! `events`: the recent events of all nodes, newest first, one by one or in groups.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cribwork_auth::Right;
use cribwork_auth::rules::Rule;
use cribwork_proto::cribwork::inspect::{Event, SlowRequest, Stage};
use cribwork_server::Visitor;
use serde::Deserialize;
use serde_json::{Value, json};

use super::answer::{Answer, Meta};
use super::params::{checked_limit, selected};
use crate::api::sources::{Cluster, EVENTS_MAX};
use crate::error::ApiError;
use crate::extract::Query;
use crate::shapes::Id;
use crate::viewer::Viewer;

const PAGE_DEFAULT: usize = 200;
/// Events of one kind form a group until there is a pause of this length.
const GROUP_PAUSE_MS: u64 = 30_000;
/// The events that a group lists besides its newest.
const GROUP_LISTED_MAX: usize = 49;
/// The kind that only administrators see. Nodes list it only on request.
const SECURITY: &str = "security";
const KINDS: [&str; 10] = [
    "election",
    "split",
    "merge",
    "move",
    "snapshot",
    "truncation",
    "peer_down",
    "peer_up",
    "slow_request",
    SECURITY,
];

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct EventsQuery {
    range: Option<Id>,
    store: Option<Id>,
    kind: String,
    limit: Option<usize>,
    grouped: bool,
}

/// An event, and the store that has recorded it.
type Recorded<'e> = (u64, &'e Event);

pub(crate) async fn list(
    cluster: Cluster,
    viewer: Viewer,
    Query(query): Query<EventsQuery>,
) -> Answer {
    let limit = checked_limit(query.limit.unwrap_or(PAGE_DEFAULT), EVENTS_MAX)?;
    let (range, kind) = (query.range.map_or(0, |it| it.0), query.kind);
    if !kind.is_empty() && !KINDS.contains(&kind.as_str()) {
        let hint = format!("the kinds are {}", KINDS.join(", "));
        return Err(ApiError::invalid("there is no such kind of event", &hint));
    }
    if kind == SECURITY {
        Visitor::authorize(viewer.caller(), Rule::Cluster(Right::Admin), "/api/v1/events")?;
    }
    let targets = selected(&cluster, query.store)?;
    let adds_security = kind.is_empty() && query.range.is_none() && viewer.has(Right::Admin);
    let asked = if adds_security { targets.clone() } else { Vec::new() };
    let security = cluster.each(asked, |it, at| it.events(at, 0, SECURITY));
    let pending = cluster.each(targets, move |it, at| it.events(at, range, &kind));
    let (readings, security) = (pending.await, security.await);
    let (mut meta, mut events) = (Meta::new(&cluster), Vec::<Recorded<'_>>::new());
    // Older builds refuse that kind, which does not make them missing.
    let security = security.iter().filter_map(|(_, it)| it.last.as_deref());
    for node in readings.iter().filter_map(|(at, it)| meta.of_node(at, it)).chain(security) {
        events.extend(node.events.iter().map(|it| (node.store, it)));
    }
    // To a node, range 0 means all ranges. Here it is the placement group.
    events.retain(|(_, it)| query.range != Some(Id(0)) || it.range == Some(0));
    events.sort_by_key(|(_, it)| Reverse(it.time_ms));
    let events: Value = match query.grouped {
        true => grouped(events).iter().take(limit).map(|it| group(it)).collect(),
        false => events.into_iter().take(limit).map(event).collect(),
    };
    meta.with(json!({ "events": events }))
}

/// Groups events that are sorted newest first. No group is empty.
fn grouped(events: Vec<Recorded<'_>>) -> Vec<Vec<Recorded<'_>>> {
    let mut groups: Vec<Vec<Recorded<'_>>> = Vec::new();
    // The index and the oldest time of the last group of each subject.
    let mut open = BTreeMap::<(&String, u64), (usize, u64)>::new();
    for (store, it) in events {
        let peer = if it.range.is_none() { it.other_store } else { 0 };
        let index = match open.get(&(&it.kind, peer)) {
            Some(&(index, oldest_ms)) if it.time_ms + GROUP_PAUSE_MS >= oldest_ms => index,
            _ => {
                groups.push(Vec::new());
                groups.len() - 1
            }
        };
        open.insert((&it.kind, peer), (index, it.time_ms));
        groups[index].push((store, it));
    }
    groups
}

/// A group as its newest event, with the others in a field.
fn group(events: &[Recorded<'_>]) -> Value {
    let mut newest = event(events[0]);
    newest["group"] = json!({
        "count": events.len(),
        "first_ms": events.last().map(|(_, it)| it.time_ms),
        "earlier": events[1..].iter().take(GROUP_LISTED_MAX).copied().map(event).collect::<Value>(),
    });
    newest
}

fn event((store, it): Recorded<'_>) -> Value {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_spans_other_kinds_and_ends_at_a_pause() {
        let events = [
            (100, "election", 0),
            (99, "peer_down", 2),
            (98, "peer_down", 3),
            (97, "peer_down", 2),
            (80, "election", 0),
            (60, "election", 0),
            (20, "election", 0),
        ]
        .map(|(second, kind, other_store): (u64, &str, u64)| Event {
            time_ms: second * 1000,
            kind: kind.to_owned(),
            other_store,
            ..Event::default()
        });
        let groups = grouped(events.iter().map(|it| (1, it)).collect());
        assert_eq!(groups.iter().map(Vec::len).collect::<Vec<_>>(), [3, 2, 1, 1]);
        assert_eq!(group(&groups[0])["group"]["first_ms"], 60_000);
    }
}
