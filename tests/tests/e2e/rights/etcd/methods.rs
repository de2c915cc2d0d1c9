//! Every method of an etcd port, called by every kind of caller. The methods come from the descriptors, so a new one
//! fails until it is listed here.

use std::time::Duration;

use cribwork_proto::etcd::FILE_DESCRIPTOR_SET;
use tonic::Code;

use super::{Client, PERMISSION_DENIED, USER_EMPTY, enforcing};
use crate::rights::calls::{Call, Stream};
use crate::rights::{LIMIT, assert_none, words};
use crate::tls::methods_of;

/// Methods that any user may call.
const FOR_USERS: &str = "MemberList Status Alarm Defragment AuthStatus Txn Watch
    MemberAdd MemberRemove MemberUpdate MemberPromote Snapshot Downgrade";
/// Methods that need a right on some key of the namespace.
const FOR_TENANTS: &str = "LeaseGrant LeaseRevoke LeaseKeepAlive LeaseTimeToLive LeaseLeases";
/// Methods whose service decides by the request. The other tests cover those decisions.
const BY_REQUEST: &str =
    "Range Put DeleteRange Compact Hash HashKV Lock Unlock Campaign Proclaim Leader Observe Resign
    UserGet RoleGet";
const FOR_ADMINS: &str =
    "AuthEnable AuthDisable UserAdd UserList UserDelete UserChangePassword UserGrantRole
    UserRevokeRole RoleAdd RoleList RoleDelete RoleGrantPermission RoleRevokePermission";
/// A refusal is immediate, but an admitted call may wait for events.
const ADMITTED_AFTER: Duration = Duration::from_secs(1);

enum Expected {
    Admitted,
    /// With a status that has this code, and whose text starts like this.
    Refused(Code, &'static str),
    /// The call is not made.
    Skipped,
}

fn expected(user: &str, path: &str) -> Expected {
    let method = path.rsplit_once('/').unwrap().1;
    let is_in = |list| words(list).contains(&method);
    let denied = Expected::Refused(PERMISSION_DENIED.0, PERMISSION_DENIED.1);
    match (user, method) {
        // The services of the main port, such as the one between nodes.
        _ if path.starts_with("/cribwork.") => Expected::Refused(Code::Unimplemented, "no rule"),
        ("plaintext", "Authenticate") => {
            Expected::Refused(Code::FailedPrecondition, "a password needs")
        }
        (_, "Authenticate") => Expected::Admitted,
        ("plaintext", _) => Expected::Refused(Code::Unauthenticated, "this node requires TLS"),
        ("anonymous", _) => Expected::Refused(USER_EMPTY.0, USER_EMPTY.1),
        // It has a certificate, but is not a user.
        ("alice", _) => denied,
        _ if is_in(FOR_USERS) => Expected::Admitted,
        ("owner", _) if is_in(FOR_TENANTS) => Expected::Admitted,
        _ if is_in(FOR_TENANTS) => denied,
        _ if is_in(BY_REQUEST) => Expected::Skipped,
        ("operator" | "admin", "MoveLeader") => Expected::Admitted,
        ("admin", "AuthDisable") => Expected::Skipped,
        ("admin", _) if is_in(FOR_ADMINS) => Expected::Admitted,
        _ if method == "MoveLeader" || is_in(FOR_ADMINS) => denied,
        _ => panic!("{path} has no expectation"),
    }
}

#[test]
fn every_method_admits_only_its_callers() {
    let users = ["no-grants", "owner", "operator", "admin"];
    let (t, mut wrong) = (enforcing(1, &users), Vec::new());
    for user in ["plaintext", "anonymous", "alice"].into_iter().chain(users) {
        let client = Client::new(&t, user);
        for path in methods_of(FILE_DESCRIPTOR_SET) {
            let (limit, refusal) = match expected(user, &path) {
                Expected::Skipped => continue,
                Expected::Admitted => (ADMITTED_AFTER, None),
                Expected::Refused(code, text) => (LIMIT / 2, Some((code, text))),
            };
            let call = Call::untyped(&path, ());
            let first = async { Stream::open(&client.channel, &[], &call).await?.message().await };
            let answer = t.rig.wait(async { tokio::time::timeout(limit, first).await });
            let status = answer.ok().and_then(Result::err);
            let is_right = match (refusal, &status) {
                (Some((code, text)), Some(it)) => {
                    it.code() == code && it.message().starts_with(text)
                }
                (None, Some(it)) => {
                    !matches!(it.code(), Code::PermissionDenied | Code::Unauthenticated)
                }
                (refusal, None) => refusal.is_none(),
            };
            if !is_right {
                wrong.push(format!("{user} {path}: expected {refusal:?}, got {status:?}"));
            }
        }
    }
    assert_none(&wrong);
}
