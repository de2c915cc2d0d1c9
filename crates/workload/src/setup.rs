//! Setup before the load: splits the workload's keys into ranges and waits for their leaders to be balanced across the
//! nodes.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_client::bulk::Retry;
use cribwork_client::{Client, ClientError, RangeLocation};
use cribwork_types::{Runtime, StoreId, Timestamp};

use crate::WorkloadError;
use crate::keyspace::KeySpace;
use crate::options::OPERATION_TIMEOUT;

/// Time limit for all splits.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum attempts of a split that the cluster rejects.
const SPLIT_ATTEMPTS: u32 = 5;
/// How long to wait for balanced leaders. After that, the load starts anyway.
const BALANCE_TIMEOUT: Duration = Duration::from_secs(10);
const BALANCE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The state of a node that can lead ranges.
const UP: &str = "up";

/// Splits the ranges and waits for balanced leaders. Skips the steps for which the user lacks the right.
///
/// # Errors
/// [`WorkloadError::Setup`].
pub(crate) async fn prepare(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    space: &KeySpace,
) -> Result<(), WorkloadError> {
    if space.bounds().is_empty() {
        return Ok(());
    }
    let deadline = runtime.now() + SPLIT_TIMEOUT;
    match Retry::until(&**runtime, deadline).run(|| split_missing(client, space)).await {
        Ok(()) => wait_for_balance(client, runtime, space).await,
        Err(error) if error.is_denied() => {
            tracing::warn!(
                "splitting needs the right operate; the load runs on the existing ranges"
            );
        }
        Err(source) => return Err(WorkloadError::Setup { stage: "split", source }),
    }
    Ok(())
}

/// Gets a cluster timestamp to identify this run. Keys that contain it start absent.
///
/// # Errors
/// [`WorkloadError::Setup`].
pub(crate) async fn run_number(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
) -> Result<Timestamp, WorkloadError> {
    let deadline = runtime.now() + OPERATION_TIMEOUT;
    Retry::until(&**runtime, deadline)
        .run(|| client.timestamp())
        .await
        .map_err(|source| WorkloadError::Setup { stage: "timestamp", source })
}

async fn split_missing(client: &Client, space: &KeySpace) -> Result<(), ClientError> {
    let mut attempts = 0;
    loop {
        let ranges = client.ranges(space.span(), 0).await?;
        let starts: HashSet<&Bytes> =
            ranges.iter().map(|placed| &placed.range.span.start).collect();
        let keys = space.bounds().into_iter().zip(space.split_keys());
        let missing: Vec<Bytes> =
            keys.filter(|(bound, _)| !starts.contains(bound)).map(|(_, key)| key).collect();
        attempts += 1;
        let split = match space.splits_raw() {
            true => client.split_raw(missing).await.map(drop),
            false => client.split(missing).await.map(drop),
        };
        match split {
            Err(error) if error.is_denied() => return Err(error),
            // A merge or another client's split may be changing the range, and a new request would succeed.
            Err(ClientError::Refused { .. }) if attempts < SPLIT_ATTEMPTS => {}
            result => return result,
        }
    }
}

async fn wait_for_balance(client: &Client, runtime: &Arc<dyn Runtime>, space: &KeySpace) {
    let deadline = runtime.now() + BALANCE_TIMEOUT;
    let mut why = String::new();
    while runtime.now() < deadline {
        match imbalance(client, space).await {
            Ok(None) => return,
            Ok(Some(found)) => why = found,
            // Only a user with the right monitor can count the nodes.
            Err(error) if error.is_denied() => return,
            Err(error) => why = error.to_string(),
        }
        runtime.sleep(BALANCE_POLL_INTERVAL).await;
    }
    tracing::warn!(why, "leaders are not balanced; starting the load anyway");
}

async fn imbalance(client: &Client, space: &KeySpace) -> Result<Option<String>, ClientError> {
    let nodes = client.admin().nodes().await?;
    let up = nodes.iter().filter(|node| node.state == UP).count();
    let ranges = client.ranges(space.span(), 0).await?;
    Ok(describe_imbalance(&ranges, &space.bounds(), up))
}

/// Describes any leader imbalance among the ranges that start at `bounds`, which ascend. With N ranges, no store may
/// lead more than `ceil(N / nodes) + 1`.
fn describe_imbalance(ranges: &[RangeLocation], bounds: &[Bytes], nodes: usize) -> Option<String> {
    let is_own = |placed: &&RangeLocation| bounds.binary_search(&placed.range.span.start).is_ok();
    let own: Vec<_> = ranges.iter().filter(is_own).collect();
    if own.len() < bounds.len() {
        return Some(format!("{} of {} ranges are known", own.len(), bounds.len()));
    }
    let mut led: HashMap<StoreId, usize> = HashMap::new();
    for placed in &own {
        match placed.leader {
            Some(leader) => *led.entry(leader.store).or_default() += 1,
            None => return Some(format!("range {} has no leader", placed.range.id)),
        }
    }
    let max = bounds.len().div_ceil(nodes.max(1)) + 1;
    led.into_iter()
        .filter(|(_, count)| *count > max)
        .max_by_key(|(store, count)| (*count, *store))
        .map(|(store, count)| format!("store {store} leads {count} ranges; the limit is {max}"))
}

#[cfg(test)]
mod tests {
    use cribwork_types::{
        KeyRange, RangeDescriptor, RangeId, ReplicaDescriptor, ReplicaId, ReplicaRole,
    };

    use super::*;

    fn placed(id: u64, start: &Bytes, leader: u64) -> RangeLocation {
        let store = StoreId(leader);
        let replica = ReplicaDescriptor { id: ReplicaId(id), store, role: ReplicaRole::Voter };
        let span = KeyRange { start: start.clone(), end: Bytes::new() };
        let range = RangeDescriptor { id: RangeId(id), span, ..Default::default() };
        RangeLocation { range, leader: (leader > 0).then_some(replica) }
    }

    fn cluster(leaders: &[u64]) -> (Vec<RangeLocation>, Vec<Bytes>) {
        let bounds = KeySpace::new(*b"test", leaders.len() as u32).bounds();
        let own = bounds
            .iter()
            .zip(leaders)
            .zip(1..)
            .map(|((start, leader), id)| placed(id, start, *leader));
        // Ranges outside the workload's keys are ignored.
        let foreign = placed(99, &Bytes::from_static(b"other"), 1);
        (own.chain([foreign]).collect(), bounds)
    }

    #[test]
    fn one_leader_above_the_mean_is_balanced() {
        let (ranges, bounds) = cluster(&[1, 1, 1, 2, 2, 3]);
        assert_eq!(describe_imbalance(&ranges, &bounds, 3), None);
        let (ranges, bounds) = cluster(&[1, 1, 1, 1, 2, 3]);
        assert_eq!(
            describe_imbalance(&ranges, &bounds, 3).unwrap(),
            "store 1 leads 4 ranges; the limit is 3"
        );
    }

    #[test]
    fn every_range_must_exist_and_have_a_leader() {
        let (mut ranges, bounds) = cluster(&[1, 0, 2]);
        assert_eq!(describe_imbalance(&ranges, &bounds, 3).unwrap(), "range 2 has no leader");
        ranges.remove(1);
        assert_eq!(describe_imbalance(&ranges, &bounds, 3).unwrap(), "2 of 3 ranges are known");
    }
}
