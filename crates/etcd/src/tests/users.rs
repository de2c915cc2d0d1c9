//! A node whose copy of the accounts is outdated, and a caller that is a user twice.

use std::sync::Arc;

use cribwork_auth::audit::{AuditFailed, Auditor, Event, Identity};
use cribwork_auth::{AuthMode, Authority, Right, Space};
use cribwork_namespace::{FailureKind, Request};
use cribwork_proto::cribwork::namespaces::{Account, Accounts};
use cribwork_proto::cribwork::security;
use cribwork_proto::etcd::cribwork::relay::Revoke;
use cribwork_proto::etcd::etcdserverpb::{LeaseGrantRequest, PutRequest};

use super::harness::{Cluster, list, put};
use super::watches::{next, watch};
use crate::client::{Client, Credentials};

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

struct Unaudited;

impl Auditor for Unaudited {
    fn record(&self, _: Event<'_>) -> Result<(), AuditFailed> {
        Ok(())
    }

    fn count_throttled(&self) {}
}

/// The client with a certificate of `app`, whom the cluster lets write the key `c`.
fn certified(client: &Client) -> Client {
    let (right, space) = (Right::Write.into(), Space::Etcd.into());
    let grants =
        vec![security::Grant { right, space, start: "test/c".into(), end: "test/d".into() }];
    let authority = Authority::new(Arc::new(Unaudited));
    authority.install(Arc::new(security::Policy {
        auth: AuthMode::On.into(),
        users: vec![security::User {
            name: "app".into(),
            roles: vec!["app".into()],
            ..Default::default()
        }],
        roles: vec![security::Role { name: "app".into(), grants }],
        ..Default::default()
    }));
    let mut client = client.clone();
    client.caller = Some(authority.caller(Identity { user: "app".into(), ..Identity::default() }));
    client.credentials = Some(Credentials::new(None, Some("app")));
    client
}

#[tokio::test(start_paused = true)]
async fn a_certificate_has_the_rights_of_both_users_of_its_name() {
    let cluster = Cluster::start().await;
    let (admin, app) = (unchecked(&cluster.clients[0]), certified(&cluster.clients[0]));
    let set = async |version, enabled, name: &str| {
        let user = Account { name: name.into(), roles: vec!["root".into()], ..Account::default() };
        let accounts = Accounts { version, enabled, users: vec![user], ..Accounts::default() };
        admin.call(Request::WriteAccounts(accounts)).await.unwrap();
    };
    let may_put = async || [app.call(put("c")).await.is_ok(), app.call(put("n")).await.is_ok()];
    set(1, false, "app").await;
    assert_eq!(may_put().await, [true, false]);
    set(2, true, "app").await;
    assert_eq!(may_put().await, [true, true], "a user of the cluster took a permission away");

    let mut responses = watch(&app, None).await;
    app.call(Request::Grant(LeaseGrantRequest { id: 7, ttl: 600 })).await.unwrap();
    app.call(Request::Put(PutRequest { key: "n".into(), lease: 7, ..Default::default() }))
        .await
        .unwrap();
    assert_eq!(next(&mut responses).await.events.len(), 1);
    app.call(Request::Revoke(Revoke { id: 7 })).await.unwrap();

    set(3, true, "other").await;
    assert!(app.call(put("n")).await.is_err(), "a deleted user kept its permissions");
    assert_eq!(may_put().await, [true, false]);
}
