//! Rights on the etcd ports.
//!
//! - `methods`: every method and HTTP route, called by every kind of caller.
//! - `keys`: rights on keys.
//! - `passwords`: passwords, tokens and the `Auth` service.
//! - `restore`: what backups and restores do with rights.

mod keys;
mod methods;
mod passwords;
mod restore;

use cribwork_proto::etcd::etcdserverpb::watch_request::RequestUnion;
use cribwork_proto::etcd::etcdserverpb::{
    PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use cribwork_tests::wait_until;
use prost::Message;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::calls::{Call, Method, Stream};
use super::{LIMIT, Tenants};

const PORTS: &str = "etcd.listen = '127.0.0.1:0'\netcd.namespaces = ['other=127.0.0.1:0']";

/// The code and the text of a refusal.
type Refusal = (Code, &'static str);
const PERMISSION_DENIED: Refusal = (Code::PermissionDenied, "etcdserver: permission denied");
const USER_EMPTY: Refusal = (Code::InvalidArgument, "etcdserver: user name is empty");

/// The users, each with the grants of a role of the same name.
const USERS: [(&str, &[&str]); 8] = [
    ("no-grants", &[]),
    ("reader", &["read --space etcd --prefix default/a/"]),
    ("writer", &["write --space etcd --prefix default/a/"]),
    ("neighbour", &["write --space etcd --prefix default/b/"]),
    ("owner", &["write --space etcd --prefix default/"]),
    ("tikv", &["write --space raw --prefix default/", "write --space txn --prefix default/"]),
    ("operator", &["operate"]),
    ("admin", &["admin"]),
];

/// Starts a cluster that serves the namespaces `default` and `other`, and enforces the rights of the named [`USERS`].
fn enforcing(nodes: usize, users: &[&str]) -> Tenants {
    let t = Tenants::start_with(nodes, "required", PORTS);
    for &name in users {
        t.create_with(name, USERS.iter().find(|user| user.0 == name).unwrap().1);
    }
    t.change("config set auth on");
    t
}

/// The address at which a node serves a namespace.
fn address_of(t: &Tenants, node: usize, namespace: &str) -> String {
    let announcement = format!("etcd namespace {namespace} on ");
    wait_until("the node names its port", LIMIT, || {
        let log = t.rig.nodes[node].log();
        let rest = log.split_once(&announcement).and_then(|(_, rest)| rest.split_once('\n'));
        rest.map(|(address, _)| address.to_owned()).ok_or_else(|| "it has not".to_owned())
    })
}

/// One connection to a node.
#[derive(Clone)]
struct Client<'t> {
    t: &'t Tenants,
    channel: Channel,
    token: Option<String>,
}

impl<'t> Client<'t> {
    /// Connects to the namespace `default` of the first node.
    fn new(t: &'t Tenants, user: &str) -> Self {
        Self::at(t, 0, "default", user)
    }

    /// Connects with the certificate of `user`. `anonymous` has none, and `plaintext` has no TLS.
    fn at(t: &'t Tenants, node: usize, namespace: &str, user: &str) -> Self {
        let address = address_of(t, node, namespace);
        let channel = t.rig.try_channel_to(&address, (user != "plaintext").then_some(user));
        Self { t, channel: channel.unwrap(), token: None }
    }

    /// Connects to the main port of the first node.
    fn of_main_port(t: &'t Tenants, user: &str) -> Self {
        Self { t, channel: t.connect(user), token: None }
    }

    fn with_token(&self, token: &str) -> Self {
        Self { token: Some(token.to_owned()), ..self.clone() }
    }

    /// Makes a call, and returns its first response and its stream. It is repeated while the node is unavailable.
    #[track_caller]
    fn open<A: Message + Default>(&self, call: &Call) -> Result<(A, Stream), Box<Status>> {
        let headers: Vec<_> = self.token.iter().map(|token| ("token", token.as_str())).collect();
        wait_until(&call.path, LIMIT, || {
            let first = async {
                let mut stream = Stream::open(&self.channel, &headers, call).await?;
                let response = A::decode(stream.message().await?).unwrap();
                Ok::<_, Box<Status>>((response, stream))
            };
            match self.t.rig.wait(first) {
                Err(status) if status.code() == Code::Unavailable => Err(status.to_string()),
                outcome => Ok(outcome),
            }
        })
    }

    #[track_caller]
    fn call<Q: Method>(&self, request: Q) -> Result<Q::Response, Box<Status>> {
        self.open::<Q::Response>(&Call::of(request)).map(|(response, _)| response)
    }

    #[track_caller]
    fn must<Q: Method>(&self, request: Q) -> Q::Response {
        self.call(request).expect(Q::PATH)
    }

    #[track_caller]
    fn assert_refused<Q: Method + std::fmt::Debug>(&self, request: Q, expected: Refusal) {
        let shown = format!("{request:?}");
        let status = self.call(request).expect_err(&shown);
        assert_eq!((status.code(), status.message()), expected, "{shown}");
    }

    #[track_caller]
    fn assert_denied<Q: Method + std::fmt::Debug>(&self, request: Q) {
        self.assert_refused(request, PERMISSION_DENIED);
    }

    /// Creates a watcher, and returns the first response.
    #[track_caller]
    fn watch(&self, key: &'static str, range_end: &'static str) -> (WatchResponse, Stream) {
        let (key, range_end) = (key.into(), range_end.into());
        let create = WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
        let request_union = Some(RequestUnion::CreateRequest(create));
        self.open(&Call::of(WatchRequest { request_union })).unwrap()
    }

    /// The next response of a watch.
    #[track_caller]
    fn next(&self, stream: &mut Stream) -> Result<WatchResponse, Box<Status>> {
        self.t.rig.wait(stream.message()).map(|bytes| WatchResponse::decode(bytes).unwrap())
    }
}

fn get(key: &'static str, range_end: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: range_end.into(), ..Default::default() }
}

fn put(key: &'static str, value: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..Default::default() }
}
