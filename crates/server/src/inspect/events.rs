//! The events of ranges, peers, slow requests and the security policy.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::Range;

use cribwork_kv::trace::RequestTrace;
use cribwork_multiraft::{RangeChange, RangeEvent};
use cribwork_proto::cribwork::inspect::{Event, EventsRequest, EventsResponse, SlowRequest, Stage};
use cribwork_proto::cribwork::security::Policy;
use cribwork_rpc::ServerError;
use cribwork_types::{RangeId, StoreId, Timestamp};

use super::{page_size, policy_events};
use crate::state::{NodeState, PeerChange, RunningStore};

/// Maximum number of events in a response.
const EVENTS_MAX: usize = 2048;
/// A longer text with the names of users and roles is cut.
const TEXT_CHARS_MAX: usize = 512;
/// The kind of events that name users. They are listed only on request, which needs the right `admin`.
pub(crate) const SECURITY: &str = "security";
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

/// Records that this node, `own`, has seen `peer` go down or come back.
pub(crate) fn record_peer(node: &NodeState, own: StoreId, peer: StoreId, change: &PeerChange) {
    let (kind, what) = match change {
        PeerChange::Down => ("peer_down", "go silent"),
        PeerChange::Stopped => ("peer_down", "stop"),
        PeerChange::Back => ("peer_up", "come back"),
        PeerChange::Restarted => ("peer_up", "restart"),
    };
    node.inspect.peer_events.lock().push(Event {
        time_ms: node.runtime.wall_ms(),
        kind: kind.to_owned(),
        text: format!("store {own} saw store {peer} {what}"),
        other_store: peer.get(),
        ..Event::default()
    });
}

/// Records that `user` has changed the security policy through this node.
pub(crate) fn record_policy(node: &NodeState, user: &str, before: &Policy, after: &Policy) {
    for change in policy_events::describe(before, after) {
        record_security(node, user, &change);
    }
}

/// Records what `user` has done. `change` is a phrase without a subject, and names no key.
pub(crate) fn record_security(node: &NodeState, user: &str, change: &str) {
    let (time_ms, kind) = (node.runtime.wall_ms(), SECURITY.to_owned());
    let text = format!("{user:?} {change}").chars().take(TEXT_CHARS_MAX).collect();
    node.inspect.security_events.lock().push(Event { time_ms, kind, text, ..Event::default() });
}

/// The newest events that match `request`.
pub(crate) fn list(
    node: &NodeState,
    request: &EventsRequest,
) -> Result<EventsResponse, ServerError> {
    if !request.kind.is_empty() && !KINDS.contains(&request.kind.as_str()) {
        return Err(ServerError::Invalid(format!(
            "an event's kind is one of {}",
            KINDS.join(", ")
        )));
    }
    let running = node.running()?;
    let events = select(node, running, request, 0..u64::MAX);
    Ok(EventsResponse { store: running.store().get(), events })
}

/// The events of a period, for the history file. Those of each kind are oldest first.
pub(super) fn during(node: &NodeState, running: &RunningStore, period: Range<u64>) -> Vec<Event> {
    let of_kind = |kind: &str| {
        let request = EventsRequest { kind: kind.to_owned(), ..EventsRequest::default() };
        select(node, running, &request, period.clone())
    };
    ["", SECURITY].into_iter().flat_map(of_kind).rev().collect()
}

/// Adds an event from the history file.
pub(super) fn restore(node: &NodeState, event: Event) {
    match event.kind.as_str() {
        SECURITY => node.inspect.security_events.lock().push(event),
        _ => node.inspect.earlier_events.lock().push(event),
    }
}

fn select(
    node: &NodeState,
    running: &RunningStore,
    request: &EventsRequest,
    period: Range<u64>,
) -> Vec<Event> {
    let (store, limit) = (running.store(), page_size(request.limit, EVENTS_MAX));
    let is_wanted = |range: u64, time_ms: u64| {
        (request.range == 0 || request.range == range) && period.contains(&time_ms)
    };
    let of_kind = |event: &Event| request.kind.is_empty() || request.kind == event.kind;
    let newest_of = |ring: &VecDeque<Event>| -> Vec<Event> {
        let wanted = ring.iter().rev().filter(|it| is_wanted(it.range(), it.time_ms));
        wanted.filter(|&event| of_kind(event)).take(limit).cloned().collect()
    };
    if request.kind == SECURITY {
        return newest_of(&node.inspect.security_events.lock());
    }
    let ranges = running.multi.events().into_iter().rev();
    let ranges = ranges.filter(|it| is_wanted(it.range.get(), it.time_ms));
    let mut events: Vec<Event> =
        ranges.map(|it| of_range(store, it)).filter(of_kind).take(limit).collect();
    let slow = running.kv.tracer().slow_requests();
    let slow = slow.iter().rev().map(|it| &it.request);
    let slow = slow.filter(|it| is_wanted(it.range.get(), it.ended_unix_ms));
    events.extend(slow.map(of_request).filter(of_kind).take(limit));
    events.extend(newest_of(&node.inspect.peer_events.lock()));
    events.extend(newest_of(&node.inspect.earlier_events.lock()));
    events.sort_by_key(|event| Reverse(event.time_ms));
    events.truncate(limit);
    events
}

fn of_range(store: StoreId, recorded: RangeEvent) -> Event {
    let RangeEvent { time_ms, range, change, .. } = recorded;
    let mut event = Event { time_ms, range: Some(range.get()), ..Event::default() };
    let range = match range {
        RangeId::PLACEMENT => "the placement group".to_owned(),
        range => format!("range {range}"),
    };
    let (kind, text) = match change {
        RangeChange::Elected(term) => {
            event.term = term;
            ("election", format!("store {store} became the leader of {range} in term {term}"))
        }
        RangeChange::Split(right) => {
            event.other_range = right.get();
            ("split", format!("range {right} was split off {range}"))
        }
        RangeChange::Merged(source) => {
            event.other_range = source.get();
            ("merge", format!("range {source} was merged into {range}"))
        }
        RangeChange::Member(member, role) => {
            event.other_store = member.get();
            let text = match role {
                Some(role) => format!("store {member} became a {} of {range}", role.name()),
                None => format!("store {member} was removed from {range}"),
            };
            ("move", text)
        }
        RangeChange::Snapshot { term, index } => {
            event.term = term;
            ("snapshot", format!("store {store} installed a snapshot of {range} at index {index}"))
        }
        RangeChange::Truncated { first, last } => {
            let entries = match first == last {
                true => format!("entry {first}"),
                false => format!("entries {first} to {last}"),
            };
            ("truncation", format!("store {store} dropped its uncommitted {entries} of {range}"))
        }
    };
    Event { kind: kind.to_owned(), text, ..event }
}

fn of_request(request: &RequestTrace) -> Event {
    let stages = request.stages.iter().map(|(stage, took)| Stage {
        name: stage.name().to_owned(),
        duration_us: took.as_micros() as u64,
    });
    Event {
        time_ms: request.ended_unix_ms,
        kind: "slow_request".to_owned(),
        range: Some(request.range.get()),
        text: request.to_string(),
        slow_request: Some(SlowRequest {
            call: request.call.to_owned(),
            total_us: request.took.as_micros() as u64,
            stages: stages.collect(),
            start_ts: request.start_ts.map_or(0, Timestamp::get),
        }),
        ..Event::default()
    }
}
