//! Rights from outside. The expectations are written out here, independently of the server's table.
//!
//! There are two tenants. Most users have rights on the prefix `a/`. The other tenant has `b/`, and its keys and values
//! contain [`MARKER`].

#![allow(clippy::needless_update, reason = "`request!` cannot know whether fields are left")]

/// A data request with a context, the given fields, and defaults for the others.
macro_rules! request {
    ($context:expr, $name:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        $name { context: Some($context.clone()), $($field $(: $value)?,)* ..Default::default() }
    };
}

mod backup;
mod calls;
mod changes;
mod etcd;
mod locks;
mod matrix;
mod modes;
mod samples;

use std::fs;

use bytes::Bytes;
use cribwork_proto::cribwork::feed::Span;
use cribwork_proto::cribwork::txn::{TracesRequest, TracesResponse};
use cribwork_proto::kvrpcpb::{Context, Mutation, Op, PrewriteRequest};
use cribwork_proto::pdpb::{GetRegionRequest, TsoRequest};
use cribwork_tests::{Node, wait_until};
use cribwork_types::{Timestamp, key};
use tonic::transport::Channel;

use crate::tls::{LIMIT, Rig};

/// Must reach no user of `a/`, no log and no metric.
const MARKER: &str = "zq7secret";
/// A key of the other tenant.
const FOREIGN: &str = "b/zq7secret";
/// The TTL of a lock that outlives the test, in milliseconds.
const LIVE_MS: u64 = 1_800_000;
/// The id of no range and no store.
const NOWHERE: u64 = 1 << 40;

/// The users, each with the grants of a role of the same name.
const USERS: [(&str, &[&str]); 11] = [
    ("no-grants", &[]),
    ("reader", &["read --space raw --prefix a/", "read --space txn --prefix a/"]),
    ("writer", &["write --space raw --prefix a/", "write --space txn --prefix a/"]),
    ("raw-writer", &["write --space raw --prefix a/"]),
    ("txn-writer", &["write --space txn --prefix a/"]),
    ("neighbour", &["write --space raw --prefix b/", "write --space txn --prefix b/"]),
    ("consumer", &["hold", "read --space txn --prefix a/"]),
    ("monitor", &["monitor"]),
    ("holder", &["hold"]),
    ("operator", &["operate"]),
    ("admin", &["admin"]),
];

/// A cluster with one range, whose nodes log at debug level.
struct Tenants {
    /// `root`'s connection to the first node.
    root: Channel,
    rig: Rig,
}

impl Tenants {
    /// Starts a cluster at the TLS level `level`, without users.
    fn start(nodes: usize, level: &str) -> Self {
        Self::start_with(nodes, level, "")
    }

    /// As [`Tenants::start`], with more lines for each node's configuration file.
    fn start_with(nodes: usize, level: &str, settings: &str) -> Self {
        let rig = Rig::start_with(nodes, level, &node_settings(nodes, settings));
        rig.run("root", &["init", "--ranges", "1"]).ok();
        rig.wait_ready();
        Self { root: rig.channel(0, Some("root")), rig }
    }

    /// Starts a cluster that enforces the rights of the named [`USERS`].
    fn enforcing(nodes: usize, users: &[&str]) -> Self {
        let tenants = Self::start(nodes, "required");
        tenants.create(users);
        tenants.change("config set auth on");
        tenants
    }

    /// Creates the named [`USERS`], with their certificates and roles.
    fn create(&self, users: &[&str]) {
        for &name in users {
            self.create_with(name, USERS.iter().find(|user| user.0 == name).unwrap().1);
        }
    }

    /// Creates a user with a certificate, and a role of the same name with `grants`.
    fn create_with(&self, name: &str, grants: &[&str]) {
        self.rig.certs.run(&["cert", "user", name]).ok();
        self.change(&format!("user create {name}"));
        self.change(&format!("role create {name}"));
        for grant in grants {
            self.change(&format!("role grant {name} {grant}"));
        }
        self.change(&format!("user grant {name} {name}"));
    }

    /// Runs a command as `root`, until it succeeds.
    #[track_caller]
    fn change(&self, command: &str) {
        self.rig.change_policy(&words(command));
    }

    /// A new connection to the first node.
    fn connect(&self, user: &str) -> Channel {
        self.rig.channel(0, Some(user))
    }

    /// A new timestamp.
    fn now(&self) -> u64 {
        let response = self.ask(&self.root, TsoRequest { count: 1, ..Default::default() });
        let now = response.timestamp.unwrap();
        Timestamp::new(now.physical as u64, now.logical as u64).get()
    }

    /// A valid context for the range of `key`.
    fn context(&self, key: &[u8]) -> Context {
        let (range, leader) = wait_until("the range has a leader", LIMIT, || {
            let request = GetRegionRequest { region_key: encoded(key), ..Default::default() };
            let found = self.ask(&self.root, request);
            found.region.zip(found.leader).ok_or_else(|| "it has none".to_owned())
        });
        let (region_id, region_epoch) = (range.id, range.region_epoch);
        Context { region_id, region_epoch, peer: Some(leader), ..Default::default() }
    }

    /// The lock and the records of a transaction on one key, as `root` sees them.
    fn traces(&self, key: &Bytes, start_ts: u64) -> TracesResponse {
        let (start, end) = (encoded(key), encoded(&after(key)));
        self.must(&self.root, request!(self.context(key), TracesRequest { start_ts, start, end }))
    }

    fn metrics(&self) -> String {
        crate::tls::https_get(&self.rig, "root", "/metrics").1
    }

    /// The value of a metric of the first node.
    fn metric(&self, name: &str) -> f64 {
        let text = self.metrics();
        let line = text.lines().find(|line| line.starts_with(name)).expect(name);
        line.rsplit(' ').next().unwrap().parse().unwrap()
    }

    /// Checks the nodes' logs and audit logs, and the first node's metrics, for [`MARKER`].
    fn assert_nothing_leaked(&self) {
        let of_all =
            |read: fn(&Node) -> String| self.rig.nodes.iter().map(read).collect::<String>();
        let audit = of_all(|node| fs::read_to_string(node.flags().data.join("audit.log")).unwrap());
        let log = of_all(|node| node.log());
        assert!(audit.contains("refused") && log.contains("DEBUG"), "the logs are in use");
        let hex: String =
            MARKER.bytes().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
        let all = [log, audit, self.metrics()].join("\n").to_lowercase();
        let leaks = all.lines().filter(|line| line.contains(MARKER) || line.contains(&hex));
        assert_none(&leaks.map(str::to_owned).collect::<Vec<_>>());
    }
}

/// The settings of each of `nodes` nodes, followed by `more`.
///
/// Only a lone node logs openraft's debug lines. Several nodes write so many that they starve each other on a busy
/// machine. The tests expect no election, so a node may stall for some seconds.
fn node_settings(nodes: usize, more: &str) -> String {
    let raft = if nodes == 1 { "debug" } else { "info" };
    format!("log.level = 'debug,h2=info,openraft={raft}'\nraft.liveness-timeout = '5s'\n{more}")
}

fn words(text: &str) -> Vec<&str> {
    text.split_whitespace().collect()
}

/// A key in the form of range bounds. An empty bound stays empty.
fn encoded(plain: &[u8]) -> Bytes {
    if plain.is_empty() { Bytes::new() } else { key::encode(plain).into() }
}

/// The first key after `key`.
fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The keys under `a/`, for feeds and cursors.
fn own_spans() -> Vec<Span> {
    vec![Span { start: "a/".into(), end: "a0".into() }]
}

fn mutations(op: Op, keys: &[Bytes], value: &'static str) -> Vec<Mutation> {
    let mutation = |key: &Bytes| Mutation {
        op: op.into(),
        key: key.clone(),
        value: value.into(),
        ..Default::default()
    };
    keys.iter().map(mutation).collect()
}

/// A two-phase prewrite whose locks outlive the test. The first key is the primary.
fn prewrite(
    context: &Context,
    keys: &[Bytes],
    value: &'static str,
    start_ts: u64,
) -> PrewriteRequest {
    request!(
        context,
        PrewriteRequest {
            mutations: mutations(Op::Put, keys, value),
            primary_lock: keys[0].clone(),
            start_version: start_ts,
            lock_ttl: LIVE_MS,
        }
    )
}

/// Reports all mismatches together.
#[track_caller]
fn assert_none(wrong: &[String]) {
    assert!(wrong.is_empty(), "{} mismatches:\n{}", wrong.len(), wrong.join("\n"));
}
