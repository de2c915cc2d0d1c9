//! Sends a request through the Rust client, or to a node that coordinates it.

use std::time::Duration;

use bytes::Bytes;
use cribwork_checker::Blob;
use cribwork_checker::one_shot::{Change, Reply, Request, State, Test};
use cribwork_client::{Client, ClientError, CodedError, Dial, KeyState, OneShot, Timestamp};
use cribwork_proto::cribwork::coordinator::coordinator_client::CoordinatorClient;
use cribwork_proto::cribwork::coordinator::{self as pb, apply_response, change, condition};
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

use crate::env::network::{SimNetwork, address};
use crate::traffic::{CONNECT_TIMEOUT, Shared};

/// How long a client waits for a node that coordinates.
pub(in crate::traffic) const NODE_TIMEOUT: Duration = Duration::from_secs(4);
/// The codes of a value that is not an integer, and of an overflow.
const INAPPLICABLE: [&str; 2] = ["CW-ONESHOT-NOT-INTEGER", "CW-ONESHOT-OVERFLOW"];

pub(in crate::traffic) fn bytes(blob: &Blob) -> Bytes {
    Bytes::copy_from_slice(blob)
}

/// The reply that an error with `code` stands for. An error without a code comes from the connection.
fn failure(code: Option<&str>) -> Reply {
    match code {
        None | Some("CW-CLIENT-UNKNOWN") => Reply::Unknown,
        Some(code) if INAPPLICABLE.contains(&code) => Reply::Inapplicable,
        Some(_) => Reply::Failed,
    }
}

pub(super) async fn through_client(shared: &Shared, client: &Client, request: &Request) -> Reply {
    let state = |it: KeyState| State { value: it.value.map(Blob::from), version: it.version.get() };
    match client.apply(&for_client(request)).await {
        Ok(Ok(applied)) => {
            let states = applied.keys.into_iter().map(|it| (it.key.clone().into(), state(it)));
            let states = (!applied.repeated).then(|| states.collect());
            Reply::Applied { commit_ts: applied.commit_ts.get(), states }
        }
        Ok(Err(unmet)) => {
            let found = (!unmet.repeated).then(|| state(unmet.found));
            Reply::Unmet { condition: unmet.condition, found }
        }
        Err(error) => client_failure(shared, &error).0,
    }
}

/// The reply that an error of the Rust client stands for, and its code.
pub(in crate::traffic) fn client_failure(shared: &Shared, error: &ClientError) -> (Reply, String) {
    shared.failed(error);
    let code = match error {
        ClientError::Refused { server_code, .. } => server_code,
        other => other.code(),
    };
    (failure(Some(code)), code.to_owned())
}

fn for_client(request: &Request) -> OneShot {
    let mut built = OneShot::new();
    for (key, test) in &request.conditions {
        built = match *test {
            Test::Equals(ref value) => built.expect(bytes(key), bytes(value)),
            Test::Absent => built.expect_absent(bytes(key)),
            Test::Version(version) => built.expect_version(bytes(key), Timestamp(version)),
            Test::AtLeast(bound) => built.expect_at_least(bytes(key), bound),
            Test::AtMost(bound) => built.expect_at_most(bytes(key), bound),
        };
    }
    for (key, change) in &request.changes {
        built = match *change {
            Change::Put(ref value) => built.put(bytes(key), bytes(value)),
            Change::Delete => built.delete(bytes(key)),
            Change::Add(number) => built.add(bytes(key), number),
            Change::Min(number) => built.min(bytes(key), number),
            Change::Max(number) => built.max(bytes(key), number),
        };
    }
    let built = request.gets.iter().map(bytes).fold(built, |built, key| built.get(key));
    request.receipt.iter().map(bytes).fold(built, |built, key| built.receipt(key))
}

/// Makes one call to `node` on a new connection, and waits for at most `limit`. After an error, returns its code too.
pub(in crate::traffic) async fn call_node<T, F>(
    shared: &Shared,
    node: usize,
    limit: Duration,
    call: impl FnOnce(CoordinatorClient<Channel>) -> F,
) -> Result<T, (Reply, String)>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let endpoint = Endpoint::from_shared(format!("http://{}", address(node)));
    let dial = SimNetwork::default().dial(endpoint.map_err(|_| (Reply::Failed, String::new()))?);
    let Ok(Ok(channel)) = timeout(CONNECT_TIMEOUT, dial).await else {
        shared.failed(&format!("cannot connect to node {node}"));
        return Err((Reply::Failed, String::new()));
    };
    let silent = || Err(Status::unknown(format!("node {node} did not answer a transaction")));
    let response = timeout(limit, call(CoordinatorClient::new(channel))).await;
    response.unwrap_or_else(|_| silent()).map(Response::into_inner).map_err(|status| {
        shared.failed(&status);
        let code = status.metadata().get("cribwork-code").and_then(|code| code.to_str().ok());
        (failure(code), code.unwrap_or_default().to_owned())
    })
}

pub(super) async fn through_node(shared: &Shared, node: usize, request: &Request) -> Reply {
    let request = for_node(request);
    let call = call_node(shared, node, NODE_TIMEOUT, async |mut it| it.apply(request).await);
    call.await.map_or_else(|(reply, _)| reply, from_node)
}

pub(in crate::traffic) fn for_node(request: &Request) -> pb::ApplyRequest {
    let conditions = request.conditions.iter().map(|(key, test)| {
        let test = match *test {
            Test::Equals(ref value) => condition::Test::Equals(bytes(value)),
            Test::Absent => condition::Test::Absent(true),
            Test::Version(version) => condition::Test::Version(version),
            Test::AtLeast(bound) => condition::Test::AtLeast(bound),
            Test::AtMost(bound) => condition::Test::AtMost(bound),
        };
        pb::Condition { key: bytes(key), test: Some(test) }
    });
    let changes = request.changes.iter().map(|(key, change)| {
        let action = match *change {
            Change::Put(ref value) => change::Action::Put(bytes(value)),
            Change::Delete => change::Action::Delete(true),
            Change::Add(number) => change::Action::Add(number),
            Change::Min(number) => change::Action::Min(number),
            Change::Max(number) => change::Action::Max(number),
        };
        pb::Change { key: bytes(key), action: Some(action) }
    });
    pb::ApplyRequest {
        receipt_ttl_ms: 0,
        conditions: conditions.collect(),
        changes: changes.collect(),
        gets: request.gets.iter().map(bytes).collect(),
        receipt: request.receipt.as_ref().map(bytes).unwrap_or_default(),
        keyspace: String::new(),
    }
}

pub(in crate::traffic) fn state(state: pb::KeyState) -> State {
    State { value: state.value.map(Blob::from), version: state.version }
}

pub(in crate::traffic) fn from_node(response: pb::ApplyResponse) -> Reply {
    let is_new = !response.repeated;
    match response.outcome {
        Some(apply_response::Outcome::Applied(pb::Applied { commit_ts, keys, .. })) => {
            let states = keys.into_iter().map(|it| (it.key.clone().into(), state(it)));
            Reply::Applied { commit_ts, states: is_new.then(|| states.collect()) }
        }
        Some(apply_response::Outcome::Unmet(pb::Unmet { condition, found })) => {
            let found = is_new.then(|| state(found.unwrap_or_default()));
            Reply::Unmet { condition: condition as usize, found }
        }
        None => panic!("a node answered a one-shot transaction without an outcome"),
    }
}
