//! Tells an etcd client that has dialled the gRPC port where the etcd API is.

use cribwork_auth::rules;
use cribwork_pd::WrongPort;
use http::Request;
use tonic::Status;
use tonic::body::Body;

use crate::state::NodeState;

/// What the paths of etcd's methods start with.
const PACKAGES: [&str; 3] = ["/etcdserverpb.", "/v3lockpb.", "/v3electionpb."];

/// The message, which names the node's etcd ports.
pub(crate) fn message(node: &NodeState) -> WrongPort {
    let ports: Vec<_> =
        node.etcd_ports.iter().map(|(name, it)| format!("{it} (namespace {name})")).collect();
    WrongPort::new(&match ports.is_empty() {
        true => "this node has no etcd port; start it with --etcd-listen HOST:PORT".to_owned(),
        false => format!("use {}", ports.join(" or ")),
    })
}

/// The refusal of an etcd method that the port lacks. One that TiKV's clients use gets the `message` attached instead.
pub(super) fn check(request: &mut Request<Body>, message: &WrongPort) -> Option<Status> {
    let path = request.uri().path();
    if PACKAGES.iter().any(|package| path.starts_with(package)) {
        if rules::of_method(path).is_none() {
            return Some(Status::unimplemented(message.text()));
        }
        request.extensions_mut().insert(message.clone());
    }
    None
}
