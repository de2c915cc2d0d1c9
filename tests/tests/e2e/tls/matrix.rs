//! Every gRPC method, called by every kind of caller. The methods come from the descriptors, so a new one is included.

use std::error::Error;
use std::time::Duration;

use cribwork_proto::{FILE_DESCRIPTOR_SET, etcd};
use prost::Message;
use prost_types::FileDescriptorSet;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::{LIMIT, Rig, WHO_AM_I, call};

/// The services and methods that need a node's certificate.
const NODE_ONLY: [&str; 10] = [
    "/cribwork.admin.Node/",
    "/cribwork.feed.Changes/",
    "/cribwork.keyspaces.Keyspaces/Step",
    "/cribwork.lineage.Lineage/",
    "/cribwork.monitor.Monitor/AnnounceStop",
    "/cribwork.monitor.Monitor/Backlog",
    "/cribwork.peer.",
    RELAY,
    "/cribwork.security.Policies/",
    "/tikvpb.Tikv/ReadIndex",
];
/// The only service of the main port that is among the descriptors of the etcd API.
const RELAY: &str = "/cribwork.relay.Relay/";
const HEALTH: &str = "/grpc.health.v1.Health/Check";
/// Served, but not among our descriptors.
const REFLECTION: [&str; 2] = [
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];
/// A refusal is immediate, but an admitted call may wait for events for ever.
const ADMITTED_AFTER: Duration = Duration::from_secs(1);

/// The paths of all methods of the main port, except those of the health service.
pub(crate) fn methods() -> Vec<String> {
    let mut relay = methods_of(etcd::FILE_DESCRIPTOR_SET);
    relay.retain(|method| method.starts_with(RELAY));
    [REFLECTION.map(str::to_owned).to_vec(), methods_of(FILE_DESCRIPTOR_SET), relay].concat()
}

/// The paths of the methods in a set of descriptors.
pub(crate) fn methods_of(descriptors: &[u8]) -> Vec<String> {
    let mut methods = Vec::new();
    for file in FileDescriptorSet::decode(descriptors).unwrap().file {
        for service in &file.service {
            let prefix = format!("/{}.{}", file.package(), service.name());
            methods.extend(service.method.iter().map(|it| format!("{prefix}/{}", it.name())));
        }
    }
    methods
}

/// The codes of the refusal that `user` must get, if any. Without a user, the call is in plaintext.
fn expected(user: Option<&str>, method: &str) -> Option<(Code, &'static str)> {
    let is_node_only = NODE_ONLY.iter().any(|prefix| method.starts_with(prefix));
    match user {
        None => Some((Code::Unauthenticated, "CW-TLS-REQUIRED")),
        Some("anonymous") => Some((Code::Unauthenticated, "CW-TLS-NO-CERTIFICATE")),
        Some("alice" | "root") if is_node_only => {
            Some((Code::PermissionDenied, "CW-TLS-NOT-A-NODE"))
        }
        Some(_) => None,
    }
}

/// The codes of an error that concerns the caller or the connection, and not the request.
fn refusal(status: &Status) -> Option<(Code, &str)> {
    let code = status.metadata().get("cribwork-code").map_or("", |code| code.to_str().unwrap());
    let is_refusal = code.starts_with("CW-TLS-")
        || matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied)
        || status.source().is_some();
    is_refusal.then_some((status.code(), code))
}

/// Calls a method, and describes the outcome if it is wrong.
async fn check(channel: &Channel, user: Option<&str>, method: &str) -> Option<String> {
    let expected = expected(user, method);
    let limit = if expected.is_some() { LIMIT / 2 } else { ADMITTED_AFTER };
    let status =
        tokio::time::timeout(limit, call(channel, method)).await.ok().and_then(Result::err);
    let is_wrong = status.as_deref().and_then(refusal) != expected;
    is_wrong.then(|| format!("{method} as {user:?}: expected {expected:?}, got {status:?}"))
}

#[test]
fn every_method_admits_only_its_callers() {
    let methods = methods();
    for prefix in NODE_ONLY {
        assert!(methods.iter().any(|method| method.starts_with(prefix)), "{prefix} is gone");
    }
    // The cluster holds no data, and an empty request names no cluster, store or range.
    let mut rig = Rig::cluster(1, "required");
    let mut wrong = Vec::new();
    for user in [None, Some("anonymous"), Some("alice"), Some("root"), Some("node")] {
        let channel = rig.channel(0, user);
        wrong.extend(methods.iter().filter_map(|method| rig.wait(check(&channel, user, method))));
        rig.wait(call(&channel, HEALTH)).unwrap();
        let is_known = rig.wait(call(&channel, WHO_AM_I)).is_ok();
        assert_eq!(is_known, expected(user, WHO_AM_I).is_none(), "{user:?}");
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(rig.nodes[0].is_running());
}
