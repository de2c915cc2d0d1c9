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

/// Number of ranges in which one call deletes concurrently.
const RANGES_AT_ONCE: usize = 16;
/// How long one call retries unreachable ranges in total. It exceeds any client's timeout.
const PATIENCE: Duration = Duration::from_secs(30);
/// Backoff before a range is looked up again.
const RETRY: Duration = Duration::from_millis(50);

/// Deletes all transactional data in `keys` (not encoded), in every range. Returns once all leaders have applied the
/// deletion.
pub(crate) async fn destroy(leaders: &Leaders, keys: KeyRange) -> Result<(), ServerError> {
    let deadline = leaders.runtime().now() + PATIENCE;
    let span = KeySpan::of(&keys).encoded().clone();
    // Ranges that are missing from the listing are still covered, but sequentially.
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
            // Keep deleting in the other ranges after a failure.
            Some(part) => outcome = outcome.and(part),
            None => return outcome,
        }
    }
}

/// Deletes `keys` between two encoded bounds, one range at a time.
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

/// Deletes `keys` in the range that contains `bound`, and returns that range's end.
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
