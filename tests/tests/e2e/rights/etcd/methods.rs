//! Every method and HTTP route of an etcd port, called by every kind of caller. The methods come from the descriptors
//! and the routes from the gateway, so a new one fails until it is listed here.
//!
//! Every call waits for the node's answer, and is repeated only if its connection breaks.

use std::error::Error;
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use cribwork_proto::etcd::FILE_DESCRIPTOR_SET;
use cribwork_proto::etcd::etcdserverpb::watch_request::RequestUnion;
use cribwork_proto::etcd::etcdserverpb::{WatchCreateRequest, WatchRequest};
use cribwork_server::etcd_routes;
use cribwork_tests::wait_until;
use cribwork_tls::{TlsError, issue};
use cribwork_types::CodedError;
use serde_json::Value;
use tonic::Code;
use tonic::transport::Channel;

use super::{PERMISSION_DENIED, USER_EMPTY, address_of, enforcing};
use crate::rights::calls::{Call, Stream};
use crate::rights::{LIMIT, assert_none, words};
use crate::tls::{Certs, Rig, expired, methods_of, over_tls};

const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// Methods that have a rule, but are not among the descriptors.
const UNDECLARED: [&str; 3] = [
    "/etcdserverpb.KV/RangeStream",
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/Watch",
];
/// The routes that need no credentials, with those below them.
const OPEN_PAGES: [&str; 4] = ["/version", "/health", "/livez", "/readyz"];
/// Methods that any user may call.
const FOR_USERS: &str = "MemberList Status Alarm Defragment AuthStatus Txn Watch
    MemberAdd MemberRemove MemberUpdate MemberPromote Downgrade RangeStream";
/// Methods that need a right on some key of the namespace.
const FOR_TENANTS: &str = "LeaseGrant LeaseRevoke LeaseKeepAlive LeaseTimeToLive LeaseLeases";
/// Methods whose service decides by the request. The other tests cover those decisions.
const BY_REQUEST: &str =
    "Range Put DeleteRange Compact Hash HashKV Lock Unlock Campaign Proclaim Leader Observe Resign
    Snapshot UserGet RoleGet";
const FOR_ADMINS: &str =
    "AuthEnable AuthDisable UserAdd UserList UserDelete UserChangePassword UserGrantRole
    UserRevokeRole RoleAdd RoleList RoleDelete RoleGrantPermission RoleRevokePermission";

/// The code and the text of an answer. A success has no text.
type Outcome = (Code, String);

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
        _ if path.starts_with("/grpc.health.") => Expected::Admitted,
        ("plaintext", "Authenticate") => {
            Expected::Refused(Code::FailedPrecondition, "a password needs")
        }
        (_, "Authenticate") => Expected::Admitted,
        ("plaintext", _) => Expected::Refused(Code::Unauthenticated, "this node requires TLS"),
        ("anonymous", _) => Expected::Refused(USER_EMPTY.0, USER_EMPTY.1),
        // It has a certificate, but is not a user.
        ("alice", _) => denied,
        _ if is_in(FOR_USERS) => Expected::Admitted,
        ("owner" | "root" | "node", _) if is_in(FOR_TENANTS) => Expected::Admitted,
        _ if is_in(FOR_TENANTS) => denied,
        _ if is_in(BY_REQUEST) => Expected::Skipped,
        ("operator" | "admin" | "root" | "node", "MoveLeader") => Expected::Admitted,
        ("admin" | "root" | "node", "AuthDisable") => Expected::Skipped,
        ("admin" | "root" | "node", _) if is_in(FOR_ADMINS) => Expected::Admitted,
        _ if method == "MoveLeader" || is_in(FOR_ADMINS) => denied,
        _ => panic!("{path} has no expectation"),
    }
}

/// Makes `call` unless it is skipped, and describes its outcome if that is wrong.
fn check(
    what: &str,
    expected: Expected,
    call: impl FnMut() -> Result<Outcome, String>,
) -> Option<String> {
    let refusal = match expected {
        Expected::Skipped => return None,
        Expected::Admitted => None,
        Expected::Refused(code, text) => Some((code, text)),
    };
    let (code, text) = wait_until(what, LIMIT, call);
    let is_right = match refusal {
        Some(refusal) => code == refusal.0 && text.starts_with(refusal.1),
        None => {
            !matches!(code, Code::PermissionDenied | Code::Unauthenticated)
                && !text.starts_with("no rule")
        }
    };
    (!is_right).then(|| format!("{what}: expected {refusal:?}, got {code:?} {text:?}"))
}

/// Sends an HTTP request. The body of a success is not read, because that of a watch never ends.
fn exchange(mut stream: impl Read + Write, request: &str) -> io::Result<Outcome> {
    stream.write_all(request.as_bytes())?;
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    if head.starts_with("HTTP/1.1 200") {
        return Ok((Code::Ok, String::new()));
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.expect(&head).parse::<usize>().unwrap()];
    reader.read_exact(&mut body)?;
    let json: Value = serde_json::from_slice(&body).unwrap_or_default();
    // The error of a stream is nested.
    let error = json.get("error").unwrap_or(&json);
    Ok(match error["code"].as_i64().zip(error["message"].as_str()) {
        Some((code, text)) => (Code::from_i32(code as i32), text.to_owned()),
        None => (Code::Unknown, head),
    })
}

/// One caller of an etcd port. `anonymous` has no certificate, and `plaintext` has no TLS.
struct Visitor<'v> {
    rig: &'v Rig,
    address: &'v str,
    user: &'v str,
}

impl Visitor<'_> {
    fn connect(&self) -> Result<Channel, tonic::transport::Error> {
        self.rig.try_channel_to(self.address, (self.user != "plaintext").then_some(self.user))
    }

    /// Calls a method with an empty request. A watch would not answer that, so it gets a key.
    fn grpc(&self, channel: &Channel, path: &str) -> Result<Outcome, String> {
        let create = WatchCreateRequest { key: "a".into(), ..Default::default() };
        let watch = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let call = if path == WATCH { Call::of(watch) } else { Call::untyped(path, ()) };
        match self.rig.wait(async { Stream::open(channel, &[], &call).await?.message().await }) {
            Ok(_) => Ok((Code::Ok, String::new())),
            // A status that the node has sent has no source.
            Err(status) if status.source().is_some() => Err(format!("{status:?}")),
            Err(status) => Ok((status.code(), status.message().to_owned())),
        }
    }

    /// As [`Self::grpc`], for a route and on a new connection.
    fn http(&self, route: &str, method: Option<&str>) -> Result<Outcome, String> {
        let (verb, body) = match method {
            None => ("GET", ""),
            Some(WATCH) => ("POST", r#"{"create_request": {"key": "YQ=="}}"#),
            Some(_) => ("POST", "{}"),
        };
        let length = body.len();
        let request = format!(
            "{verb} {route} HTTP/1.1\r\nHost: db\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        let tcp = TcpStream::connect(self.address).unwrap();
        tcp.set_read_timeout(Some(LIMIT)).unwrap();
        tcp.set_nodelay(true).unwrap();
        let outcome = match self.user {
            "plaintext" => exchange(tcp, &request),
            user => exchange(over_tls(self.rig, user, tcp), &request),
        };
        outcome.map_err(|error| error.to_string())
    }

    fn check_methods(&self, wrong: &mut Vec<String>) {
        let channel =
            wait_until(self.user, LIMIT, || self.connect().map_err(|error| format!("{error:?}")));
        let declared = methods_of(FILE_DESCRIPTOR_SET);
        for path in declared.into_iter().chain(UNDECLARED.map(str::to_owned)) {
            let what = format!("{} {path}", self.user);
            wrong.extend(check(&what, expected(self.user, &path), || self.grpc(&channel, &path)));
        }
    }

    fn check_routes(&self, wrong: &mut Vec<String>) {
        for (route, method) in etcd_routes() {
            let what = format!("{} {route}", self.user);
            if let Some(path) = method {
                wrong.extend(check(&what, expected(self.user, path), || self.http(&route, method)));
                continue;
            }
            if route == "/metrics" {
                let expected = match self.user {
                    "operator" | "admin" | "root" | "node" => Expected::Admitted,
                    _ => Expected::Refused(Code::PermissionDenied, "/metrics needs"),
                };
                wrong.extend(check(&what, expected, || self.http(&route, None)));
                continue;
            }
            assert!(
                OPEN_PAGES.iter().any(|page| route.starts_with(page)),
                "{route} has no expectation"
            );
            // A slow node is unhealthy for a while.
            wait_until(&what, LIMIT, || match self.http(&route, None)? {
                (Code::Ok, _) => Ok(()),
                (_, text) => Err(text),
            });
        }
    }

    /// Checks that its certificate is refused with `code`, and so reaches no method and no route.
    fn check_shut_out(&self, code: &str, wrong: &mut Vec<String>) {
        wait_until(code, LIMIT, || {
            let error = self.connect().expect_err(code);
            match TlsError::find(&error).map(CodedError::code) == Some(code) {
                true => Ok(()),
                false => Err(format!("{error:?}")),
            }
        });
        for (route, method) in etcd_routes() {
            if let Ok(outcome) = self.http(&route, method) {
                wrong.push(format!("{} {route}: expected {code}, got {outcome:?}", self.user));
            }
        }
    }
}

#[test]
fn every_method_admits_only_its_callers() {
    let users = ["no-grants", "owner", "operator", "admin"];
    let (t, mut wrong) = (enforcing(1, &users), Vec::new());
    let (rig, address) = (&t.rig, address_of(&t, 0, "default"));
    for user in ["plaintext", "anonymous", "alice", "root", "node"].into_iter().chain(users) {
        let visitor = Visitor { rig, address: &address, user };
        visitor.check_methods(&mut wrong);
        visitor.check_routes(&mut wrong);
    }

    issue::user(&rig.certs.user("owner"), "owner", expired()).unwrap();
    t.change("cert revoke admin");
    let foreign = Certs::new();
    for ending in ["crt", "key"] {
        let (from, to) = (format!("user.root.{ending}"), format!("user.stranger.{ending}"));
        fs::copy(foreign.path(&from), rig.certs.path(&to)).unwrap();
    }
    let refused = [
        ("owner", "CW-TLS-EXPIRED"),
        ("admin", "CW-TLS-REVOKED"),
        ("stranger", "CW-TLS-UNTRUSTED"),
    ];
    for (user, code) in refused {
        Visitor { rig, address: &address, user }.check_shut_out(code, &mut wrong);
    }
    assert_none(&wrong);
}
