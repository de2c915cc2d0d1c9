//! Requests, leases and holds, while the leader of the head has no quorum or keeps changing.

use std::time::Duration;

use cribwork_namespace::{FailureKind, Reply, Request};
use cribwork_proto::cribwork::namespaces::{ExportRequest, HoldRequest};
use cribwork_proto::etcd::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest};
use cribwork_testkit::{wait_for, wait_until};

use super::harness::{Cluster, HEAD, head, list, put, transfer_leadership};
use crate::client::Client;

/// Cuts all links for `time`, and returns the client of the leader once it serves again.
async fn outage(cluster: &Cluster, time: Duration) -> Client {
    cluster.network.set_down(true);
    cluster.clients[0].parts().runtime.sleep(time).await;
    cluster.network.set_down(false);
    let leader = async || {
        let client = cluster.clients.iter().find(|it| head(it).leads())?;
        client.state().await.is_ok().then(|| client.clone())
    };
    let mut client = wait_for("a leader", leader).await;
    client.credentials = None;
    client
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_gives_up_on_requests_early() {
    let cluster = Cluster::start().await;
    let client = &cluster.clients[0];
    client.call(put("a")).await.unwrap();
    cluster.network.isolate(client.parts().store);
    let runtime = &client.parts().runtime;
    for (request, kind) in [(put("b"), FailureKind::Undetermined), (list(), FailureKind::NoLeader)]
    {
        let started = runtime.now();
        let failure = client.call(request).await.unwrap_err();
        assert_eq!(failure.kind, kind, "a request on a cut-off node got the wrong error");
        assert!(runtime.now() - started < Duration::from_secs(3), "{failure:?} came late");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_without_the_head_gives_up_early_only_if_it_is_cut_off() {
    let cluster = Cluster::start().await;
    let client = cluster.add_store_without_head().await;
    let (multi, runtime) = (&client.parts().multi, &client.parts().runtime);
    wait_until("a live peer", || multi.peers().iter().any(|it| it.1.is_some())).await;
    // It cannot relay to the leader, so each request fails.
    let fails_early = async || {
        let started = runtime.now();
        assert_eq!(client.call(list()).await.unwrap_err().kind, FailureKind::NoLeader);
        runtime.now() - started < Duration::from_secs(3)
    };
    assert!(!fails_early().await, "a node that hears its peers gave up early");
    cluster.network.isolate(client.parts().store);
    assert!(fails_early().await, "a cut-off node kept a request waiting");
}

#[tokio::test(start_paused = true)]
async fn a_lease_gets_its_time_again_after_an_outage() {
    let cluster = Cluster::start().await;
    for id in [1, 2] {
        cluster.clients[0].call(Request::Grant(LeaseGrantRequest { id, ttl: 5 })).await.unwrap();
    }
    let client = outage(&cluster, Duration::from_secs(6)).await;
    cluster.clients[0].parts().runtime.sleep(Duration::from_secs(3)).await;
    let renew = async |id| client.call(Request::KeepAlive(id)).await.unwrap().reply;
    assert_eq!(renew(1).await, Some(Reply::Ttl(5)), "an outage ended a lease");
    cluster.clients[0].parts().runtime.sleep(Duration::from_secs(3)).await;
    assert_eq!([renew(1).await, renew(2).await], [5, 0].map(|it| Some(Reply::Ttl(it))));
}

#[tokio::test(start_paused = true)]
async fn only_an_abandoned_lease_ends_while_the_leader_keeps_changing() {
    const RENEWED: i64 = 1;
    const ABANDONED: i64 = 2;
    let cluster = Cluster::start().await;
    for id in [RENEWED, ABANDONED] {
        cluster.clients[0].call(Request::Grant(LeaseGrantRequest { id, ttl: 5 })).await.unwrap();
    }
    let mut exists = Vec::new();
    for turn in 0..12 {
        let leader = &cluster.clients[turn % 3];
        leader.parts().elections.won(HEAD);
        leader.parts().runtime.sleep(Duration::from_millis(900)).await;
        if turn % 2 == 1 {
            let reply = leader.call(Request::KeepAlive(RENEWED)).await.unwrap().reply;
            assert_eq!(reply, Some(Reply::Ttl(5)), "a renewed lease ended");
        }
        let request = Request::TimeToLive(LeaseTimeToLiveRequest { id: ABANDONED, keys: false });
        let reply = leader.call(request).await.unwrap().reply;
        exists.push(matches!(reply, Some(Reply::TimeToLive(lease)) if lease.ttl >= 0));
        transfer_leadership(leader, &cluster.clients[(turn + 1) % 3]).await;
    }
    assert!(exists[..5].iter().all(|it| *it), "a lease ended early: {exists:?}");
    assert!(!exists[11], "changes of leader kept an abandoned lease");
}

#[tokio::test(start_paused = true)]
async fn a_hold_can_be_renewed_after_an_outage() {
    let cluster = Cluster::start().await;
    let hold = HoldRequest { name: "backup".into(), ttl_ms: 60_000, ..Default::default() };
    let revision = cluster.clients[0].call(Request::Hold(hold)).await.unwrap().revision;
    let client = outage(&cluster, Duration::from_secs(70)).await;
    let survives_compaction = async || {
        let newest = client.call(put("a")).await.unwrap().revision;
        client.call(Request::Compact(newest)).await.unwrap();
        client.call(Request::Export(ExportRequest { revision, ..Default::default() })).await.is_ok()
    };
    assert!(survives_compaction().await, "an outage ended a hold");
    for _ in 0..6 {
        cluster.clients[0].parts().runtime.sleep(Duration::from_secs(55)).await;
        client.call(put("a")).await.unwrap();
    }
    assert!(!survives_compaction().await, "an abandoned hold did not end");
}
