//! The steps of a call: the rate, the keyspace, the rights, admission, and then the transaction.

use std::sync::Arc;
use std::time::Duration;

use cribwork_auth::{Access, Caller, Tenant, Work};
use cribwork_client::coordinator::{self, OnWait, as_read, one_shot_of, read_response};
use cribwork_client::{Client, ClientError};
use cribwork_net::Drain;
use cribwork_proto::cribwork::coordinator::coordinator_server::{Coordinator, CoordinatorServer};
use cribwork_proto::cribwork::coordinator::{
    ApplyRequest, ApplyResponse, CommitRequest, CommitResponse, ReadRequest, ReadResponse,
    WaitRequest, WaitResponse,
};
use cribwork_proto::keyspace::Scope;
use cribwork_rpc::admission::{Admission, Permit, Requester};
use cribwork_rpc::{ServerError, detached};
use cribwork_types::keyspace::NOT_FOUND_CODE;
use cribwork_types::limits::{MESSAGE_BYTES_MAX, READ_PAGE_BYTES, WAIT_MAX};
use cribwork_types::{FeatureLevel, mutant};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use prost::Message;
use tonic::{Code, Request, Response, Status};

use super::clients::{Clients, Scoped};
use super::failure::{Coded, failure};
use super::origin::{TOO_OLD, check_origin, too_old};
use super::rights::{Coordinated, Keys, has_newer_action};
use super::waiters::Waiters;
use crate::api::http::NodeHandle;

/// The memory of a call besides its request.
const CALL_BYTES: usize = 12 << 10;
/// This many bytes count as one more request against a quota, as in the key-value service.
const QUOTA_BYTES: f64 = 4096.0;
/// A `Wait` leaves a tenth of its caller's time for the response, but at most this.
const WAIT_MARGIN_MAX: Duration = Duration::from_secs(1);

type Running<'c, R> = BoxFuture<'c, Result<R, ServerError>>;

pub(in crate::api) struct CoordinatorService {
    node: NodeHandle,
    clients: Arc<Clients>,
    admission: Arc<Admission>,
    drain: Drain,
    waiters: Waiters,
}

/// Who makes a call.
struct Call {
    /// Its name in the audit log.
    path: &'static str,
    tenant: Option<Tenant>,
    requester: Requester,
}

impl Call {
    fn is_restricted(&self) -> bool {
        self.tenant.as_ref().is_some_and(|it| it.restriction().is_some())
    }

    fn failure(&self, error: ClientError) -> ServerError {
        failure(error, self.is_restricted())
    }
}

/// True for the refusals that follow if a keyspace is no longer the one that this node knows by its name.
fn may_be_stale<T>(outcome: &Result<T, ServerError>) -> bool {
    matches!(outcome, Err(ServerError::Remote { grpc, code, .. })
        if code == NOT_FOUND_CODE || *grpc == Code::PermissionDenied)
}

impl CoordinatorService {
    pub(in crate::api) fn server(
        node: NodeHandle,
        clients: Arc<Clients>,
        admission: Arc<Admission>,
        drain: Drain,
    ) -> Coded<CoordinatorServer<Self>> {
        let service = Self { node, clients, admission, drain, waiters: Waiters::default() };
        Coded(CoordinatorServer::new(service).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Checks the caller's rate, and runs the request. It runs again if its keyspace has been replaced.
    async fn serve<Q: Coordinated, R: Message>(
        &self,
        path: &'static str,
        request: Request<Q>,
        run: for<'c> fn(&'c Self, &'c mut Call, Q) -> Running<'c, R>,
    ) -> Result<Response<R>, Status> {
        let tenant = request.extensions().get::<Caller>().and_then(Caller::tenant);
        let requester = self.admission.requester(request.extensions());
        let mut call = Call { path, tenant, requester };
        let request = request.into_inner();
        self.node.identity()?;
        if let Some(tenant) = &call.tenant {
            tenant.check(path, |_| Ok(())).map_err(ServerError::from)?;
            let now = self.node.runtime().now();
            tenant.check_rate(Work::Ordinary, now).map_err(ServerError::from)?;
        }
        self.charge(&call, 1 + request.spans(), request.encoded_len());
        // A call counts once, however often it is admitted. The port counts the response.
        call.requester.sender.count(1, request.encoded_len());
        let again = (!request.keyspace().is_empty()).then(|| request.clone());
        let mut outcome = run(self, &mut call, request).await;
        if let Some(request) = again.filter(|_| may_be_stale(&outcome))
            && self.clients.forget_if_replaced(request.keyspace()).await?
        {
            outcome = run(self, &mut call, request).await;
        }
        let response = outcome?;
        self.charge(&call, 0, response.encoded_len());
        Ok(Response::new(response))
    }

    fn charge(&self, call: &Call, requests: usize, bytes: usize) {
        if let Some(tenant) = &call.tenant {
            let cost = requests as f64 + bytes as f64 / QUOTA_BYTES;
            tenant.charge(Work::Ordinary, self.node.runtime().now(), cost);
        }
    }

    /// Refuses `what` while an older node could get it wrong. It would ignore the receipt of a `Commit`, for example.
    fn check_level(&self, needed: FeatureLevel, what: &str) -> Result<(), ServerError> {
        let level = self.node.feature_level()?;
        if level >= Some(needed) || mutant!("commit-before-level") {
            return Ok(());
        }
        Err(ServerError::Remote {
            // A node that has just joined learns the level with its next heartbeat.
            grpc: if level.is_some() { Code::FailedPrecondition } else { Code::Unavailable },
            code: "CW-SERVER-NOT-AGREED".to_owned(),
            message: format!("{what} cannot be used until all nodes support it"),
            hint: "upgrade all nodes, and turn the setting hold_features off".to_owned(),
        })
    }

    /// Checks the rights, and waits for the request's turn. The client ends its work at the caller's deadline.
    async fn admit(
        &self,
        call: &mut Call,
        request: &impl Coordinated,
    ) -> Result<(Scoped, Permit), ServerError> {
        if !request.keyspace().is_empty() {
            self.check_level(FeatureLevel::SAFEGUARDS, "a keyspace in this call")?;
        }
        let Scoped { client, prefix, created_at } = self.clients.get(request.keyspace()).await?;
        if let Some(tenant) = &mut call.tenant {
            tenant.set_scope(if prefix.is_some() { Scope::Keyspace } else { Scope::V1 });
            tenant.check(call.path, |rights| request.check(&Keys { rights, prefix }))?;
        }
        if (1..created_at).contains(&request.read_ts()) && !mutant!("commit-crosses-keyspaces") {
            let why = "the keyspace was created after the transaction's read_ts";
            return Err(too_old(why.to_owned()));
        }
        let bytes = CALL_BYTES + request.encoded_len() + request.memory();
        let permit = self.admission.admit_uncounted(&call.requester, request.lane(), bytes).await?;
        if request.read_ts() != 0 {
            Box::pin(check_origin(self.node.placement()?, request, prefix)).await?;
        }
        let left = call.requester.deadline.map(|it| it.saturating_sub(self.node.runtime().now()));
        Ok((Scoped { client: client.within(left), prefix, created_at }, permit))
    }

    async fn run_read(
        &self,
        call: &mut Call,
        request: ReadRequest,
    ) -> Result<ReadResponse, ServerError> {
        // No store would tell that the keyspace is gone.
        if request.keys.is_empty() && request.scans.is_empty() {
            self.clients.forget_if_replaced(&request.keyspace).await?;
        }
        let (Scoped { client, prefix, .. }, permit) = self.admit(call, &request).await?;
        // The port charges the response. While callers do not take theirs, no further ones are read.
        if !self.admission.responses().admits(request.memory(), request.memory()) {
            drop(
                Box::pin(self.admission.reserve_response(&call.requester, READ_PAGE_BYTES)).await?,
            );
        }
        let level = self.node.feature_level()?.unwrap_or_default();
        let (response, fetched) = coordinator::read(&client, request, level)
            .await
            .map_err(|error| call.failure(error))?;
        self.charge(call, 0, fetched.saturating_sub(response.encoded_len()));
        permit.finish();
        let keyspace_prefix = prefix.map(|it| it.add_to(&[])).unwrap_or_default();
        Ok(ReadResponse { keyspace_prefix, ..response })
    }

    /// Runs a transaction that outlives a cancelled call, and keeps its permit until it ends. While it waits for other
    /// transactions, another call gets its place in the window. A planned stop waits for it, and for the removal of its
    /// locks.
    async fn run_to_end<T: Send + 'static>(
        &self,
        call: &Call,
        client: Client,
        permit: Permit,
        work: impl for<'w> FnOnce(&'w Client, OnWait<'w>) -> BoxFuture<'w, Result<T, ClientError>>
        + Send
        + 'static,
    ) -> Result<T, ServerError> {
        let runtime = self.node.runtime().clone();
        let begun = self.drain.begun.clone();
        let token = self.drain.requests.token();
        let work = Box::pin(async move {
            let permit = Mutex::new(permit);
            let outcome = work(&client, &|| permit.lock().wait_for_others()).await;
            if outcome.is_ok() {
                permit.into_inner().finish();
            }
            if begun.is_cancelled() {
                runtime.spawn(Box::pin(async move {
                    client.wait_for_cleanup().await;
                    drop(token);
                }));
            }
            Ok(outcome)
        });
        let stopped = |error: ServerError| {
            Err(ClientError::Unknown { what: "the transaction", why: error.to_string() })
        };
        let outcome = detached(&**self.node.runtime(), work).await.unwrap_or_else(stopped);
        outcome.map_err(|error| call.failure(error))
    }

    async fn run_commit(
        &self,
        call: &mut Call,
        request: CommitRequest,
    ) -> Result<CommitResponse, ServerError> {
        self.check_level(FeatureLevel::SAFEGUARDS, "Commit")?;
        if has_newer_action(&request.changes) {
            self.check_level(FeatureLevel::APPLICATIONS, "expiry, a log or a condition")?;
        }
        let (Scoped { client, prefix, .. }, permit) = self.admit(call, &request).await?;
        // Only a run with a ticket can reserve its reads.
        let restriction = call.tenant.as_ref().and_then(Tenant::restriction);
        let may_write_reads =
            restriction.filter(|_| request.ticket.is_some()).is_none_or(|rights| {
                Keys { rights, prefix }.check_reads(Access::Write, &request).is_ok()
            });
        let commit = self.run_to_end(call, client, permit, move |client, on_wait| {
            let caller = coordinator::Caller { may_write_reads, on_wait };
            Box::pin(coordinator::commit(client, request, caller))
        });
        commit.await
    }

    async fn run_apply(
        &self,
        call: &mut Call,
        request: ApplyRequest,
    ) -> Result<ApplyResponse, ServerError> {
        if let Some(read) = as_read(&request) {
            let count = read.keys.len();
            let response = Box::pin(self.run_read(call, read)).await?;
            // Otherwise the values exceed one page, and a transaction may return as much from each range.
            if response.keys.len() == count {
                return Ok(read_response(response));
            }
        }
        if has_newer_action(&request.changes) || request.receipt_ttl_ms != 0 {
            self.check_level(FeatureLevel::APPLICATIONS, "expiry or a log")?;
        }
        let one_shot = one_shot_of(request.clone()).map_err(ServerError::Invalid)?;
        let (Scoped { client, .. }, permit) = self.admit(call, &request).await?;
        let apply = self.run_to_end(call, client, permit, move |client, on_wait| {
            Box::pin(async move { coordinator::apply(client, &one_shot, on_wait).await })
        });
        apply.await
    }

    /// Holds no permit while it waits. A planned stop ends it at once.
    async fn run_wait(
        &self,
        call: &mut Call,
        request: WaitRequest,
    ) -> Result<WaitResponse, ServerError> {
        self.check_level(FeatureLevel::APPLICATIONS, "Wait")?;
        let user = call.tenant.as_ref().map(|_| call.requester.sender.name().clone());
        let _place = self.waiters.enter(user, request.encoded_len() + request.memory())?;
        let client = match Box::pin(self.admit(call, &request)).await {
            Ok((scoped, _permit)) => scoped.client,
            Err(ServerError::Remote { code, .. }) if code == TOO_OLD => {
                return Ok(WaitResponse { changed: true, read_ts: 0 });
            }
            Err(error) => return Err(error),
        };
        let wanted =
            Some(Duration::from_millis(request.timeout_ms.into())).filter(|it| !it.is_zero());
        let left = call.requester.deadline.map(|it| it.saturating_sub(self.node.runtime().now()));
        let left = left.map(|left| left - (left / 10).min(WAIT_MARGIN_MAX));
        let limit = wanted.into_iter().chain(left).fold(WAIT_MAX, Duration::min);
        let unchanged = WaitResponse { changed: false, read_ts: request.read_ts };
        let waited =
            self.drain.begun.run_until_cancelled(coordinator::wait(&client, request, limit));
        waited.await.unwrap_or(Ok(unchanged)).map_err(|error| call.failure(error))
    }
}

#[tonic::async_trait]
impl Coordinator for CoordinatorService {
    async fn read(&self, request: Request<ReadRequest>) -> Result<Response<ReadResponse>, Status> {
        let path = "/cribwork.coordinator.Coordinator/Read";
        self.serve(path, request, |it, call, request| Box::pin(it.run_read(call, request))).await
    }

    async fn commit(
        &self,
        request: Request<CommitRequest>,
    ) -> Result<Response<CommitResponse>, Status> {
        let path = "/cribwork.coordinator.Coordinator/Commit";
        self.serve(path, request, |it, call, request| Box::pin(it.run_commit(call, request))).await
    }

    async fn apply(
        &self,
        request: Request<ApplyRequest>,
    ) -> Result<Response<ApplyResponse>, Status> {
        let path = "/cribwork.coordinator.Coordinator/Apply";
        self.serve(path, request, |it, call, request| Box::pin(it.run_apply(call, request))).await
    }

    async fn wait(&self, request: Request<WaitRequest>) -> Result<Response<WaitResponse>, Status> {
        let path = "/cribwork.coordinator.Coordinator/Wait";
        self.serve(path, request, |it, call, request| Box::pin(it.run_wait(call, request))).await
    }
}
