//! `etcd-watches`: a watcher gets exactly the log's events for its keys, in order and in whole revisions.
//!
//! An item is one response.

use super::compaction::may_be_compacted;
use super::log::Log;
use super::{Event, History, Notice, Watch};
use crate::Verdict;

pub(super) fn check(history: &History, log: &Log) -> Verdict {
    let mut verdict = Verdict::new("etcd-watches");
    for (index, watch) in history.watches.iter().enumerate() {
        verdict.checked += watch.notices.len() as u64;
        if let Err(what) = follow(history, log, watch) {
            let Watch { invoke, keys, start, .. } = watch;
            let watcher = format!("the watcher of {keys:?} from {start}, sent at {invoke:?}");
            verdict.violation(format!("{what}; {watcher}"), [index]);
        }
    }
    verdict
}

/// Returns the first violation of `watch`.
fn follow(history: &History, log: &Log, watch: &Watch) -> Result<(), String> {
    let mut next = match watch.notices.first() {
        None => return Ok(()),
        Some((_, Notice::Created(_))) if watch.start > 0 => watch.start,
        Some((_, Notice::Created(current))) if *current < log.observed_by(watch.invoke) => {
            return Err(format!("stale start: created at the outdated revision {current}"));
        }
        Some((_, Notice::Created(current))) => current + 1,
        Some((_, notice)) => return Err(format!("not created: {notice:?} comes first")),
    };
    let first = next;
    let starts_compacted = may_be_compacted(history, first, watch.notices[0].0);
    for (time, notice) in &watch.notices[1..] {
        match notice {
            Notice::Created(_) => return Err("created twice".to_owned()),
            Notice::Events(events) => {
                next = check_events(log, watch, next, events, starts_compacted)?;
            }
            // A client resumes after the revision of a progress response.
            Notice::Progress(revision) if next > first && *revision < next - 1 => {
                return Err(format!("progress falls: {revision} follows {}", next - 1));
            }
            Notice::Progress(revision) => {
                if let Some(event) = expected(log, watch, next, *revision).first() {
                    return Err(format!("early progress: {revision} precedes {event:?}"));
                }
                next = next.max(revision + 1);
            }
            Notice::Compacted(at) if *at > next && may_be_compacted(history, *at, *time) => {}
            Notice::Compacted(at) => {
                return Err(format!("wrongly canceled: compacted at {at}, and {next} is due"));
            }
        }
    }
    Ok(())
}

/// Checks a response to a watcher that is due revision `next`. Returns the revision that is due afterwards.
fn check_events(
    log: &Log,
    watch: &Watch,
    next: i64,
    events: &[Event],
    starts_compacted: bool,
) -> Result<i64, String> {
    let revisions: Vec<i64> = events.iter().map(|event| event.pair.modified).collect();
    let Some(last) = revisions.last() else { return Ok(next) };
    if revisions[0] < next || !revisions.is_sorted() {
        return Err(format!("out of order: the revisions {revisions:?} arrive when {next} is due"));
    }
    let known = &events[..revisions.partition_point(|revision| *revision <= log.last())];
    let mut wanted = expected(log, watch, next, *last);
    // A watcher that starts at the compacted revision may get that revision's events without their previous pairs.
    let is_at_start = |event: &Event| event.pair.modified == watch.start;
    if starts_compacted && known.iter().all(|it| !is_at_start(it) || it.previous.is_none()) {
        for event in wanted.iter_mut().filter(|it| is_at_start(it)) {
            event.previous = None;
        }
    }
    let same = known.iter().zip(&wanted).take_while(|(got, wanted)| got == wanted).count();
    match (known.get(same), wanted.get(same)) {
        (None, None) => Ok(last + 1),
        (None, Some(wanted)) if wanted.pair.modified == *last => {
            Err(format!("divided revision: a response ends before {wanted:?}"))
        }
        (Some(got), Some(wanted)) if got.pair == wanted.pair && got.previous != wanted.previous => {
            Err(format!("wrong previous pair: {got:?} instead of {:?}", wanted.previous))
        }
        (got, wanted) => Err(format!("wrong event: {got:?} instead of {wanted:?}")),
    }
}

/// The events that `watch` must get for the revisions `first..=last`, as far as the log has them.
fn expected(log: &Log, watch: &Watch, first: i64, last: i64) -> Vec<Event> {
    let events = (first..=last.min(log.last())).flat_map(|revision| log.events(revision));
    events
        .filter(|event| watch.keys.contains(&event.pair.key))
        .filter(|event| if event.is_delete { !watch.no_deletes } else { !watch.no_puts })
        .map(|event| Event {
            previous: event.previous.clone().filter(|_| watch.previous),
            ..event.clone()
        })
        .collect()
}
