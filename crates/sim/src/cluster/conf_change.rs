//! Random conf changes that add, remove and replace replicas, proposed directly on the leader.
//!
//! A leader that is to be removed transfers leadership first, and the next leader removes it. Some ranges are split
//! concurrently.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_multiraft::{MultiRaft, NewRange, Replica, ReplicaChange};
use cribwork_placement::IdKind;
use cribwork_server::place::PlacementDriver;
use cribwork_types::{RangeDescriptor, RangeId, ReplicaId, ReplicaRole, StoreId, key};
use parking_lot::Mutex;

use crate::traffic::split_key;

/// The target number of voters.
const VOTERS: usize = 3;
/// Attempts for each step: leadership may move, and a new replica needs time to catch up.
const ATTEMPTS: u32 = 4;
/// Pause between attempts.
const PAUSE: Duration = Duration::from_millis(300);

/// Pause before a learner is added under another id. It is short, so that the last attempt may be still unapplied.
const NEW_ID_PAUSE: Duration = Duration::from_millis(20);
/// How long an impatient caller waits for a leadership transfer before it cancels the call.
const TRANSFER_PATIENCE: Duration = Duration::from_millis(200);

/// How long a split waits for its range to enter a joint configuration, and how often it checks.
const JOINT_WAIT_MAX: Duration = Duration::from_secs(3);
const JOINT_PAUSE: Duration = Duration::from_millis(2);

/// Former leaders that have transferred leadership. The next leader of each range removes them.
pub(crate) type Leaving = Arc<Mutex<Vec<(RangeId, ReplicaId)>>>;

/// Removes the former leaders of ranges that this node leads.
pub(crate) fn remove_former_leaders(multi: &MultiRaft, leaving: &Leaving) {
    leaving.lock().retain(|(range, id)| {
        let leads = |it: &Arc<Replica>| it.leader().is_self && it.replica_id() != *id;
        let Some(replica) = multi.replica(*range).filter(leads) else { return true };
        let remove = match replica.descriptor().voters().count() {
            0..VOTERS => return false,
            _ => vec![*id],
        };
        tokio::spawn(async move {
            propose_with_retry(&replica, ReplicaChange::Members { promote: vec![], remove }).await;
        });
        false
    });
}

/// Makes a conf change in one range that this node leads, possibly the placement group. `number` selects the range and
/// the change.
pub(crate) async fn change_one(
    multi: MultiRaft,
    place: PlacementDriver,
    number: u64,
    nodes: usize,
    leaving: Leaving,
) {
    let leads = |it: &&Arc<Replica>| it.leader().is_self;
    let led: Vec<Arc<Replica>> = multi.replicas().iter().filter(leads).cloned().collect();
    if led.is_empty() {
        return;
    }
    let replica = &led[number as usize % led.len()];
    let descriptor = replica.descriptor();
    if (number / 11).is_multiple_of(4) {
        return remove_leader(replica, &descriptor, number, &leaving).await;
    }
    let learner = descriptor.replicas.iter().find(|it| it.role == ReplicaRole::Learner);
    if let Some(learner) = learner {
        // An incomplete change left this learner behind.
        let (promote, remove) = match number % 3 {
            0 => (vec![], vec![learner.id]),
            _ => (vec![learner.id], follower_to_remove(replica, &descriptor, number)),
        };
        return change_and_split(replica, promote, remove, &place, number, nodes).await;
    }
    let free = (1..=nodes as u64).map(StoreId).filter(|it| descriptor.replica_on(*it).is_none());
    let free: Vec<StoreId> = free.collect();
    let shrink = free.is_empty() || descriptor.voters().count() > VOTERS;
    if shrink {
        let remove = follower_to_remove(replica, &descriptor, number);
        return propose_with_retry(replica, ReplicaChange::Members { promote: vec![], remove })
            .await;
    }
    let store = free[number as usize / 7 % free.len()];
    let Some(id) = add_learner(replica, &place, store).await else { return };
    if (number / 5).is_multiple_of(3) {
        // It stays a learner until the next change.
        return;
    }
    let crowded = descriptor.voters().count() >= VOTERS && !number.is_multiple_of(4);
    let remove =
        if crowded { follower_to_remove(replica, &descriptor, number) } else { Vec::new() };
    change_and_split(replica, vec![id], remove, &place, number, nodes).await;
}

/// Adds a learner on `store`, and returns its id. Each attempt has a new id, as the placement driver's do.
async fn add_learner(
    replica: &Arc<Replica>,
    place: &PlacementDriver,
    store: StoreId,
) -> Option<ReplicaId> {
    let first = place.alloc_ids(IdKind::Replica, ATTEMPTS).await.ok()?;
    for id in (first..first + u64::from(ATTEMPTS)).map(ReplicaId) {
        match replica.change_replicas(ReplicaChange::AddLearner { id, store }).await {
            Ok(_) => break,
            Err(error) => {
                tracing::info!(range = %replica.range_id(), %error, "cannot add a learner")
            }
        }
        tokio::time::sleep(NEW_ID_PAUSE).await;
    }
    replica.descriptor().replica_on(store).map(|member| member.id)
}

/// Changes the voters, and usually tries to split the range while it is in the joint configuration. Either may fail.
async fn change_and_split(
    replica: &Arc<Replica>,
    promote: Vec<ReplicaId>,
    remove: Vec<ReplicaId>,
    place: &PlacementDriver,
    number: u64,
    nodes: usize,
) {
    let change = ReplicaChange::Members { promote, remove };
    let ids = async {
        let id = place.alloc_ids(IdKind::Range, 1).await.ok()?;
        Some((RangeId(id), place.alloc_ids(IdKind::Replica, nodes as u32).await.ok()?))
    };
    match ids.await.filter(|_| !number.is_multiple_of(4)) {
        None => propose_with_retry(replica, change).await,
        Some((id, first)) => {
            let split = split_while_joint(replica, id, ReplicaId(first), number);
            futures::join!(propose_with_retry(replica, change), split);
        }
    }
}

/// Transfers leadership, and queues this replica for removal.
async fn remove_leader(
    replica: &Arc<Replica>,
    descriptor: &RangeDescriptor,
    number: u64,
    leaving: &Leaving,
) {
    let own = replica.replica_id();
    let others: Vec<StoreId> =
        descriptor.voters().filter(|it| it.id != own).map(|it| it.store).collect();
    if others.is_empty() {
        return;
    }
    let to = others[number as usize / 3 % others.len()];
    let patience = if (number / 13).is_multiple_of(2) { TRANSFER_PATIENCE } else { Duration::MAX };
    match tokio::time::timeout(patience, replica.transfer_leader(to)).await {
        Ok(Ok(())) => leaving.lock().push((replica.range_id(), own)),
        failure => {
            tracing::info!(range = %replica.range_id(), ?failure, "leadership transfer failed")
        }
    }
}

async fn split_while_joint(replica: &Arc<Replica>, id: RangeId, first: ReplicaId, number: u64) {
    let keys = (0..20).map(|at| Bytes::from(key::encode(&split_key(number / 2 + at))));
    let inside = |bound: &Bytes| replica.descriptor().span.contains(bound);
    let Some(bound) = keys.into_iter().find(inside) else { return };
    let (mut remaining, mut left) = (JOINT_WAIT_MAX, ATTEMPTS);
    while !remaining.is_zero() && left > 0 {
        if replica.descriptor().is_joint()
            && let Ok(token) = replica.token().await
        {
            let stores =
                replica.descriptor().replicas.iter().map(|it| it.store).collect::<Vec<_>>();
            let replicas = stores.into_iter().zip((first.get()..).map(ReplicaId)).collect();
            let split = replica.split(&token, bound.clone(), NewRange { id, replicas }).await;
            tracing::info!(range = %replica.range_id(), ?split, "split during a conf change");
            left = if split.is_ok() { 0 } else { left - 1 };
        }
        remaining = remaining.saturating_sub(JOINT_PAUSE);
        tokio::time::sleep(JOINT_PAUSE).await;
    }
}

/// A follower to remove; none if the range has fewer than two voting followers.
fn follower_to_remove(
    leader: &Replica,
    descriptor: &RangeDescriptor,
    number: u64,
) -> Vec<ReplicaId> {
    let followers: Vec<ReplicaId> =
        descriptor.voters().map(|it| it.id).filter(|id| *id != leader.replica_id()).collect();
    match followers.len() {
        0 | 1 => Vec::new(),
        count => vec![followers[number as usize / 3 % count]],
    }
}

async fn propose_with_retry(replica: &Arc<Replica>, change: ReplicaChange) {
    for _ in 0..ATTEMPTS {
        match replica.change_replicas(change.clone()).await {
            Ok(_) => return,
            Err(error) => {
                tracing::info!(range = %replica.range_id(), ?change, %error, "conf change failed");
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}
