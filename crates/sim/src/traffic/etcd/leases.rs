//! Holders of leases. Each lease has a key of its own, whose deletion shows when the lease has ended.

use std::time::Duration;

use cribwork_checker::etcd::{Outcome, Request};
use cribwork_proto::etcd::etcdserverpb::MoveLeaderRequest;
use cribwork_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use tokio::time::{sleep, timeout};

use super::session::Session;
use crate::recorder::now;
use crate::traffic::ATTEMPT_TIMEOUT;

/// The shortest time to live, so that a lease expires within a partition.
const SHORT_TTL: Duration = Duration::from_secs(2);
/// Long enough for several checkpoints under `Quirk::BriefLocks`.
const LONG_TTL: Duration = Duration::from_secs(4);

/// Grants a lease and attaches its key, and sometimes a shared key too.
async fn acquire(session: &mut Session, ttl: Duration) -> Option<i64> {
    let id = session.unique();
    if session.call(Request::Grant(id, ttl)).await != Outcome::Done {
        return None;
    }
    let shared_key = session.random.chance(50).then(|| session.any_key());
    for key in [format!("l/{id}").into()].into_iter().chain(shared_key) {
        let put = session.put(key, id);
        if !matches!(session.call(Request::Kv(put)).await, Outcome::Kv(..)) {
            return None;
        }
    }
    Some(id)
}

/// Renews a lease several times a second, and then revokes or abandons it. It stops at the first failure, so that no
/// later renewal hides one that a deposed leader has acknowledged.
pub(super) async fn renew_often(session: &mut Session) -> bool {
    let Some(id) = acquire(session, SHORT_TTL).await else { return false };
    let until = now() + session.random.millis(1000..10_000);
    loop {
        if session.call(Request::KeepAlive(id)).await != Outcome::Done {
            return false;
        }
        if now() > until || session.is_calm() {
            break;
        }
        sleep(session.random.millis(50..250)).await;
    }
    if session.random.chance(50) {
        return true;
    }
    let is_revoked = matches!(session.call(Request::Revoke(id)).await, Outcome::Revoked(_));
    let key = session.any_key();
    let put = session.put(key, id);
    // The checker expects a refusal if the revocation has succeeded.
    session.call(Request::Kv(put)).await;
    is_revoked
}

/// Renews a lease once, shortly before or after its end. It then often moves the head's leadership, and the new leader
/// must not go by a checkpoint from before the renewal.
pub(super) async fn renew_late(session: &mut Session) -> bool {
    let Some(id) = acquire(session, LONG_TTL).await else { return false };
    if !session.is_calm() {
        sleep(session.random.millis(1200..4600)).await;
    }
    let is_renewed = session.call(Request::KeepAlive(id)).await == Outcome::Done;
    if is_renewed && !session.is_calm() && session.random.chance(70) {
        move_leader(session).await;
    }
    is_renewed
}

/// It may fail, for example because the target has no replica of the head.
async fn move_leader(session: &mut Session) {
    let Some(channel) = session.connect().await else { return };
    let target_id = 1 + session.random.below(session.shared.nodes as u64);
    let mut maintenance = MaintenanceClient::new(channel);
    let moved = timeout(ATTEMPT_TIMEOUT, maintenance.move_leader(MoveLeaderRequest { target_id }));
    if matches!(moved.await, Ok(Ok(_))) {
        session.count("etcd-leader-moves");
    }
}

/// Grants a lease and revokes it at once. Either call fails if a node runs it twice.
pub(super) async fn grant_and_revoke(session: &mut Session) -> bool {
    let id = session.unique();
    session.call(Request::Grant(id, LONG_TTL)).await == Outcome::Done
        && matches!(session.call(Request::Revoke(id)).await, Outcome::Revoked(_))
}
