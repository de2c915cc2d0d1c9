//! Leases and watches while nodes are killed.

use std::time::{Duration, Instant};

use cribwork_proto::etcd::etcdserverpb::maintenance_client::MaintenanceClient;
use cribwork_proto::etcd::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseRevokeRequest, StatusRequest,
};
use cribwork_proto::etcd::mvccpb::event::EventType;
use cribwork_proto::etcd::v3electionpb::election_client::ElectionClient;
use cribwork_proto::etcd::v3electionpb::{CampaignRequest, LeaderRequest};
use cribwork_tests::wait_until;
use tokio_stream::StreamExt;
use tonic::{Code, Request};

use super::client::{Etcd, ask, assert_refused, pair_of, wait};
use super::{LIMIT, connect, start};

/// Renews a lease, and returns its time to live.
fn keep_alive(etcd: &Etcd, id: i64) -> i64 {
    let requests = tokio_stream::once(LeaseKeepAliveRequest { id });
    let mut responses = ask(etcd.leases().lease_keep_alive(requests)).unwrap();
    wait(responses.message()).unwrap().unwrap().ttl
}

#[test]
fn leases_outlive_their_leader_and_do_not_end_early() {
    let (mut cluster, etcd) = start(3);
    let status = ask(MaintenanceClient::new(etcd.0.clone()).status(StatusRequest {})).unwrap();
    let leader = status.leader as usize - 1;
    let etcd = connect(&mut cluster, (leader + 1) % 3, "default");
    let long = etcd.put_leased("long", 600);
    let granted_after = Instant::now();
    let short = etcd.put_leased("short", 4);
    let mut watcher = etcd.watch(4);
    cluster.node(leader).kill9();

    let events = watcher.events_until(4);
    assert!(granted_after.elapsed() >= Duration::from_secs(4), "the lease ended early");
    assert_eq!(events.len(), 1);
    assert!(events[0].r#type() == EventType::Delete && pair_of(&events[0]).key == "short");
    assert_eq!([keep_alive(&etcd, short), keep_alive(&etcd, long)], [0, 600]);
    assert_eq!(etcd.get("long").unwrap().unwrap().lease, long);
    ask(etcd.leases().lease_revoke(LeaseRevokeRequest { id: long })).unwrap();
    assert_eq!(pair_of(&watcher.events_until(5)[0]).key, "long");
}

#[test]
fn only_a_watch_that_requires_a_leader_ends_without_one() {
    let (mut cluster, etcd) = start(3);
    let (mut patient, mut strict) = (etcd.watch(0), etcd.watch_with(0, &[("hasleader", "true")]));
    for node in [1, 2] {
        cluster.node(node).kill9();
    }
    assert_refused(strict.response(), Code::Unavailable, "etcdserver: no leader");

    cluster.node(1).restart();
    let put = || etcd.put("k", "v").map_err(|status| status.to_string());
    let revision = wait_until("the namespace has a leader again", LIMIT, put);
    assert_eq!(pair_of(&patient.events_until(revision)[0]).mod_revision, 2);
}

fn requiring_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    request
}

#[test]
fn idle_streams_of_leases_and_elections_end_without_a_required_leader() {
    let (mut cluster, etcd) = start(3);
    let lease = etcd.put_leased("k", 600);
    let mut election = ElectionClient::new(etcd.0.clone());
    ask(election.campaign(CampaignRequest { name: "boss".into(), lease, value: "a".into() }))
        .unwrap();
    let observe = requiring_leader(LeaderRequest { name: "boss".into() });
    let mut leaders = ask(election.observe(observe)).unwrap();
    let renew =
        tokio_stream::once(LeaseKeepAliveRequest { id: lease }).chain(tokio_stream::pending());
    let mut renewals = ask(etcd.leases().lease_keep_alive(requiring_leader(renew))).unwrap();
    assert!(wait(leaders.message()).unwrap().is_some());
    assert!(wait(renewals.message()).unwrap().is_some());
    for node in [1, 2] {
        cluster.node(node).kill9();
    }
    assert_refused(wait(leaders.message()), Code::Unavailable, "etcdserver: no leader");
    assert_refused(wait(renewals.message()), Code::Unavailable, "etcdserver: no leader");
}
