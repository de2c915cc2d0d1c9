//! [`Watcher`]: what one watch wants, and how far it has come.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cribwork_namespace::{Change, Version, interval, pair, revision_of};
use cribwork_proto::etcd::etcdserverpb::watch_create_request::FilterType;
use cribwork_proto::etcd::etcdserverpb::{WatchCreateRequest, WatchResponse};
use cribwork_proto::etcd::mvccpb::Event;
use cribwork_proto::etcd::mvccpb::event::EventType;
use cribwork_types::{KeyRange, mutant};
use prost::Message;

use crate::hub::WatcherSlot;
use crate::log::Values;

/// The size at which a response is divided, if its watcher allows that: etcd's default.
const FRAGMENT_BYTES: usize = 2 << 20;
/// What a response has besides its events, and each event besides its fields, at most.
const RESPONSE_OVERHEAD_BYTES: usize = 64;
const EVENT_OVERHEAD_BYTES: usize = 5;

pub(super) struct Watcher {
    pub(super) keys: KeyRange,
    /// The revision that the client has asked for; 0 for none.
    pub(super) start: i64,
    /// The first revision whose events have not been sent. Its set raises it only when a change concerns the watcher.
    pub(super) next: i64,
    /// The compacted revision at its creation. As in etcd, the events of that revision have no previous pairs.
    pub(super) compacted: i64,
    pub(super) wants_previous: bool,
    pub(super) wants_progress: bool,
    /// It has had events since the last period of progress notifications began.
    pub(super) had_events: bool,
    /// Counts it against its user's share of the node.
    pub(super) _slot: Option<WatcherSlot>,
    allows_fragments: bool,
    skips_puts: bool,
    skips_deletes: bool,
}

/// The version that the key of `changes[at]` had before that change's revision, unless the change creates the key.
pub(super) fn predecessor(changes: &[Arc<Change>], at: usize) -> Option<Version> {
    let (change, revision) = (&changes[at], revision_of(&changes[at]));
    let previous = change.previous?;
    if previous.mod_revision < revision {
        return Some(previous);
    }
    let of_revision = changes[..at].iter().rev().take_while(|it| revision_of(it) == revision);
    of_revision.filter(|it| it.key == change.key).last()?.previous
}

impl Watcher {
    /// A watcher that starts after `revision`, unless the request names a start.
    pub(super) fn new(request: &WatchCreateRequest, revision: i64) -> Self {
        let key = if request.key.is_empty() { &[0][..] } else { &request.key };
        // Copies, so that the request's buffer is not kept.
        let [key, end] = [key, &request.range_end].map(Bytes::copy_from_slice);
        let (start, skips) =
            (request.start_revision, |it: FilterType| request.filters.contains(&it.into()));
        Self {
            keys: interval(&key, &end),
            start,
            next: if start > 0 { start } else { revision + 1 },
            compacted: 0,
            wants_previous: request.prev_kv,
            wants_progress: request.progress_notify,
            had_events: false,
            _slot: None,
            allows_fragments: request.fragment,
            skips_puts: skips(FilterType::Noput),
            skips_deletes: skips(FilterType::Nodelete),
        }
    }

    pub(super) fn wants(&self, change: &Change) -> bool {
        let is_skipped = if is_put(change) { self.skips_puts } else { self.skips_deletes };
        !is_skipped && revision_of(change) >= self.next && self.keys.contains(&change.key)
    }

    /// Ends a period of progress notifications, and returns the revision to report, if any. On a busy stream, that is
    /// below the ring's `last` revision.
    pub(super) fn end_period(&mut self, last: i64) -> Option<i64> {
        let is_idle = !std::mem::take(&mut self.had_events) && self.wants_progress;
        let reached = self.next - 1;
        (is_idle && (self.start..=last).contains(&reached)).then_some(reached)
    }

    /// Its events among `changes`. `previous` has the values of their predecessors, if it wants those.
    pub(super) fn events(&self, changes: &[Arc<Change>], previous: &Values) -> Vec<Event> {
        let event = |(at, change): (usize, &Arc<Change>)| {
            let kind = if is_put(change) { EventType::Put } else { EventType::Delete };
            let with_value = |version: Version| {
                let value = version.position.and_then(|it| previous.get(&it.sequence));
                let value =
                    value.cloned().or_else(|| (version.value_bytes == 0).then(Bytes::new))?;
                Some(pair(change.key.clone(), &version, value))
            };
            let has_previous = self.wants_previous && revision_of(change) > self.compacted;
            Event {
                r#type: kind.into(),
                kv: change.version.map(|it| pair(change.key.clone(), &it, change.value.clone())),
                prev_kv: has_previous
                    .then(|| predecessor(changes, at))
                    .flatten()
                    .and_then(with_value),
            }
        };
        changes.iter().enumerate().filter(|(_, change)| self.wants(change)).map(event).collect()
    }

    /// Adds the responses that carry `events` to `outbox`: copies of `empty`.
    pub(super) fn respond(
        &self,
        events: Vec<Event>,
        empty: WatchResponse,
        outbox: &mut VecDeque<WatchResponse>,
    ) {
        let is_divided = mutant!("etcd-divided-revision");
        if !self.allows_fragments && !is_divided {
            outbox.push_back(WatchResponse { events, ..empty });
            return;
        }
        let (mut responses, mut bytes) = (Vec::<WatchResponse>::new(), 0);
        for event in events {
            let size = event.encoded_len() + EVENT_OVERHEAD_BYTES;
            match responses.last_mut() {
                Some(last) if bytes + size < FRAGMENT_BYTES && !is_divided => {
                    last.events.push(event)
                }
                last => {
                    last.into_iter().for_each(|last| last.fragment = !is_divided);
                    responses.push(WatchResponse { events: vec![event], ..empty.clone() });
                    bytes = RESPONSE_OVERHEAD_BYTES;
                }
            }
            bytes += size;
        }
        outbox.extend(responses);
    }
}

fn is_put(change: &Change) -> bool {
    change.version.is_some_and(|version| version.version > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_watcher_reports_progress_while_its_stream_has_changes_to_send() {
        let from = |start_revision| {
            let request =
                WatchCreateRequest { start_revision, progress_notify: true, ..Default::default() };
            Watcher::new(&request, 5)
        };
        let mut watcher = from(0);
        watcher.had_events = true;
        assert_eq!([5, 5, 7].map(|last| watcher.end_period(last)), [None, Some(5), Some(5)]);
        assert_eq!([3, 6, 9].map(|start| from(start).end_period(5)), [None; 3]);
    }
}
