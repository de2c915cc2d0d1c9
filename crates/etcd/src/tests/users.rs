//! A node whose copy of the accounts is outdated.

use cribwork_namespace::{FailureKind, Request};
use cribwork_proto::cribwork::namespaces::Accounts;
use cribwork_proto::etcd::etcdserverpb::LeaseGrantRequest;

use super::harness::{Cluster, list, put};
use super::watches::{next, watch};
use crate::client::Client;

fn unchecked(client: &Client) -> Client {
    let mut client = client.clone();
    client.credentials = None;
    client
}

/// Changes the accounts as another node would, which leaves this node's copy as it is.
async fn set_enabled(client: &Client, enabled: bool) {
    let version = client.state().await.unwrap().accounts_version + 1;
    let write = Request::WriteAccounts(Accounts { version, enabled, ..Accounts::default() });
    unchecked(client).call(write).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_change_of_rights_applies_to_the_next_request() {
    let cluster = Cluster::start().await;
    let client = &cluster.clients[0];
    client.call(Request::Grant(LeaseGrantRequest { id: 7, ttl: 600 })).await.unwrap();
    for request in [put("a"), list(), Request::KeepAlive(7)] {
        set_enabled(client, true).await;
        let refusal = client.call(request.clone()).await.err().map(|it| it.kind);
        assert_eq!(refusal, Some(FailureKind::UserEmpty), "a request ran under outdated rights");
        set_enabled(client, false).await;
        client.call(request).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_watcher_gets_nothing_that_was_written_after_it_lost_its_right() {
    let cluster = Cluster::start().await;
    let client = &cluster.clients[0];
    let mut responses = watch(client, None).await;
    set_enabled(client, true).await;
    unchecked(client).call(put("secret")).await.unwrap();
    let response = next(&mut responses).await;
    assert!(response.events.is_empty(), "a watcher outlasted its right");
    let reason = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";
    assert_eq!((response.canceled, &*response.cancel_reason), (true, reason));
}
