//! Loads the changes that watchers need next, with their previous values.

use std::sync::Arc;

use cribwork_namespace::limits::page_bytes;
use cribwork_namespace::{Change, Failure, FailureKind, Position, change_bytes, revision_of};
use cribwork_types::{KeyRange, mutant};

use super::turn::Turn;
use super::watcher::{Watcher, predecessor};
use crate::admission::Allowance;
use crate::client::Client;
use crate::errors::unexpected;
use crate::hub::Page;
use crate::log::Values;
use crate::reply_memory::ReplyMemory;

/// With more intervals than this, the log is read without a filter.
pub(super) const FILTERS_MAX: usize = 64;

/// Whole revisions after `after` from the log, up to `until` at most, with the changes that `watchers` want.
/// Returns the compacted revision instead if it has passed the first of them.
pub(super) async fn from_log(
    client: &Client,
    memory: &ReplyMemory,
    watchers: &[&Watcher],
    after: i64,
    until: i64,
) -> Result<Result<Page, i64>, Failure> {
    let filters: Vec<KeyRange> = match watchers.len() <= FILTERS_MAX {
        true => watchers.iter().map(|watcher| watcher.keys.clone()).collect(),
        false => vec![KeyRange::all()],
    };
    let (mut from, mut until) = (Position { revision: after + 1, sequence: 0 }, until);
    let mut changes: Vec<Change> = Vec::new();
    let mut loaded = 0;
    while from.revision <= until {
        memory.grow_to(loaded + page_bytes())?;
        let page = client.log().read(&client.name, from, until, &filters).await?;
        client.parts().metrics.log_pages.inc();
        loaded += page.changes.iter().map(change_bytes).sum::<usize>();
        changes.extend(page.changes);
        from = page.next.ok_or_else(unexpected)?;
        // A revision that has begun is read again with the next page, unless it is the first.
        until = until.min((from.revision - 1).max(after + 1));
    }
    // Previous values may be far larger than the changes.
    let mut bytes = 0;
    let overflows = |change: &&Change| {
        bytes += change_bytes(change) + change.previous.map_or(0, |it| it.value_bytes as usize);
        bytes > 2 * page_bytes()
    };
    until = changes.iter().find(overflows).map_or(until, |it| until.min(revision_of(it)));
    changes.retain(|change| revision_of(change) <= until);
    let compacted = client.watchable().await?;
    if compacted > after + 1 && !mutant!("etcd-log-unchecked") {
        return Ok(Err(compacted));
    }
    Ok(Ok(Page { after, until, changes: changes.into_iter().map(Arc::new).collect() }))
}

/// The indexes of the changes in `page` that one of `watchers` wants with their previous values.
async fn wanted_with_previous(watchers: &[&Watcher], page: &Page) -> Vec<usize> {
    let watchers: Vec<_> = watchers.iter().filter(|watcher| watcher.wants_previous).collect();
    let (mut wanted, mut turn) = (Vec::new(), Turn::default());
    for (at, change) in page.changes.iter().enumerate() {
        if watchers.iter().any(|watcher| watcher.wants(change)) {
            wanted.push(at);
        }
        turn.count(watchers.len());
        if turn.is_over() {
            turn.pass().await;
        }
    }
    wanted
}

/// Divides watchers whose previous values for `page` exceed `max` bytes together. Returns the ids of some that fit
/// together, and of all that do not even fit alone. The others must load the page again.
pub(super) async fn divide(
    ids: &[i64],
    watchers: &[&Watcher],
    page: &Page,
    max: usize,
) -> (Vec<i64>, Vec<i64>) {
    let (mut fitting, mut oversized) = (Vec::new(), Vec::new());
    let (mut room, mut turn) = (max, Turn::default());
    for (&id, &watcher) in ids.iter().zip(watchers) {
        let wanted = wanted_with_previous(&[watcher], page).await;
        let bytes: usize = wanted
            .into_iter()
            .filter_map(|at| predecessor(&page.changes, at))
            .map(|it| it.value_bytes as usize)
            .sum();
        if bytes > max {
            oversized.push(id);
        } else if bytes <= room {
            room -= bytes;
            fitting.push(id);
        }
        turn.count(page.changes.len());
        if turn.is_over() {
            turn.pass().await;
        }
    }
    (fitting, oversized)
}

/// The previous values that `watchers` want with the changes of `page`. Returns the compacted revision instead if some
/// have been purged. `memory` then holds the values that the hub lacks, and the page if it is from the log.
pub(super) async fn previous_values(
    client: &Client,
    memory: &Arc<ReplyMemory>,
    watchers: &[&Watcher],
    page: &Page,
    is_from_log: bool,
) -> Result<Result<Values, i64>, Failure> {
    let (mut values, mut needed, mut bytes) = (Values::new(), Vec::new(), 0);
    let mut own_bytes: usize = match is_from_log {
        true => page.changes.iter().map(|it| change_bytes(it)).sum(),
        false => 0,
    };
    for at in wanted_with_previous(watchers, page).await {
        if let Some(previous) = predecessor(&page.changes, at).filter(|it| it.value_bytes > 0)
            && let Some(position) = previous.position
        {
            bytes += previous.value_bytes as usize;
            match client.hub.value(position) {
                Some(value) => drop(values.insert(position.sequence, value)),
                None => {
                    own_bytes += previous.value_bytes as usize;
                    needed.push((position, revision_of(&page.changes[at])));
                }
            }
        }
    }
    if needed.is_empty() {
        memory.settle(own_bytes);
        return Ok(Ok(values));
    }
    let max = client.parts().response_bytes_max;
    if bytes > max {
        let why =
            format!("the previous values of one revision exceed {max} bytes: list the keys again");
        return Err(Failure::new(FailureKind::OverLimit, why));
    }
    memory.grow_to(own_bytes)?;
    memory.settle(own_bytes);
    let allowance = Allowance { deadline: None, memory: Some(memory.clone()) };
    let positions = needed.iter().map(|it| it.0).collect();
    let mut read = client.log().values(&client.name, positions, &allowance).await?;
    needed.retain(|it| !read.contains_key(&it.0.sequence));
    values.append(&mut read);
    let Some(((_, first), (_, last))) = needed.first().zip(needed.last()) else {
        return Ok(Ok(values));
    };
    match client.watchable().await? {
        compacted if compacted > *first => Ok(Err(compacted)),
        // A defragmentation has removed them. As in etcd, those events have no previous pairs.
        compacted if compacted == *last => Ok(Ok(values)),
        _ => Err(Failure::new(FailureKind::Storage, "a value is missing from the log")),
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use cribwork_namespace::Version;
    use cribwork_proto::etcd::etcdserverpb::WatchCreateRequest;
    use futures::FutureExt;

    use super::*;
    use crate::watch::turn::COMPARISONS_MAX;

    #[test]
    fn a_watcher_is_oversized_only_by_its_own_previous_values() {
        let position = Some(Position { revision: 2, sequence: 1 });
        let deletion = |key: &'static str| {
            Arc::new(Change {
                key: key.into(),
                version: Some(Version { position, ..Default::default() }),
                previous: Some(Version { value_bytes: 10, ..Default::default() }),
                ..Default::default()
            })
        };
        let page = Page { after: 1, until: 2, changes: vec![deletion("a"), deletion("b")] };
        let watcher = |key: &'static str, end: &'static str, prev_kv: bool| {
            let (key, range_end) = (key.into(), end.into());
            Watcher::new(&WatchCreateRequest { key, range_end, prev_kv, ..Default::default() }, 1)
        };
        let (both, plain) = (watcher("a", "c", true), watcher("a", "c", false));
        let (a, b) = (watcher("a", "", true), watcher("b", "", true));
        let first = divide(&[1, 2, 3, 4], &[&both, &a, &b, &plain], &page, 10).now_or_never();
        assert_eq!(first, Some((vec![2, 4], vec![1])));
        assert_eq!(divide(&[3], &[&b], &page, 10).now_or_never(), Some((vec![3], vec![])));
    }

    #[test]
    fn comparing_many_watchers_with_a_page_yields() {
        let watcher = Watcher::new(&WatchCreateRequest { prev_kv: true, ..Default::default() }, 1);
        let watchers = vec![&watcher; COMPARISONS_MAX / 2];
        let page = Page { after: 1, until: 2, changes: (0..3).map(|_| Arc::default()).collect() };
        let mut wanted = pin!(wanted_with_previous(&watchers, &page));
        assert!(wanted.as_mut().now_or_never().is_none());
        assert!(wanted.now_or_never().unwrap().is_empty());
    }
}
