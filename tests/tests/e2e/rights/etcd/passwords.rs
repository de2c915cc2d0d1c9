//! Passwords, tokens and the `Auth` service, in a cluster that requires TLS. Users with passwords have no certificates.

use std::fs;

use cribwork_proto::cribwork::security::change_request::Change;
use cribwork_proto::cribwork::security::{ChangeRequest, GetPolicyRequest};
use cribwork_proto::etcd::authpb::Permission;
use cribwork_proto::etcd::authpb::permission::Type;
use cribwork_proto::etcd::etcdserverpb::*;
use cribwork_tests::wait_until;
use tonic::Code;

use super::{Client, PORTS, Refusal, USER_EMPTY, enforcing, get, put};
use crate::rights::calls::{Call, Verdict, send, send_later};
use crate::rights::{FOREIGN, LIMIT, MARKER, Tenants};

pub(super) const INVALID_TOKEN: Refusal = (Code::Unauthenticated, "etcdserver: invalid auth token");
const AUTH_FAILED: Refusal =
    (Code::InvalidArgument, "etcdserver: authentication failed, invalid user ID or password");
const NOT_ENABLED: Refusal =
    (Code::FailedPrecondition, "etcdserver: authentication is not enabled");
const NODES: [usize; 3] = [0, 1, 2];

/// Each password contains [`MARKER`], so that a log that shows one fails the test.
fn password(suffix: &str) -> String {
    format!("{MARKER}-{suffix}")
}

fn login(name: &str, suffix: &str) -> AuthenticateRequest {
    AuthenticateRequest { name: name.into(), password: password(suffix) }
}

fn add_user(name: &str, suffix: &str) -> AuthUserAddRequest {
    AuthUserAddRequest { name: name.into(), password: password(suffix), ..Default::default() }
}

fn under_a(kind: Type) -> Permission {
    Permission { perm_type: kind.into(), key: "a/".into(), range_end: "a0".into() }
}

fn permit(kind: Type) -> AuthRoleGrantPermissionRequest {
    AuthRoleGrantPermissionRequest { name: "app".into(), perm: Some(under_a(kind)) }
}

fn join(user: &str, role: &str) -> AuthUserGrantRoleRequest {
    AuthUserGrantRoleRequest { user: user.into(), role: role.into() }
}

/// Creates the user `bob`, who may write `a/`.
pub(super) fn add_bob(admin: &Client<'_>) {
    admin.must(add_user("bob", "first"));
    admin.must(AuthRoleAddRequest { name: "app".into() });
    admin.must(permit(Type::Readwrite));
    admin.must(join("bob", "app"));
}

pub(super) fn stranger(t: &Tenants, node: usize) -> Client<'_> {
    Client::at(t, node, "default", "anonymous")
}

/// A new connection without a certificate, with a new token.
pub(super) fn logged_in<'t>(t: &'t Tenants, name: &str, suffix: &str) -> Client<'t> {
    let client = stranger(t, 0);
    client.with_token(&client.must(login(name, suffix)).token)
}

/// Runs `change` while `token` has a watch open on each node, and checks that the watches and the token end.
fn assert_ends(t: &Tenants, token: &str, change: impl FnOnce()) {
    let clients = NODES.map(|node| stranger(t, node).with_token(token));
    let watches = clients.each_ref().map(|client| client.watch("a/", "a0"));
    change();
    Client::new(t, "root").must(put("a/k", "later"));
    for (node, (created, mut stream)) in watches.into_iter().enumerate() {
        assert!(!created.canceled, "{created:?}");
        let next = clients[node].next(&mut stream);
        assert!(next.as_ref().map_or(true, |it| it.canceled && it.events.is_empty()), "{next:?}");
        stranger(t, node).with_token(token).assert_refused(get("a/k", ""), INVALID_TOKEN);
    }
}

fn assert_no_secret_is_shown(t: &Tenants, token: &str) {
    let root = Client::of_main_port(t, "root");
    let changed = root.must(ChangeRequest { change: Some(Change::CreateRole("unused".into())) });
    for policy in [root.must(GetPolicyRequest {}), changed] {
        assert!(policy.passwords.is_empty() && !policy.users.is_empty(), "{policy:?}");
    }
    let node = &t.rig.nodes[0];
    let audit = fs::read_to_string(node.flags().data.join("audit.log")).unwrap();
    let has_line =
        |parts: &[&str]| audit.lines().any(|line| parts.iter().all(|it| line.contains(it)));
    assert!(has_line(&["/UserAdd", "bob", "started"]) && has_line(&["/UserAdd", "finished"]));
    assert!(has_line(&["/Authenticate", "bob", "refused"]), "{audit}");
    assert!(!audit.contains(token) && !node.log().contains(token));
    t.assert_nothing_leaked();
}

#[test]
fn a_token_is_valid_on_every_node_until_its_password_ends() {
    let t = enforcing(3, &[]);
    let root = Client::new(&t, "root");
    add_bob(&root);
    for request in
        [login("bob", "wrong"), login(&password("as-a-name"), "first"), login("root", "")]
    {
        stranger(&t, 0).assert_refused(request, AUTH_FAILED);
    }
    let token = stranger(&t, 1).must(login("bob", "first")).token;
    for node in NODES {
        let client = stranger(&t, node);
        client.with_token(&token).must(put("a/k", "v"));
        client.with_token(&token).assert_denied(get(FOREIGN, ""));
        // The connection keeps no rights of its own.
        client.assert_refused(get("a/k", ""), USER_EMPTY);
        client.with_token(&format!("{token}00")).assert_refused(get("a/k", ""), INVALID_TOKEN);
    }
    root.with_token(&token).assert_denied(get(FOREIGN, ""));
    Client::at(&t, 0, "other", "anonymous").with_token(&token).assert_denied(get("a/k", ""));
    Client::new(&t, "plaintext").with_token(&token).assert_refused(get("a/k", ""), INVALID_TOKEN);
    let (bearer, read) = (format!("Bearer {token}"), Call::of(get("a/k", "")));
    let answer = t.rig.wait(send(&stranger(&t, 2).channel, &[("authorization", &bearer)], &read));
    assert_eq!(answer.verdict, Verdict::Succeeded, "{}", answer.text);
    let answer = t.rig.wait(send(&t.connect("anonymous"), &[("token", &token)], &read));
    assert!(!answer.verdict.is_admitted(), "the main port takes no token: {}", answer.text);

    let renew = AuthUserChangePasswordRequest {
        name: "bob".into(),
        password: password("second"),
        ..Default::default()
    };
    assert_ends(&t, &token, || _ = root.must(renew));
    stranger(&t, 2).assert_refused(login("bob", "first"), AUTH_FAILED);
    // A client that logs in again still sends its old token.
    let token = stranger(&t, 2).with_token(&token).must(login("bob", "second")).token;
    assert_ends(&t, &token, || t.change("user delete bob"));
    root.must(add_user("bob", "second"));
    stranger(&t, 0).with_token(&token).assert_refused(get("a/k", ""), INVALID_TOKEN);

    let guesser = stranger(&t, 1);
    wait_until("wrong passwords cause a pause", LIMIT, || {
        match guesser.call(login("bob", "guess")) {
            Err(status) if status.code() == Code::ResourceExhausted => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    assert_no_secret_is_shown(&t, &token);
}

/// What a user without `admin` sees, and what becomes of its rights.
fn check_roles(t: &Tenants, root: &Client<'_>) {
    let bob = logged_in(t, "bob", "first");
    let permissions =
        |client: &Client<'_>| client.must(AuthRoleGetRequest { role: "app".into() }).perm;
    assert_eq!(root.must(AuthUserListRequest {}).users, ["bob", "root"]);
    assert_eq!(root.must(AuthRoleListRequest {}).roles, ["app", "root"]);
    assert_eq!(bob.must(AuthUserGetRequest { name: "bob".into() }).roles, ["app"]);
    assert_eq!(permissions(&bob), [under_a(Type::Readwrite)]);
    assert!(permissions(&Client::at(t, 0, "other", "root")).is_empty());
    let listing = t.rig.run("root", &["role", "list"]);
    assert!(listing.stdout.contains("write etcd prefix default/a/"), "{listing:?}");
    bob.assert_denied(AuthUserGetRequest { name: "root".into() });
    bob.assert_denied(AuthRoleGetRequest { role: "root".into() });
    bob.assert_denied(join("bob", "root"));
    assert!(root.call(join("bob", "root")).unwrap_err().message().contains("only the user root"));
    assert!(root.call(permit(Type::Write)).unwrap_err().message().contains("readwrite"));

    bob.must(put("a/k", "v"));
    root.must(permit(Type::Read));
    bob.assert_denied(put("a/k", "v"));
    bob.must(get("a/k", ""));
    let Permission { key, range_end, .. } = under_a(Type::Read);
    let revoke = AuthRoleRevokePermissionRequest { role: "app".into(), key, range_end };
    root.must(revoke.clone());
    let not_granted = "etcdserver: permission is not granted to the role";
    root.assert_refused(revoke, (Code::FailedPrecondition, not_granted));
    bob.assert_denied(get("a/k", ""));

    t.change("role grant app admin");
    let leave = || AuthUserRevokeRoleRequest { name: "bob".into(), role: "app".into() };
    assert!(bob.call(leave()).unwrap_err().message().contains("would lack the right admin"));
    root.must(leave());
    root.must(AuthRoleDeleteRequest { role: "app".into() });
    root.must(AuthUserDeleteRequest { name: "bob".into() });
    assert_eq!(root.must(AuthUserListRequest {}).users, ["root"]);
}

#[test]
fn the_auth_service_sets_up_and_ends_authentication_as_in_etcd() {
    let t = Tenants::start_with(1, "required", PORTS);
    // Waits until the cluster accepts changes.
    t.change("config set auth off");
    let certified = Client::new(&t, "root");
    certified.assert_refused(login("root", "first"), NOT_ENABLED);
    // The service manages the cluster's users only if the cluster uses rights.
    t.change("config set auth trial");
    certified.must(add_user("root", "first"));
    certified.must(AuthRoleAddRequest { name: "root".into() });
    certified.must(join("root", "root"));
    assert!(!certified.must(AuthStatusRequest {}).enabled);
    certified.must(AuthEnableRequest {});

    let root = logged_in(&t, "root", "first");
    assert!(root.must(AuthStatusRequest {}).enabled);
    add_bob(&root);
    let exists = (Code::FailedPrecondition, "etcdserver: user name already exists");
    root.assert_refused(add_user("bob", "other"), exists);
    check_roles(&t, &root);

    // The response arrives although the change ends the caller's own token.
    root.must(AuthUserChangePasswordRequest {
        name: "root".into(),
        password: password("second"),
        ..Default::default()
    });
    root.assert_refused(AuthStatusRequest {}, INVALID_TOKEN);
    logged_in(&t, "root", "second").must(AuthDisableRequest {});

    // The TLS level still keeps strangers out, and a password still lets its user in.
    stranger(&t, 0).assert_refused(get("a/k", ""), USER_EMPTY);
    assert!(!logged_in(&t, "root", "second").must(AuthStatusRequest {}).enabled);
    certified.with_token("stale").must(get("a/k", ""));
    t.change("config set tls off");
    stranger(&t, 0).assert_refused(login("root", "second"), AUTH_FAILED);
}

/// Sends the headers of `call`, then has `root` make `change`, then sends the request. Returns the answer's text.
fn delayed_past(client: &Client<'_>, call: &Call, change: &Call) -> String {
    let root = Client::new(client.t, "root");
    let headers = [("token", client.token.as_deref().unwrap())];
    let (release, delayed) = send_later(&client.channel, &headers, call);
    let meanwhile = async {
        // The node admits the calls of a connection in order, so it has admitted the first by now.
        send(&client.channel, &headers, &Call::of(AuthStatusRequest {})).await;
        let changed = send(&root.channel, &[], change).await;
        assert_eq!(changed.verdict, Verdict::Succeeded, "{}", changed.text);
        release.try_send(()).unwrap();
        drop(release);
    };
    client.t.rig.wait(async { tokio::join!(delayed, meanwhile) }).0.text
}

#[test]
fn a_call_in_flight_does_not_outlast_its_password_or_right() {
    let t = enforcing(1, &[]);
    add_bob(&Client::new(&t, "root"));
    t.change("role grant app admin");
    let bob = || logged_in(&t, "bob", "first");
    // The same password ends the old tokens too.
    let renew = Call::of(AuthUserChangePasswordRequest {
        name: "bob".into(),
        password: password("first"),
        ..Default::default()
    });
    for call in [Call::of(put("a/k", "late")), renew.clone()] {
        let text = delayed_past(&bob(), &call, &renew);
        assert!(text.contains(INVALID_TOKEN.1), "{}: {text}", call.path);
    }

    // The second change waits for its hash while the first one ends its token.
    let client = bob();
    let headers = [("token", client.token.as_deref().unwrap())];
    let change = || send(&client.channel, &headers, &renew);
    let (one, other) = t.rig.wait(async { tokio::join!(change(), change()) });
    let succeeded = [&one, &other].map(|it| it.verdict == Verdict::Succeeded);
    assert_ne!(succeeded[0], succeeded[1], "{one:?} {other:?}");

    let leave = Call::of(AuthUserRevokeRoleRequest { name: "bob".into(), role: "app".into() });
    let text = delayed_past(&bob(), &Call::of(AuthUserListRequest {}), &leave);
    assert!(text.contains("etcdserver: permission denied"), "{text}");
}
