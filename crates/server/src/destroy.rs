//! Deletes a span of transactional keys in every range of the cluster, for `UnsafeDestroyRange`.

use std::time::Duration;

use bytes::Bytes;
use cribwork_mvcc::KeySpan;
use cribwork_proto::kvrpcpb::DeleteRangeRequest;
use cribwork_types::KeyRange;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use cribwork_pd::pd::leaders::Leaders;
use cribwork_rpc::ServerError;

/// Ranges in which one call deletes at a time.
const RANGES_AT_ONCE: usize = 16;
/// How long ranges that cannot be reached are tried, all in all: longer than any client waits.
const PATIENCE: Duration = Duration::from_secs(30);
/// Pause before a range is looked up again.
const RETRY: Duration = Duration::from_millis(50);

/// Deletes all that transactions have written to `keys` (plain), in every range. Done when all leaders have
/// applied it.
pub(crate) async fn destroy(leaders: &Leaders, keys: KeyRange) -> Result<(), ServerError> {
    let deadline = leaders.runtime().now() + PATIENCE;
    let span = KeySpan::of(&keys).encoded().clone();
    // What is not listed, for whatever reason, goes one range after the other.
    let bounds = leaders.bounds(&span).await.unwrap_or_default();
    let ends: Vec<Bytes> = bounds.iter().cloned().chain([span.end]).collect();
    let mut parts = std::iter::once(span.start).chain(bounds).zip(ends);
    let (mut under_way, mut outcome) = (FuturesUnordered::new(), Ok(()));
    loop {
        while under_way.len() < RANGES_AT_ONCE
            && let Some((start, end)) = parts.next()
        {
            under_way.push(destroy_between(leaders, start, end, &keys, deadline));
        }
        match under_way.next().await {
            // The others are to be rid of their keys all the same.
            Some(part) => outcome = outcome.and(part),
            None => return outcome,
        }
    }
}

/// Deletes them between two bounds (encoded), in one range after the other.
async fn destroy_between(
    leaders: &Leaders,
    mut at: Bytes,
    end: Bytes,
    keys: &KeyRange,
    deadline: Duration,
) -> Result<(), ServerError> {
    let runtime = leaders.runtime();
    while end.is_empty() || at < end {
        match leaders.limited(destroy_in_one(leaders, &at, keys)).await {
            Ok(next) if next.is_empty() => break,
            Ok(next) => at = next,
            Err(error) if runtime.now() >= deadline => return Err(error),
            Err(_) => runtime.sleep(RETRY).await,
        }
    }
    Ok(())
}

/// Deletes them in the range that holds `bound`; where the next one begins.
async fn destroy_in_one(
    leaders: &Leaders,
    bound: &Bytes,
    keys: &KeyRange,
) -> Result<Bytes, ServerError> {
    let mut route = leaders.route(bound).await?;
    let request = DeleteRangeRequest {
        context: Some(route.context),
        start_key: keys.start.clone(),
        end_key: keys.end.clone(),
        ..DeleteRangeRequest::default()
    };
    let answer = route.client.kv_delete_range(request).await?.into_inner();
    match answer.region_error {
        Some(error) => Err(ServerError::NotFound(error.message)),
        None if !answer.error.is_empty() => Err(ServerError::Invalid(answer.error)),
        None => Ok(route.end),
    }
}
