//! `cribwork.coordinator.Coordinator`: runs one-shot transactions for callers that have no SDK.
//!
//! All calls share one SDK client, and so its routes, streams and timestamp batches. It connects as the node, so the
//! stores check nothing: this service checks the caller's rights and quota. A caller chooses only keys and values, and
//! never a timestamp, so it cannot act on another user's transaction.

use std::sync::Arc;

use bytes::Bytes;
use cribwork_auth::{Access, Caller, Need, Rights, Space, Tenant, Work};
use cribwork_client::{
    Applied, Client, ClientError, ClientOptions, Database, GrpcConnector, KeyState, OneShot, Unmet,
};
use cribwork_proto::cribwork::coordinator::apply_response::Outcome;
use cribwork_proto::cribwork::coordinator::change::Action;
use cribwork_proto::cribwork::coordinator::condition::Test;
use cribwork_proto::cribwork::coordinator::coordinator_server::{Coordinator, CoordinatorServer};
use cribwork_proto::cribwork::coordinator::{self as wire, ApplyRequest, ApplyResponse};
use cribwork_rpc::admission::{Admission, Lane};
use cribwork_rpc::{ServerError, detached};
use cribwork_types::limits::{MESSAGE_BYTES_MAX, ONE_SHOT_KEYS_MAX, ONE_SHOT_OPERATIONS_MAX};
use cribwork_types::{CodedError, RuntimeExt, Timestamp, mutant};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::OnceCell;
use tonic::{Code, Request, Response, Status};

use super::http::NodeHandle;

/// The name of the call in the audit log.
const CALL: &str = "/cribwork.coordinator.Coordinator/Apply";
/// The memory of a call besides its request.
const CALL_BYTES: usize = 12 << 10;
/// A key that a request reads counts with this size, because its value is held until the response is sent.
const GET_BYTES: usize = 128 << 10;
/// This many bytes count as one more request against a quota, as in the key-value service.
const QUOTA_BYTES: f64 = 4096.0;

pub(super) struct CoordinatorService {
    node: NodeHandle,
    /// The client, which the first call connects, and the generation of the node's connector at that time.
    client: Mutex<(u64, Arc<OnceCell<Client>>)>,
    admission: Arc<Admission>,
}

impl CoordinatorService {
    pub(super) fn server(node: NodeHandle, admission: Arc<Admission>) -> CoordinatorServer<Self> {
        CoordinatorServer::new(Self { node, client: Mutex::default(), admission })
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Returns the client. A renewed certificate gets a new one.
    async fn client(&self) -> Result<Client, ServerError> {
        let generation = self.node.connector()?.generation();
        let cell = {
            let mut known = self.client.lock();
            if known.0 != generation {
                *known = (generation, Arc::default());
            }
            known.1.clone()
        };
        if let Some(client) = cell.get() {
            return Ok(client.clone());
        }
        let (runtime, options) = (self.node.runtime(), ClientOptions::new([self.node.address()]));
        let connector =
            GrpcConnector::new(runtime.clone(), options.connect_timeout, options.attempt_timeout);
        let (connector, limit) = (connector.with_dial(self.node.dial()?), options.timeout);
        let connect = || Client::connect_with(options, Arc::new(connector), runtime.clone());
        match Box::pin(runtime.timeout(limit, cell.get_or_try_init(connect))).await {
            Ok(connected) => connected.cloned().map_err(|error| failure(error, false)),
            Err(_) => Err(ServerError::Timeout { what: "connecting to the placement driver" }),
        }
    }

    fn authorize(&self, tenant: &Tenant, request: &ApplyRequest) -> Result<(), ServerError> {
        tenant.check(CALL, |rights| check_rights(rights, request))?;
        let now = self.node.runtime().now();
        tenant.check_rate(Work::Ordinary, now)?;
        tenant.charge(Work::Ordinary, now, 1.0 + request.encoded_len() as f64 / QUOTA_BYTES);
        Ok(())
    }
}

#[tonic::async_trait]
impl Coordinator for CoordinatorService {
    async fn apply(
        &self,
        request: Request<ApplyRequest>,
    ) -> Result<Response<ApplyResponse>, Status> {
        let tenant = request.extensions().get::<Caller>().and_then(Caller::tenant);
        let requester = self.admission.requester(request.extensions());
        let request = request.into_inner();
        self.node.identity()?;
        if let Some(tenant) = &tenant {
            self.authorize(tenant, &request)?;
        }
        let (bytes, one_shot) = (counted_bytes(&request), one_shot_of(request)?);
        let (client, runtime) = (self.client().await?, self.node.runtime());
        let permit = self.admission.admit(&requester, Lane::Coordinator, bytes).await;
        let permit = permit.map_err(ServerError::from)?;
        let mut database = Database::from(client);
        if let Some(deadline) = requester.deadline {
            database = database.with_timeout(deadline.saturating_sub(runtime.now()));
        }
        // The transaction outlives a cancelled call, and keeps its permit until it ends.
        let work =
            Box::pin(
                async move { Ok(database.apply(&one_shot).await.inspect(|_| permit.finish())) },
            );
        let stopped = |error: ServerError| {
            Err(ClientError::Unknown { what: "apply", why: error.to_string() })
        };
        let outcome = detached(&**runtime, work).await.unwrap_or_else(stopped);
        let is_restricted = tenant.as_ref().is_some_and(|it| it.restriction().is_some());
        let response = response_of(outcome.map_err(|error| failure(error, is_restricted))?);
        if let Some(tenant) = &tenant {
            let returned = response.encoded_len() as f64 / QUOTA_BYTES;
            tenant.charge(Work::Ordinary, runtime.now(), returned);
        }
        Ok(Response::new(response))
    }
}

/// The memory that a request counts with.
fn counted_bytes(request: &ApplyRequest) -> usize {
    CALL_BYTES + request.encoded_len() + request.gets.len().min(ONE_SHOT_KEYS_MAX) * GET_BYTES
}

/// Checks that the caller may write every key, because even a key that is only read gets a lock.
fn check_rights(rights: &Rights, request: &ApplyRequest) -> Result<(), Need> {
    let tested = request.conditions.iter().map(|condition| &condition.key);
    let read = tested.chain(&request.gets).filter(|_| !mutant!("coordinated-read-unauthorized"));
    let changed = request.changes.iter().map(|change| &change.key);
    let receipt = Some(&request.receipt).filter(|key| !key.is_empty());
    rights.check_keys(Access::Write, Space::Txn, read.chain(changed).chain(receipt))
}

fn one_shot_of(request: ApplyRequest) -> Result<OneShot, ServerError> {
    // The client counts distinct keys, which takes memory for each.
    if request.gets.len() > ONE_SHOT_OPERATIONS_MAX {
        let why = format!("{} gets; the maximum is {ONE_SHOT_KEYS_MAX} keys", request.gets.len());
        return Err(ServerError::Invalid(why));
    }
    let mut one_shot = OneShot::new();
    for (index, wire::Condition { key, test }) in request.conditions.into_iter().enumerate() {
        one_shot = match test {
            Some(Test::Equals(value)) => one_shot.expect(key, value),
            Some(Test::Absent(true)) => one_shot.expect_absent(key),
            Some(Test::Version(version)) => one_shot.expect_version(key, Timestamp(version)),
            Some(Test::AtLeast(bound)) => one_shot.expect_at_least(key, bound),
            Some(Test::AtMost(bound)) => one_shot.expect_at_most(key, bound),
            Some(Test::Absent(false)) | None => {
                let fields = "equals, absent (true), version, at_least or at_most";
                return Err(ServerError::Invalid(format!("condition {index} needs {fields}")));
            }
        };
    }
    for (index, wire::Change { key, action }) in request.changes.into_iter().enumerate() {
        one_shot = match action {
            Some(Action::Put(value)) => one_shot.put(key, value),
            Some(Action::Delete(true)) => one_shot.delete(key),
            Some(Action::Add(amount)) => one_shot.add(key, amount),
            Some(Action::Min(number)) => one_shot.min(key, number),
            Some(Action::Max(number)) => one_shot.max(key, number),
            Some(Action::Delete(false)) | None => {
                let fields = "put, delete (true), add, min or max";
                return Err(ServerError::Invalid(format!("change {index} needs {fields}")));
            }
        };
    }
    let one_shot = request.gets.into_iter().fold(one_shot, OneShot::get);
    let receipt: Option<Bytes> = Some(request.receipt).filter(|key| !key.is_empty());
    Ok(receipt.into_iter().fold(one_shot, OneShot::receipt))
}

fn response_of(outcome: Result<Applied, Unmet>) -> ApplyResponse {
    let state =
        |it: KeyState| wire::KeyState { key: it.key, value: it.value, version: it.version.get() };
    let (outcome, repeated) = match outcome {
        Ok(Applied { commit_ts, keys, repeated, .. }) => {
            let keys = keys.into_iter().map(state).collect();
            (Outcome::Applied(wire::Applied { commit_ts: commit_ts.get(), keys }), repeated)
        }
        Err(Unmet { condition, found, repeated, .. }) => {
            let unmet = wire::Unmet { condition: condition as u32, found: Some(state(found)) };
            (Outcome::Unmet(unmet), repeated)
        }
    };
    ApplyResponse { outcome: Some(outcome), repeated }
}

/// Converts the client's error. A restricted user gets no details that may name another transaction's keys.
fn failure(error: ClientError, is_restricted: bool) -> ServerError {
    let (mut code, mut hint) = (error.code().to_owned(), error.hint().to_owned());
    let (grpc, summary) = match &error {
        ClientError::Invalid { .. } => (Code::InvalidArgument, None),
        ClientError::Refused { server_code, advice, .. } if !server_code.is_empty() => {
            (code, hint) = (server_code.clone(), advice.clone());
            (Code::FailedPrecondition, None)
        }
        ClientError::Refused { .. } | ClientError::DiskFull { .. } => {
            (Code::FailedPrecondition, None)
        }
        ClientError::Unknown { .. } => {
            "repeat the call if it has a receipt; otherwise read the keys first"
                .clone_into(&mut hint);
            (Code::Unknown, Some("the outcome is unknown"))
        }
        ClientError::Locked { .. } => (Code::Aborted, Some("another transaction holds a key")),
        _ => (Code::Unavailable, Some("this call has changed nothing")),
    };
    let message = summary.filter(|_| is_restricted).map_or_else(|| error.to_string(), Into::into);
    ServerError::Remote { grpc, code, message, hint }
}

#[cfg(test)]
mod tests {
    use cribwork_proto::cribwork::security::{Grant, Right};

    use super::*;

    #[test]
    fn gets_count_against_the_memory_limit_and_are_limited() {
        let reading = |count| ApplyRequest { gets: vec!["k".into(); count], ..Default::default() };
        let kib = |count| counted_bytes(&reading(count)) >> 10;
        assert_eq!([0, 1, 256].map(kib), [12, 140, 32_780]);
        let refusal = one_shot_of(reading(100_000)).err().map(|error| error.to_string());
        assert!(refusal.is_some_and(|text| text.contains("100000 gets")));
    }

    #[test]
    fn every_key_needs_the_right_to_write() {
        let grant = |right: Right, start: &'static str, end: &'static str| Grant {
            right: right.into(),
            space: Space::Txn.into(),
            start: start.into(),
            end: end.into(),
        };
        let rights = Rights::of(&[grant(Right::Write, "a", "b"), grant(Right::Read, "b", "c")]);
        let allowed = [0, 1, 2, 3, 4].map(|outside| {
            let key = |field| Bytes::from(if field == outside { "b" } else { "a" });
            let request = ApplyRequest {
                conditions: vec![wire::Condition { key: key(0), test: None }],
                changes: vec![wire::Change { key: key(1), action: None }],
                gets: vec![key(2)],
                receipt: key(3),
            };
            check_rights(&rights, &request).is_ok()
        });
        assert_eq!(allowed, [false, false, false, false, true], "a key's right was not checked");
    }

    #[test]
    fn a_restricted_user_learns_no_key_of_another_transaction() {
        let (key, primary) = (Bytes::from("a/own"), Bytes::from("b/secret"));
        let locked =
            ClientError::Locked { key, holder: Timestamp(7), primary, age: Default::default() };
        let (what, why) = ("apply", locked.to_string());
        let timeout = ClientError::Timeout { what, why: why.clone() };
        for error in [locked, timeout, ClientError::Unknown { what, why }] {
            let [full, short] = [false, true].map(|it| failure(error.clone(), it).status());
            assert!(full.message().contains("secret") && !short.message().contains("secret"));
            assert_eq!(short.metadata().get("cribwork-code").unwrap(), error.code());
        }
    }
}
