//! Loads the changes that watchers need next, with their previous values.

use std::sync::Arc;

use cribwork_namespace::limits::page_bytes;
use cribwork_namespace::{Change, Failure, FailureKind, Position, change_bytes, revision_of};
use cribwork_types::{KeyRange, mutant};

use super::watcher::{Watcher, predecessor};
use crate::client::Client;
use crate::errors::unexpected;
use crate::hub::Page;
use crate::log::Values;

/// With more intervals than this, the log is read without a filter.
const FILTERS_MAX: usize = 64;

/// Whole revisions after `after` from the log, up to `until` at most, with the changes that `watchers` want.
/// Returns the compacted revision instead if it has passed the first of them.
pub(super) async fn from_log(
    client: &Client,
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
    while from.revision <= until {
        let page = client.log().read(&client.name, from, until, &filters).await?;
        client.parts().metrics.log_pages.inc();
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
    let compacted = client.state().await?.compacted;
    if compacted > after + 1 && !mutant!(EtcdLogUnchecked) {
        return Ok(Err(compacted));
    }
    Ok(Ok(Page { after, until, changes: changes.into_iter().map(Arc::new).collect() }))
}

/// The previous values that `watchers` want with the changes of `page`. Returns the compacted revision instead if some
/// have been purged.
pub(super) async fn previous_values(
    client: &Client,
    watchers: &[&Watcher],
    page: &Page,
) -> Result<Result<Values, i64>, Failure> {
    let watchers: Vec<_> = watchers.iter().filter(|watcher| watcher.wants_previous).collect();
    let (mut values, mut needed, mut bytes) = (Values::new(), Vec::new(), 0);
    for (at, change) in page.changes.iter().enumerate() {
        if watchers.iter().any(|watcher| watcher.wants(change))
            && let Some(previous) = predecessor(&page.changes, at).filter(|it| it.value_bytes > 0)
            && let Some(position) = previous.position
        {
            bytes += previous.value_bytes as usize;
            match client.hub.value(position) {
                Some(value) => drop(values.insert(position.sequence, value)),
                None => needed.push((position, revision_of(change))),
            }
        }
    }
    if needed.is_empty() {
        return Ok(Ok(values));
    }
    let max = client.parts().response_bytes_max;
    if bytes > max {
        let why =
            format!("the previous values of one revision exceed {max} bytes: list the keys again");
        return Err(Failure::new(FailureKind::OverLimit, why));
    }
    values.extend(client.log().values(&client.name, needed.iter().map(|it| it.0).collect()).await?);
    let Some((_, revision)) = needed.iter().find(|it| !values.contains_key(&it.0.sequence)) else {
        return Ok(Ok(values));
    };
    match client.state().await?.compacted {
        compacted if compacted > *revision => Ok(Err(compacted)),
        _ => Err(Failure::new(FailureKind::Storage, "a value is missing from the log")),
    }
}
