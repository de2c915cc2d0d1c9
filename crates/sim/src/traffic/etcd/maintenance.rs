//! An operator's calls: serializable reads and hashes at each node, and alarms.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cribwork_checker::etcd::{Outcome, Request};
use cribwork_proto::etcd::etcdserverpb::alarm_request::AlarmAction;
use cribwork_proto::etcd::etcdserverpb::kv_client::KvClient;
use cribwork_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use cribwork_proto::etcd::etcdserverpb::{self as pb, request_op, response_op};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tonic::{Response, Status};

use super::session::Session;
use super::{keys, wire};
use crate::traffic::Shared;

/// The process number of the worker that raises alarms. Those of the readers follow it.
const PROCESS: u64 = 3_500;
/// Longer than a node waits for a missing leader.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Starts workers that run until one of their rounds has succeeded after the faults.
pub(super) fn start(shared: &Arc<Shared>) -> Vec<JoinHandle<()>> {
    let spawn = |node: usize| {
        let mut session = Session::new(shared, PROCESS + node as u64, (node > 0).then_some(node));
        shared.unrecovered.fetch_add(1, Ordering::Relaxed);
        tokio::spawn(async move {
            match node {
                0 => raise_alarms(&mut session).await,
                _ => read_member(&mut session).await,
            }
            session.shared.unrecovered.fetch_sub(1, Ordering::Relaxed);
        })
    };
    (0..=shared.nodes).map(spawn).collect()
}

async fn answer<T>(
    session: &Session,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Option<T> {
    let answered = timeout(CALL_TIMEOUT, call).await.ok()?;
    answered.map(Response::into_inner).map_err(|status| session.failed(&status)).ok()
}

async fn read_member(session: &mut Session) {
    loop {
        let is_calm = session.is_calm();
        if read_and_hash(session).await.is_some() && is_calm {
            return;
        }
        sleep(session.random.millis(100..600)).await;
    }
}

async fn read_and_hash(session: &mut Session) -> Option<()> {
    let (channel, op) = (session.connect().await?, keys::latest(session.any_keys()));
    let request_op::Request::RequestRange(range) = wire::request(&op) else { return None };
    let (mut kv, newest) = (KvClient::new(channel.clone()), session.shared.etcd.lock().revision);
    let read = answer(session, kv.range(pb::RangeRequest { serializable: true, ..range })).await?;
    let (revision, reply) = wire::reply(response_op::Response::ResponseRange(read));
    session.shared.etcd.lock().add_serializable(Request::Kv(op), Outcome::Kv(revision, reply));
    if revision < newest {
        session.count("etcd-stale-serializable-reads");
    }
    // Rounded, so that several nodes hash the same revision.
    let request = pb::HashKvRequest { revision: revision - revision % 8 };
    let hashed = answer(session, MaintenanceClient::new(channel).hash_kv(request)).await;
    if let Some(it) = hashed {
        session.shared.etcd.lock().add_hash(it.hash_revision, it.hash);
    }
    Some(())
}

/// Returns the members of the alarms in the response.
async fn alarm(session: &mut Session, action: AlarmAction, member_id: u64) -> Option<Vec<u64>> {
    let mut client = MaintenanceClient::new(session.connect().await?);
    let (action, alarm) = (action.into(), pb::AlarmType::Nospace.into());
    let response =
        answer(session, client.alarm(pb::AlarmRequest { action, member_id, alarm })).await?;
    Some(response.alarms.iter().map(|it| it.member_id).collect())
}

async fn raise_alarms(session: &mut Session) {
    while !session.is_calm() {
        sleep(session.random.millis(1000..4000)).await;
        raise_and_check(session).await;
        disarm_all(session).await;
    }
    // An activation whose outcome is unknown may still be on its way.
    sleep(CALL_TIMEOUT).await;
    disarm_all(session).await;
}

/// Each alarm has a member of its own, so no delayed call can disarm it.
async fn raise_and_check(session: &mut Session) -> Option<()> {
    let (member, key) = (session.unique() as u64, session.any_key());
    alarm(session, AlarmAction::Activate, member).await?;
    sleep(session.random.millis(1..300)).await;
    let put = Request::Kv(session.put(key, 0));
    let was_written = matches!(session.call(put).await, Outcome::Kv(..));
    let is_listed = alarm(session, AlarmAction::Get, 0).await?.contains(&member);
    session.count("etcd-alarms");
    if was_written || !is_listed {
        let what =
            format!("alarm {member}: a put succeeded: {was_written}; it is listed: {is_listed}");
        session.shared.etcd.lock().results.violation("etcd-alarms", what);
    }
    Some(())
}

async fn disarm_all(session: &mut Session) {
    loop {
        // The alarms of full disks name a store.
        let listed = alarm(session, AlarmAction::Get, 0).await;
        match listed.map(|members| members.into_iter().find(|member| *member > PROCESS)) {
            Some(None) => return,
            Some(Some(member)) => _ = alarm(session, AlarmAction::Deactivate, member).await,
            None => {}
        }
        sleep(session.random.millis(10..100)).await;
    }
}
