//! Deletes a span of transactional keys in every range of the cluster, for `UnsafeDestroyRange`.

use std::time::Duration;

use bytes::Bytes;
use cribwork_mvcc::KeySpan;
use cribwork_pd::InternalKvClient;
use cribwork_proto::keyspace::Scope;
use cribwork_proto::kvrpcpb::DeleteRangeRequest;
use cribwork_rpc::ServerError;
use cribwork_types::KeyRange;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

/// Number of ranges in which one call deletes concurrently.
const CONCURRENT_RANGES: usize = 16;
/// How long one call retries unreachable ranges in total. It exceeds any client's timeout.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Backoff before a range is looked up again.
const RETRY: Duration = Duration::from_millis(50);

/// Deletes all transactional data in `keys` (not encoded), in every range. Returns once all leaders have applied the
/// deletion.
pub(crate) async fn destroy(
    client: &InternalKvClient,
    keys: KeyRange,
    scope: Scope,
) -> Result<(), ServerError> {
    let deadline = client.runtime().now() + TOTAL_TIMEOUT;
    let span = KeySpan::of(&keys).encoded().clone();
    // Ranges that are missing from the listing are still covered, but sequentially.
    let bounds = client.bounds(&span).await.unwrap_or_default();
    let ends: Vec<Bytes> = bounds.iter().cloned().chain([span.end]).collect();
    let mut parts = std::iter::once(span.start).chain(bounds).zip(ends);
    let (mut in_flight, mut outcome) = (FuturesUnordered::new(), Ok(()));
    loop {
        while in_flight.len() < CONCURRENT_RANGES
            && let Some((start, end)) = parts.next()
        {
            in_flight.push(destroy_between(client, start, end, &keys, scope, deadline));
        }
        match in_flight.next().await {
            // Keep deleting in the other ranges after a failure.
            Some(part) => outcome = outcome.and(part),
            None => return outcome,
        }
    }
}

/// Deletes `keys` between two encoded bounds, one range at a time.
async fn destroy_between(
    client: &InternalKvClient,
    mut at: Bytes,
    end: Bytes,
    keys: &KeyRange,
    scope: Scope,
    deadline: Duration,
) -> Result<(), ServerError> {
    let runtime = client.runtime();
    while end.is_empty() || at < end {
        match client.with_timeout(destroy_in_one(client, &at, keys, scope)).await {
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
    client: &InternalKvClient,
    bound: &Bytes,
    keys: &KeyRange,
    scope: Scope,
) -> Result<Bytes, ServerError> {
    let leader = client.leader(bound).await?.in_scope(scope);
    let (start_key, end_key) = (keys.start.clone(), keys.end.clone());
    leader.send(DeleteRangeRequest { start_key, end_key, ..Default::default() }).await?;
    Ok(leader.end().clone())
}
