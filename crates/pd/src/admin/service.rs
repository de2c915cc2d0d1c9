//! The `Admin` service. Every call except `Init` runs on the placement leader.

use std::sync::Arc;
use std::time::Duration;

use cribwork_proto::cribwork::admin::admin_client::AdminClient;
use cribwork_proto::cribwork::admin::admin_server::Admin;
use cribwork_proto::cribwork::admin::{
    CompareReplicasRequest, ConfigRequest, ConfigResponse, DecommissionRequest, DrainRequest,
    ExplainRequest, ExplainResponse, GetRangeRequest, GetRangeResponse, InitRequest, InitResponse,
    MergeRequest, MoveReplicaRequest, NodesRequest, NodesResponse, Progress, RangesRequest,
    RangesResponse, ScatterRequest, Setting, SplitRequest, SplitResponse, StatusRequest,
    StatusResponse, TransferLeaderRequest, TransferLeaderResponse, VerifyRangeRequest,
    VerifyRangeResponse, explain_request,
};
use cribwork_rpc::ServerError;
use cribwork_types::{BoxFuture, RangeId, RuntimeExt, StoreId, limits};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::ranges::{self, range_info};
use super::status::{node_info, placement_view};
use crate::leader::{PlacementDriver, RangeSummary, encoded, forwarded, is_forwarded};

/// How long a split or a transfer waits for the directory: a split while its range is changing, and both for their result.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of a forwarded call: longer than any call takes on the leader.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(8);
/// Pause between two lookups in the directory.
const DIRECTORY_PAUSE: Duration = Duration::from_millis(25);

/// Bootstraps a cluster. The node implements this, because the placement group does not exist before that.
#[tonic::async_trait]
pub trait InitHook: Send + Sync + 'static {
    /// Bootstraps a cluster with `ranges` ranges.
    ///
    /// # Errors
    /// [`ServerError::AlreadyInitialised`], [`ServerError::InitRefused`], [`ServerError::InitUnfinished`].
    async fn init(&self, ranges: u32) -> Result<InitResponse, ServerError>;
}

/// A cluster setting that the receiving node serves itself, because a change involves more than the placement leader.
#[tonic::async_trait]
pub trait ExternalSetting: Send + Sync + 'static {
    /// Its name.
    fn key(&self) -> &'static str;

    /// Its value on this node.
    ///
    /// # Errors
    /// [`ServerError::Shutdown`].
    fn get(&self) -> Result<Setting, ServerError>;

    /// Changes it for the request that has the extensions `caller`.
    ///
    /// # Errors
    /// Why the change was refused or is incomplete.
    async fn set(&self, caller: &tonic::Extensions, value: &str) -> Result<(), ServerError>;
}

/// Serves `cribwork.admin.Admin` on any node.
#[derive(Clone)]
pub struct AdminService {
    driver: PlacementDriver,
    init: Arc<dyn InitHook>,
    external: Vec<Arc<dyn ExternalSetting>>,
}

type Call<R> = BoxFuture<Result<Response<R>, Status>>;

impl AdminService {
    /// Creates the service on top of the node's placement driver.
    pub fn new(driver: PlacementDriver, init: Arc<dyn InitHook>) -> Self {
        Self { driver, init, external: Vec::new() }
    }

    /// Adds a setting to those of the placement driver.
    pub fn with_setting(mut self, setting: Arc<dyn ExternalSetting>) -> Self {
        self.external.push(setting);
        self
    }

    async fn serve<Q, R>(
        &self,
        request: Request<Q>,
        local: impl Fn(Self, Q) -> BoxFuture<Result<R, ServerError>> + Send + Sync,
        remote: impl Fn(AdminClient<Channel>, Request<Q>) -> Call<R> + Send + Sync + Copy + 'static,
    ) -> Result<Response<R>, Status>
    where
        Q: Clone + Send + Sync + 'static,
        R: Send + 'static,
    {
        let was_forwarded = is_forwarded(&request);
        let query = request.into_inner();
        let remote_call = |address: String| -> BoxFuture<Result<R, ServerError>> {
            let (driver, query) = (self.driver.clone(), query.clone());
            Box::pin(async move {
                let channel = driver.parts().peers.channel(&address).await?;
                let client =
                    AdminClient::new(channel).max_decoding_message_size(limits::MESSAGE_BYTES_MAX);
                Ok(remote(client, forwarded(driver.cluster(), query)).await?.into_inner())
            })
        };
        let response = {
            let here = || local(self.clone(), query.clone());
            self.driver.route_command(was_forwarded, FORWARD_TIMEOUT, here, remote_call).await?
        };
        Ok(Response::new(response))
    }

    /// Splits at a user key: finds the range and asks its leader, retrying while the range is changing.
    async fn split_here(&self, key: &[u8]) -> Result<SplitResponse, ServerError> {
        if key.len() > limits::KEY_BYTES_MAX {
            let (length, max) = (key.len(), limits::KEY_BYTES_MAX);
            let why = format!("the key has {length} bytes, at most {max} are allowed");
            return Err(ServerError::Invalid(why));
        }
        let bound = encoded(key);
        crate::api::check_split_bound(&bound)?;
        let runtime = &self.driver.parts().runtime;
        let deadline = runtime.now() + DIRECTORY_TIMEOUT;
        let split = loop {
            let row = match self.driver.range_of(&bound) {
                Err(ServerError::DirectoryGap) if runtime.now() < deadline => {
                    runtime.sleep(DIRECTORY_PAUSE).await;
                    continue;
                }
                found => found?,
            };
            if row.descriptor.span.start == bound {
                let id = row.descriptor.id;
                let why = format!("range {id} already starts at this key");
                return Err(ServerError::Invalid(why));
            }
            match self.driver.request_split(&row, bound.clone()).await {
                Err(error) if error.is_transient() && runtime.now() < deadline => {
                    runtime.sleep(DIRECTORY_PAUSE).await;
                }
                result => break result?,
            }
        };
        for half in split.left.iter().chain(&split.right) {
            let is_split = |row: &RangeSummary| row.descriptor.epoch.version >= half.version;
            self.await_listed(RangeId(half.id), deadline, is_split).await;
        }
        Ok(split)
    }

    /// Waits until the directory shows a change to `range`, so that the caller's next request finds it. The directory
    /// learns of it with a heartbeat. The change is made, so neither the deadline nor a new placement leader is an error.
    async fn await_listed(
        &self,
        range: RangeId,
        deadline: Duration,
        is_changed: impl Fn(&RangeSummary) -> bool,
    ) {
        let runtime = &self.driver.parts().runtime;
        let is_missing = |row: Option<RangeSummary>| !row.is_some_and(|row| is_changed(&row));
        while runtime.now() < deadline && self.driver.range_by_id(range).is_ok_and(is_missing) {
            runtime.sleep(DIRECTORY_PAUSE).await;
        }
    }

    /// Asks a range's leader to run a consistency check.
    async fn verify_here(&self, range: RangeId) -> Result<VerifyRangeResponse, ServerError> {
        let missing = || ServerError::NotFound(format!("range {range}"));
        let row = self.driver.range_by_id(range)?.ok_or_else(missing)?;
        let leaderless = cribwork_multiraft::RaftError::NotLeader { range, leader: None };
        let leader = row.leader.ok_or(leaderless)?;
        let parts = self.driver.parts();
        let unknown = || ServerError::NotFound(format!("store {}", leader.store));
        let address = parts.addresses.get(leader.store).ok_or_else(unknown)?.address;
        let mut client = parts.peers.node_client(&address).await?;
        let (cluster_id, range) = (self.driver.cluster().get(), range.get());
        let request = CompareReplicasRequest { cluster_id, range };
        Ok(client.compare_replicas(forwarded(self.driver.cluster(), request)).await?.into_inner())
    }

    async fn transfer_here(&self, range: RangeId, to: StoreId) -> Result<(), ServerError> {
        let missing = || ServerError::NotFound(format!("range {range}"));
        let row = self.driver.range_by_id(range)?.ok_or_else(missing)?;
        if row.descriptor.replica_on(to).is_none() {
            let why = format!("store {to} holds no replica of range {range}");
            return Err(ServerError::Invalid(why));
        }
        let leaderless = cribwork_multiraft::RaftError::NotLeader { range, leader: None };
        let leader = row.leader.ok_or(leaderless)?;
        if leader.store == to {
            return Ok(());
        }
        let deadline = self.driver.parts().runtime.now() + DIRECTORY_TIMEOUT;
        self.driver.request_transfer(range, leader.store, to).await?;
        let has_moved = |row: &RangeSummary| row.leader.is_some_and(|it| it.store != leader.store);
        self.await_listed(range, deadline, has_moved).await;
        Ok(())
    }
}

/// Forwards a call to the leader's `Admin` service.
macro_rules! remote {
    ($method:ident) => {
        |mut client, request| Box::pin(async move { client.$method(request).await })
    };
}

/// Serves a call from this node's state.
macro_rules! local {
    (|$it:ident, $query:ident: $type:ty| $body:expr) => {
        |$it: Self, $query: $type| -> BoxFuture<_> { Box::pin(async move { $body }) }
    };
}

#[tonic::async_trait]
impl Admin for AdminService {
    async fn init(&self, request: Request<InitRequest>) -> Result<Response<InitResponse>, Status> {
        Ok(Response::new(self.init.init(request.into_inner().ranges).await?))
    }

    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        let local = local!(|it, _query: StatusRequest| {
            it.driver.await_heartbeats().await;
            Ok(placement_view(&it.driver)?.status)
        });
        self.serve(request, local, remote!(status)).await
    }

    async fn nodes(
        &self,
        request: Request<NodesRequest>,
    ) -> Result<Response<NodesResponse>, Status> {
        let local = local!(|it, _query: NodesRequest| {
            it.driver.await_heartbeats().await;
            let nodes = it.driver.stores()?.into_iter().map(node_info).collect();
            Ok(NodesResponse { nodes })
        });
        self.serve(request, local, remote!(nodes)).await
    }

    async fn ranges(
        &self,
        request: Request<RangesRequest>,
    ) -> Result<Response<RangesResponse>, Status> {
        let local = local!(|it, query: RangesRequest| {
            it.driver.await_heartbeats().await;
            ranges::page(&it.driver, query).await
        });
        self.serve(request, local, remote!(ranges)).await
    }

    async fn get_range(
        &self,
        request: Request<GetRangeRequest>,
    ) -> Result<Response<GetRangeResponse>, Status> {
        let local = local!(|it, query: GetRangeRequest| {
            let row = it.driver.range_by_id(RangeId(query.id))?;
            Ok(GetRangeResponse { range: row.as_ref().map(range_info) })
        });
        self.serve(request, local, remote!(get_range)).await
    }

    async fn split(
        &self,
        request: Request<SplitRequest>,
    ) -> Result<Response<SplitResponse>, Status> {
        let local = local!(|it, query: SplitRequest| it.split_here(&query.key).await);
        self.serve(request, local, remote!(split)).await
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> Result<Response<TransferLeaderResponse>, Status> {
        let local = local!(|it, query: TransferLeaderRequest| {
            it.transfer_here(RangeId(query.range), StoreId(query.store)).await?;
            Ok(TransferLeaderResponse {})
        });
        self.serve(request, local, remote!(transfer_leader)).await
    }

    async fn move_replica(
        &self,
        request: Request<MoveReplicaRequest>,
    ) -> Result<Response<Progress>, Status> {
        let local = local!(|it, query: MoveReplicaRequest| {
            it.driver.await_heartbeats().await;
            it.driver.move_replica(&query)
        });
        self.serve(request, local, remote!(move_replica)).await
    }

    async fn merge(&self, request: Request<MergeRequest>) -> Result<Response<Progress>, Status> {
        let local = local!(|it, query: MergeRequest| {
            it.driver.await_heartbeats().await;
            it.driver.merge(&query)
        });
        self.serve(request, local, remote!(merge)).await
    }

    async fn scatter(
        &self,
        request: Request<ScatterRequest>,
    ) -> Result<Response<Progress>, Status> {
        let local = local!(|it, query: ScatterRequest| {
            it.driver.await_heartbeats().await;
            it.driver.scatter(&query)
        });
        self.serve(request, local, remote!(scatter)).await
    }

    async fn drain(&self, request: Request<DrainRequest>) -> Result<Response<Progress>, Status> {
        let local = local!(|it, query: DrainRequest| {
            it.driver.drain(StoreId(query.store), query.undo).await
        });
        self.serve(request, local, remote!(drain)).await
    }

    async fn decommission(
        &self,
        request: Request<DecommissionRequest>,
    ) -> Result<Response<Progress>, Status> {
        let local = local!(|it, query: DecommissionRequest| {
            it.driver.decommission(StoreId(query.store)).await
        });
        self.serve(request, local, remote!(decommission)).await
    }

    async fn explain(
        &self,
        request: Request<ExplainRequest>,
    ) -> Result<Response<ExplainResponse>, Status> {
        let local = local!(|it, query: ExplainRequest| {
            it.driver.await_heartbeats().await;
            // It waits for a running pass, and runs the schedulers itself.
            let (runtime, driver) = (&it.driver.parts().runtime, it.driver.clone());
            let explain = move || match query.subject {
                Some(explain_request::Subject::Range(id)) => driver.explain_range(RangeId(id)),
                Some(explain_request::Subject::Store(id)) => driver.explain_store(StoreId(id)),
                None => Err(ServerError::Invalid("name a range or a store to explain".to_owned())),
            };
            runtime.blocking(explain).await
        });
        self.serve(request, local, remote!(explain)).await
    }

    async fn config(
        &self,
        request: Request<ConfigRequest>,
    ) -> Result<Response<ConfigResponse>, Status> {
        let local = local!(|it, query: ConfigRequest| {
            let settings = it.driver.config(&query.key, query.value.as_deref()).await?;
            Ok(ConfigResponse { settings })
        });
        let external = if is_forwarded(&request) { &[] } else { &self.external[..] };
        let ConfigRequest { key, value } = request.get_ref();
        if let Some(external) = external.iter().find(|it| key.trim().eq_ignore_ascii_case(it.key()))
        {
            if let Some(value) = value {
                external.set(request.extensions(), value).await?;
            }
            return Ok(Response::new(ConfigResponse { settings: vec![external.get()?] }));
        }
        let listed = external.iter().filter(|_| key.is_empty()).map(|it| it.get());
        let listed = listed.collect::<Result<Vec<_>, _>>()?;
        let mut response = self.serve(request, local, remote!(config)).await?;
        response.get_mut().settings.extend(listed);
        Ok(response)
    }

    async fn verify_range(
        &self,
        request: Request<VerifyRangeRequest>,
    ) -> Result<Response<VerifyRangeResponse>, Status> {
        let local =
            local!(|it, query: VerifyRangeRequest| it.verify_here(RangeId(query.range)).await);
        self.serve(request, local, remote!(verify_range)).await
    }
}
