//! `etcd-expiries`: while the leader keeps changing, an abandoned lease ends in bounded time, and a renewed one stays.

use std::time::Duration;

use cribwork_checker::etcd::{Outcome, Request};
use cribwork_proto::etcd::etcdserverpb::lease_client::LeaseClient;
use cribwork_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use cribwork_proto::etcd::etcdserverpb::{LeaseTimeToLiveRequest, MoveLeaderRequest};
use tokio::time::{sleep, timeout};

use super::outages::call;
use super::session::Session;
use crate::env::network::QUIET_NAMESPACE;
use crate::recorder::now;
use crate::traffic::ATTEMPT_TIMEOUT;

const TTL: Duration = Duration::from_secs(6);
/// A lease loses up to half of its time to the first change of leader, and half of each later leader's time. The rest
/// is for the transfers themselves.
const END_MAX: Duration = TTL.saturating_mul(3);

async fn grant(session: &mut Session) -> i64 {
    loop {
        let id = session.unique();
        if call(session, Request::Grant(id, TTL)).await == Some(Outcome::Done) {
            return id;
        }
    }
}

/// Whether the lease exists; `None` if no node says. Asking does not renew it.
async fn exists(session: &mut Session, id: i64) -> Option<bool> {
    let mut leases = LeaseClient::new(session.connect_to(QUIET_NAMESPACE.1).await?);
    let asked = leases.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false });
    Some(timeout(ATTEMPT_TIMEOUT, asked).await.ok()?.ok()?.into_inner().ttl >= 0)
}

/// It may fail, for example because the target has no replica of the head.
async fn move_leader(session: &mut Session, target_id: u64) {
    let Some(channel) = session.connect_to(QUIET_NAMESPACE.1).await else { return };
    let mut maintenance = MaintenanceClient::new(channel);
    _ = timeout(ATTEMPT_TIMEOUT, maintenance.move_leader(MoveLeaderRequest { target_id })).await;
}

/// Moves the leadership from node to node until an abandoned lease has ended. The nodes must be well.
pub(super) async fn check(session: &mut Session) {
    let renewed = grant(session).await;
    let abandoned = grant(session).await;
    let granted = now();
    let mut target_id = 0;
    let fault = loop {
        sleep(session.random.millis(300..900)).await;
        if call(session, Request::KeepAlive(renewed)).await == Some(Outcome::NoLease) {
            break Some(format!("lease {renewed} ended although its holder kept renewing it"));
        }
        let age = now() - granted;
        match exists(session, abandoned).await {
            Some(false) => break None,
            Some(true) if age > END_MAX => {
                break Some(format!("lease {abandoned} of {TTL:?} still exists after {age:?}"));
            }
            _ => {}
        }
        target_id = target_id % session.shared.nodes as u64 + 1;
        move_leader(session, target_id).await;
    };
    session.count("etcd-expiries");
    if let Some(what) = fault {
        session
            .shared
            .etcd
            .lock()
            .results
            .violation("etcd-expiries", format!("{:?}: {what}", now()));
    }
}
