//! The security policy of a released store, which `tests/upgrade/policy.py` writes.

use cribwork_proto::etcd::etcdserverpb::auth_client::AuthClient;
use cribwork_proto::etcd::etcdserverpb::kv_client::KvClient;
use cribwork_proto::etcd::etcdserverpb::{AuthenticateRequest, RangeRequest};
use cribwork_tests::{Finished, Node, run};
use cribwork_tls::{ClientTls, Paths, connect_channel};
use serde_json::{Value, json};
use tempfile::TempDir;
use tonic::transport::{Endpoint, Uri};
use tonic::{Code, Request};

use super::{LIMIT, assert_matches, block_on, command, items};

/// A user, a command that leaves no row behind, and whether the policy allows it.
const CALLS: &[(&str, &str, bool)] = &[
    ("alice", "txn delete app/a", true),
    ("alice", "txn delete other", false),
    ("alice", "kv scan app/a app/m", true),
    ("alice", "kv scan app/a app/n", false),
    ("alice", "kv delete app/a", false),
    ("alice", "kv delete taken/a", false),
    ("alice", "config get", false),
    ("bob", "config get", true),
    ("bob", "feed cursors", true),
    ("bob", "txn delete app/a", false),
    ("bob", "user list", false),
];

/// New authorities and certificates. The store comes without any, because they would expire.
pub(super) struct Certs(TempDir);

impl Certs {
    pub(super) fn issue() -> Self {
        let certs = Self(TempDir::new().unwrap());
        for words in ["init", "node 127.0.0.1", "user root", "user alice", "user bob"] {
            let mut args = vec!["--certs-dir", certs.directory(), "cert"];
            args.extend(words.split(' '));
            run(&args, LIMIT).ok();
        }
        certs
    }

    fn directory(&self) -> &str {
        self.0.path().to_str().unwrap()
    }

    /// The node's own TLS level is the lowest, so that the stored one shows.
    pub(super) fn node_settings(&self) -> String {
        format!("[security]\ncerts-dir = '{}'\ntls = 'accept'\n", self.directory())
    }

    #[track_caller]
    pub(super) fn command(&self, node: &Node, user: &str, args: &[&str]) -> Finished {
        command(node, &[args, &["--certs-dir", self.directory(), "--user", user]].concat())
    }
}

/// Without a certificate, only the stored password logs `alice` in, and gives only her rights in the namespace.
async fn check_password(port: &str, certs: &Certs, password: &str) {
    let tls = ClientTls::load(&Paths::of_user(certs.0.path(), "anonymous").unwrap()).unwrap();
    let dial = move |uri: Uri| {
        let tls = tls.clone();
        async move { tls.dial(&uri).await }
    };
    let endpoint = Endpoint::from_shared(format!("http://{port}")).unwrap();
    let channel = connect_channel(endpoint, dial).await.unwrap();
    let mut auth = AuthClient::new(channel.clone());
    let login =
        |password: &str| AuthenticateRequest { name: "alice".into(), password: password.into() };
    assert_eq!(auth.authenticate(login("wrong")).await.unwrap_err().code(), Code::InvalidArgument);
    let token = auth.authenticate(login(password)).await.unwrap().into_inner().token;
    for (key, outcome) in [("/1/back", Ok(1)), ("/2/back", Err(Code::PermissionDenied))] {
        let mut request = Request::new(RangeRequest { key: key.into(), ..Default::default() });
        request.metadata_mut().insert("token", token.parse().unwrap());
        let answer = KvClient::new(channel.clone()).range(request).await;
        assert_eq!(answer.map(|it| it.get_ref().count).map_err(|it| it.code()), outcome, "{key}");
    }
}

/// The node lists the stored policy, and enforces it.
pub(super) fn check(node: &Node, etcd_port: &str, certs: &Certs, expected: &Value) {
    let call = |user, words: &str| certs.command(node, user, &words.split(' ').collect::<Vec<_>>());
    assert_eq!(call("root", "config get auth").json()[0]["value"], "on");
    assert_eq!(call("root", "config get tls").json()[0]["value"], "peers");
    let lists =
        [("user list", "users"), ("role list", "roles"), ("cert list --revoked", "revoked")];
    for (words, key) in lists {
        assert_matches(&call("root", words).json(), &json!(items(&expected[key])));
    }
    for &(user, words, is_allowed) in CALLS {
        let ended = call(user, words);
        if is_allowed {
            ended.ok();
        } else {
            ended.fails(1, &["CW-AUTH-DENIED"]);
        }
    }
    block_on(check_password(etcd_port, certs, expected["passwords"]["alice"].as_str().unwrap()));
}
