//! A keyspace and the users of an etcd namespace, which `tests/upgrade/tenants.py` writes.

use cribwork_proto::etcd::etcdserverpb::auth_client::AuthClient;
use cribwork_proto::etcd::etcdserverpb::kv_client::KvClient;
use cribwork_proto::etcd::etcdserverpb::{AuthenticateRequest, RangeRequest};
use cribwork_tests::{Node, wait_until_async};
use serde_json::Value;
use tonic::transport::Endpoint;
use tonic::{Code, Request};

use super::{LIMIT, assert_matches, block_on, command, items};

const KEYSPACE: &str = "shop";
pub(super) const NAMESPACE: &str = "tenant";

/// Only the stored password logs `carol` in, and gives only her rights.
async fn check_users(port: &str, password: &str) {
    let channel = Endpoint::from_shared(format!("http://{port}")).unwrap().connect().await.unwrap();
    let log_in = |password: &str| {
        let request = AuthenticateRequest { name: "carol".into(), password: password.into() };
        let mut auth = AuthClient::new(channel.clone());
        async move { auth.authenticate(request).await.map(|it| it.into_inner().token) }
    };
    let logs_in = || async { log_in(password).await.map_err(|status| status.to_string()) };
    let token = wait_until_async("carol logs in", LIMIT, logs_in).await;
    assert_eq!(log_in("wrong").await.unwrap_err().code(), Code::InvalidArgument);
    for (key, token, outcome) in [
        ("/app/a", Some(&token), Ok(1)),
        ("/other", Some(&token), Err(Code::PermissionDenied)),
        ("/app/a", None, Err(Code::InvalidArgument)),
    ] {
        let mut request = Request::new(RangeRequest { key: key.into(), ..Default::default() });
        if let Some(token) = token {
            request.metadata_mut().insert("token", token.parse().unwrap());
        }
        let answer = KvClient::new(channel.clone()).range(request).await;
        assert_eq!(answer.map(|it| it.get_ref().count).map_err(|it| it.code()), outcome, "{key}");
    }
}

/// `port` serves [`NAMESPACE`].
pub(super) fn check(node: &Node, port: &str, expected: &Value) {
    assert_matches(&command(node, &["keyspace", "list"]).json(), &expected["keyspaces"]);
    for api in ["kv", "txn"] {
        let rows = command(node, &["--keyspace", KEYSPACE, api, "scan"]).json();
        let rows = items(&rows).iter().map(|it| (it["key"].as_str().unwrap(), it["value"].clone()));
        assert_eq!(rows.collect::<Value>(), expected["rows"][api], "{api}");
    }
    block_on(check_users(port, expected["passwords"]["carol"].as_str().unwrap()));
}
