//! The `PD` service: routes each call to the placement leader and checks the cluster id.

use cribwork_placement::IdKind;
use cribwork_proto::pdpb::pd_client::PdClient;
use cribwork_proto::pdpb::{self, pd_server::Pd};
use cribwork_rpc::ServerError;
use cribwork_rpc::dialect::Dialect;
use cribwork_types::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use super::splits::split;
use super::{gc, lookups, responses};
use crate::leader::{PlacementDriver, forwarded, is_forwarded};

/// Serves `pdpb.PD` on any node.
#[derive(Clone)]
pub struct PdService {
    pub(super) driver: PlacementDriver,
}

impl PdService {
    /// The service for keyspaces on the same node.
    #[doc(hidden)]
    pub fn keyspace_service(&self) -> super::KeyspaceService {
        super::KeyspaceService::new(self.driver.clone())
    }

    /// Creates the service on top of the node's placement driver.
    pub fn new(driver: PlacementDriver) -> Self {
        Self { driver }
    }

    /// Serves `request` locally if this node is the placement leader, and forwards it otherwise.
    async fn serve<Q, R>(
        &self,
        request: Request<Q>,
        local: impl Fn(Self, Q) -> BoxFuture<Result<R, ServerError>> + Send + Sync,
        remote: impl Fn(PdClient<Channel>, Request<Q>) -> Call<R> + Send + Sync + Copy + 'static,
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
                let client = driver.parts().peers.pd_client(&address).await?;
                Ok(remote(client, forwarded(driver.cluster(), query)).await?.into_inner())
            })
        };
        let response = {
            let here = || local(self.clone(), query.clone());
            self.driver.route(was_forwarded, here, remote_call).await?
        };
        Ok(Response::new(response))
    }

    /// Serves one message of a `QueryRegion` stream.
    async fn query_once(
        &self,
        query: pdpb::QueryRegionRequest,
        was_forwarded: bool,
    ) -> Result<pdpb::QueryRegionResponse, Status> {
        // Fail with a status: after an error header, the client would still index the response's empty lists.
        if let Some(theirs) = self.is_foreign(&query.header) {
            return Err(Status::failed_precondition(responses::cluster_mismatch(
                &self.driver,
                theirs,
            )));
        }
        let request = if was_forwarded {
            forwarded(self.driver.cluster(), query)
        } else {
            Request::new(query)
        };
        let local = |it: Self, query| -> BoxFuture<_> {
            Box::pin(async move { lookups::query(&it.driver, &query) })
        };
        let remote = |mut client: PdClient<Channel>,
                      request: Request<pdpb::QueryRegionRequest>|
         -> Call<_> {
            Box::pin(async move {
                let mut responses =
                    client.query_region(request.map(tokio_stream::once)).await?.into_inner();
                let ended = || Status::unavailable("the placement leader ended the stream");
                responses.message().await?.map(Response::new).ok_or_else(ended)
            })
        };
        Ok(self.serve(request, local, remote).await?.into_inner())
    }

    /// The cluster id in the header, if it is that of another cluster.
    fn is_foreign(&self, header: &Option<pdpb::RequestHeader>) -> Option<u64> {
        let theirs = header.as_ref().map_or(0, |header| header.cluster_id);
        (theirs != 0 && theirs != self.driver.cluster().get()).then_some(theirs)
    }
}

type Call<R> = BoxFuture<Result<Response<R>, Status>>;

/// Responds to a request for another cluster with an error in the header, as PD does.
macro_rules! own_cluster {
    ($self:ident, $request:ident, $response:ident) => {
        if let Some(theirs) = $self.is_foreign(&$request.get_ref().header) {
            let header = responses::wrong_cluster(&$self.driver, theirs);
            return Ok(Response::new(pdpb::$response { header, ..Default::default() }));
        }
    };
}

/// A lookup whose header names the view of its client.
macro_rules! with_view {
    ($request:ident) => {{
        let mut request = $request;
        let view = lookups::view_of_call(request.metadata());
        lookups::name_view(&mut request.get_mut().header, view);
        request
    }};
}

/// Forwards a call to the leader's `PD` service.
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
impl Pd for PdService {
    type TsoStream = BoxStream<'static, Result<pdpb::TsoResponse, Status>>;
    type QueryRegionStream = BoxStream<'static, Result<pdpb::QueryRegionResponse, Status>>;

    async fn get_cluster_info(
        &self,
        _: Request<pdpb::GetClusterInfoRequest>,
    ) -> Result<Response<pdpb::GetClusterInfoResponse>, Status> {
        Err(Status::unimplemented("GetClusterInfo: this server only supports PD mode"))
    }

    async fn get_members(
        &self,
        request: Request<pdpb::GetMembersRequest>,
    ) -> Result<Response<pdpb::GetMembersResponse>, Status> {
        own_cluster!(self, request, GetMembersResponse);
        // TiKV's clients keep using the first node that names a leader, so a partitioned node must not name one.
        if Dialect::of_call(request.metadata()).is_tikv() && responses::is_partitioned(&self.driver)
        {
            return Err(ServerError::NotPlacementLeader { leader: None }.status());
        }
        Ok(Response::new(responses::members(&self.driver, &request)))
    }

    async fn tso(
        &self,
        request: Request<Streaming<pdpb::TsoRequest>>,
    ) -> Result<Response<Self::TsoStream>, Status> {
        let was_forwarded = is_forwarded(&request);
        let stream = tso_stream(self.clone(), request.into_inner(), was_forwarded);
        Ok(Response::new(stream.boxed()))
    }

    async fn get_min_ts(
        &self,
        request: Request<pdpb::GetMinTsRequest>,
    ) -> Result<Response<pdpb::GetMinTsResponse>, Status> {
        own_cluster!(self, request, GetMinTsResponse);
        let ts = self.driver.serve_tso(1, is_forwarded(&request)).await?;
        let (header, timestamp) = (responses::header(&self.driver), Some(ts.into()));
        Ok(Response::new(pdpb::GetMinTsResponse { header, timestamp }))
    }

    async fn is_bootstrapped(
        &self,
        request: Request<pdpb::IsBootstrappedRequest>,
    ) -> Result<Response<pdpb::IsBootstrappedResponse>, Status> {
        own_cluster!(self, request, IsBootstrappedResponse);
        let header = responses::header(&self.driver);
        Ok(Response::new(pdpb::IsBootstrappedResponse { header, bootstrapped: true }))
    }

    async fn alloc_id(
        &self,
        request: Request<pdpb::AllocIdRequest>,
    ) -> Result<Response<pdpb::AllocIdResponse>, Status> {
        own_cluster!(self, request, AllocIdResponse);
        let id = self.driver.serve_alloc_ids(IdKind::Range, 1, is_forwarded(&request)).await?;
        Ok(Response::new(pdpb::AllocIdResponse { header: responses::header(&self.driver), id }))
    }

    async fn get_store(
        &self,
        request: Request<pdpb::GetStoreRequest>,
    ) -> Result<Response<pdpb::GetStoreResponse>, Status> {
        own_cluster!(self, request, GetStoreResponse);
        let local =
            local!(|it, q: pdpb::GetStoreRequest| responses::get_store(&it.driver, q.store_id));
        self.serve(request, local, remote!(get_store)).await
    }

    async fn get_all_stores(
        &self,
        request: Request<pdpb::GetAllStoresRequest>,
    ) -> Result<Response<pdpb::GetAllStoresResponse>, Status> {
        own_cluster!(self, request, GetAllStoresResponse);
        let local = local!(|it, asked: pdpb::GetAllStoresRequest| {
            responses::all_stores(&it.driver, asked.exclude_tombstone_stores)
        });
        self.serve(request, local, remote!(get_all_stores)).await
    }

    async fn get_region(
        &self,
        request: Request<pdpb::GetRegionRequest>,
    ) -> Result<Response<pdpb::GetRegionResponse>, Status> {
        own_cluster!(self, request, GetRegionResponse);
        let local = local!(|it, q: pdpb::GetRegionRequest| lookups::by_key(&it.driver, &q));
        self.serve(with_view!(request), local, remote!(get_region)).await
    }

    async fn get_prev_region(
        &self,
        request: Request<pdpb::GetRegionRequest>,
    ) -> Result<Response<pdpb::GetRegionResponse>, Status> {
        own_cluster!(self, request, GetRegionResponse);
        let local = local!(|it, q: pdpb::GetRegionRequest| lookups::previous(&it.driver, &q));
        self.serve(with_view!(request), local, remote!(get_prev_region)).await
    }

    async fn get_region_by_id(
        &self,
        request: Request<pdpb::GetRegionByIdRequest>,
    ) -> Result<Response<pdpb::GetRegionResponse>, Status> {
        own_cluster!(self, request, GetRegionResponse);
        let local = local!(|it, q: pdpb::GetRegionByIdRequest| lookups::by_id(&it.driver, &q));
        self.serve(with_view!(request), local, remote!(get_region_by_id)).await
    }

    async fn query_region(
        &self,
        request: Request<Streaming<pdpb::QueryRegionRequest>>,
    ) -> Result<Response<Self::QueryRegionStream>, Status> {
        let (service, was_forwarded) = (self.clone(), is_forwarded(&request));
        let view = lookups::view_of_call(request.metadata());
        let responses = request.into_inner().then(move |query| {
            let service = service.clone();
            async move {
                let mut query = query?;
                lookups::name_view(&mut query.header, view);
                service.query_once(query, was_forwarded).await
            }
        });
        Ok(Response::new(responses.boxed()))
    }

    async fn scan_regions(
        &self,
        request: Request<pdpb::ScanRegionsRequest>,
    ) -> Result<Response<pdpb::ScanRegionsResponse>, Status> {
        own_cluster!(self, request, ScanRegionsResponse);
        let local = local!(|it, q: pdpb::ScanRegionsRequest| lookups::scan(&it.driver, &q));
        self.serve(with_view!(request), local, remote!(scan_regions)).await
    }

    async fn batch_scan_regions(
        &self,
        request: Request<pdpb::BatchScanRegionsRequest>,
    ) -> Result<Response<pdpb::BatchScanRegionsResponse>, Status> {
        own_cluster!(self, request, BatchScanRegionsResponse);
        let local =
            local!(|it, q: pdpb::BatchScanRegionsRequest| lookups::batch_scan(&it.driver, &q));
        self.serve(with_view!(request), local, remote!(batch_scan_regions)).await
    }

    async fn scatter_region(
        &self,
        request: Request<pdpb::ScatterRegionRequest>,
    ) -> Result<Response<pdpb::ScatterRegionResponse>, Status> {
        own_cluster!(self, request, ScatterRegionResponse);
        let local =
            local!(|it, q: pdpb::ScatterRegionRequest| responses::scatter_region(&it.driver, &q));
        self.serve(request, local, remote!(scatter_region)).await
    }

    async fn get_operator(
        &self,
        request: Request<pdpb::GetOperatorRequest>,
    ) -> Result<Response<pdpb::GetOperatorResponse>, Status> {
        own_cluster!(self, request, GetOperatorResponse);
        let local = local!(|it, q: pdpb::GetOperatorRequest| responses::get_operator(
            &it.driver,
            q.region_id
        ));
        self.serve(request, local, remote!(get_operator)).await
    }

    async fn get_cluster_config(
        &self,
        request: Request<pdpb::GetClusterConfigRequest>,
    ) -> Result<Response<pdpb::GetClusterConfigResponse>, Status> {
        own_cluster!(self, request, GetClusterConfigResponse);
        let local =
            local!(|it, _q: pdpb::GetClusterConfigRequest| responses::cluster_config(&it.driver));
        self.serve(request, local, remote!(get_cluster_config)).await
    }

    async fn get_gc_safe_point(
        &self,
        request: Request<pdpb::GetGcSafePointRequest>,
    ) -> Result<Response<pdpb::GetGcSafePointResponse>, Status> {
        own_cluster!(self, request, GetGcSafePointResponse);
        let local = local!(|it, _q: pdpb::GetGcSafePointRequest| {
            let (header, safe_point) = (responses::header(&it.driver), it.driver.safe_point()?);
            Ok(pdpb::GetGcSafePointResponse { header, safe_point })
        });
        self.serve(request, local, remote!(get_gc_safe_point)).await
    }

    async fn get_gc_state(
        &self,
        request: Request<pdpb::GetGcStateRequest>,
    ) -> Result<Response<pdpb::GetGcStateResponse>, Status> {
        own_cluster!(self, request, GetGcStateResponse);
        let local = local!(|it, q: pdpb::GetGcStateRequest| {
            it.driver.note_gc_poll()?;
            let mut state = it.driver.gc_state()?;
            // There are no keyspaces, so the cluster's state applies to every scope.
            state.keyspace_scope = q.keyspace_scope;
            if q.exclude_gc_barriers {
                state.gc_barriers.clear();
            }
            Ok(pdpb::GetGcStateResponse {
                header: responses::header(&it.driver),
                gc_state: Some(state),
            })
        });
        self.serve(request, local, remote!(get_gc_state)).await
    }

    async fn get_all_keyspaces_gc_states(
        &self,
        request: Request<pdpb::GetAllKeyspacesGcStatesRequest>,
    ) -> Result<Response<pdpb::GetAllKeyspacesGcStatesResponse>, Status> {
        own_cluster!(self, request, GetAllKeyspacesGcStatesResponse);
        let local = local!(|it, q: pdpb::GetAllKeyspacesGcStatesRequest| {
            gc::all_states(&it.driver, q.exclude_gc_barriers)
        });
        self.serve(request, local, remote!(get_all_keyspaces_gc_states)).await
    }

    async fn advance_txn_safe_point(
        &self,
        request: Request<pdpb::AdvanceTxnSafePointRequest>,
    ) -> Result<Response<pdpb::AdvanceTxnSafePointResponse>, Status> {
        own_cluster!(self, request, AdvanceTxnSafePointResponse);
        let local = local!(|it, q: pdpb::AdvanceTxnSafePointRequest| {
            gc::advance_txn_safe_point(&it.driver, q.target).await
        });
        self.serve(request, local, remote!(advance_txn_safe_point)).await
    }

    async fn advance_gc_safe_point(
        &self,
        request: Request<pdpb::AdvanceGcSafePointRequest>,
    ) -> Result<Response<pdpb::AdvanceGcSafePointResponse>, Status> {
        own_cluster!(self, request, AdvanceGcSafePointResponse);
        let local = local!(|it, q: pdpb::AdvanceGcSafePointRequest| {
            gc::advance_gc_safe_point(&it.driver, q.target)
        });
        self.serve(request, local, remote!(advance_gc_safe_point)).await
    }

    async fn set_gc_barrier(
        &self,
        mut request: Request<pdpb::SetGcBarrierRequest>,
    ) -> Result<Response<pdpb::SetGcBarrierResponse>, Status> {
        own_cluster!(self, request, SetGcBarrierResponse);
        let prefix = gc::id_prefix(&request, request.get_ref().barrier_id.as_bytes());
        request.get_mut().barrier_id.insert_str(0, &prefix);
        let local = local!(|it, q: pdpb::SetGcBarrierRequest| {
            gc::set_barrier(&it.driver, q.barrier_id, q.barrier_ts, q.ttl_seconds).await
        });
        self.serve(request, local, remote!(set_gc_barrier)).await
    }

    async fn delete_gc_barrier(
        &self,
        mut request: Request<pdpb::DeleteGcBarrierRequest>,
    ) -> Result<Response<pdpb::DeleteGcBarrierResponse>, Status> {
        own_cluster!(self, request, DeleteGcBarrierResponse);
        let prefix = gc::id_prefix(&request, request.get_ref().barrier_id.as_bytes());
        request.get_mut().barrier_id.insert_str(0, &prefix);
        let local = local!(|it, q: pdpb::DeleteGcBarrierRequest| {
            gc::delete_barrier(&it.driver, q.barrier_id).await
        });
        self.serve(request, local, remote!(delete_gc_barrier)).await
    }

    async fn set_global_gc_barrier(
        &self,
        mut request: Request<pdpb::SetGlobalGcBarrierRequest>,
    ) -> Result<Response<pdpb::SetGcBarrierResponse>, Status> {
        own_cluster!(self, request, SetGcBarrierResponse);
        let prefix = gc::id_prefix(&request, request.get_ref().barrier_id.as_bytes());
        request.get_mut().barrier_id.insert_str(0, &prefix);
        let local = local!(|it, q: pdpb::SetGlobalGcBarrierRequest| {
            gc::set_barrier(&it.driver, q.barrier_id, q.barrier_ts, q.ttl_seconds).await
        });
        self.serve(request, local, remote!(set_global_gc_barrier)).await
    }

    async fn delete_global_gc_barrier(
        &self,
        mut request: Request<pdpb::DeleteGlobalGcBarrierRequest>,
    ) -> Result<Response<pdpb::DeleteGcBarrierResponse>, Status> {
        own_cluster!(self, request, DeleteGcBarrierResponse);
        let prefix = gc::id_prefix(&request, request.get_ref().barrier_id.as_bytes());
        request.get_mut().barrier_id.insert_str(0, &prefix);
        let local = local!(|it, q: pdpb::DeleteGlobalGcBarrierRequest| {
            gc::delete_barrier(&it.driver, q.barrier_id).await
        });
        self.serve(request, local, remote!(delete_global_gc_barrier)).await
    }

    async fn update_gc_safe_point(
        &self,
        request: Request<pdpb::UpdateGcSafePointRequest>,
    ) -> Result<Response<pdpb::UpdateGcSafePointResponse>, Status> {
        own_cluster!(self, request, UpdateGcSafePointResponse);
        let local = local!(|it, q: pdpb::UpdateGcSafePointRequest| {
            let new_safe_point = it.driver.advance_for_client(q.safe_point).await?;
            let header = responses::header(&it.driver);
            Ok(pdpb::UpdateGcSafePointResponse { header, new_safe_point })
        });
        self.serve(request, local, remote!(update_gc_safe_point)).await
    }

    async fn update_service_gc_safe_point(
        &self,
        mut request: Request<pdpb::UpdateServiceGcSafePointRequest>,
    ) -> Result<Response<pdpb::UpdateServiceGcSafePointResponse>, Status> {
        own_cluster!(self, request, UpdateServiceGcSafePointResponse);
        let prefix = gc::id_prefix(&request, &request.get_ref().service_id);
        let id = &mut request.get_mut().service_id;
        *id = [prefix.as_bytes(), id].concat().into();
        let local = local!(|it, q: pdpb::UpdateServiceGcSafePointRequest| {
            let (service_id, ttl) = (q.service_id, q.ttl);
            let point = it.driver.service_safe_point(service_id.clone(), ttl, q.safe_point);
            let (min_safe_point, header) = (point.await?, responses::header(&it.driver));
            Ok(pdpb::UpdateServiceGcSafePointResponse { header, service_id, ttl, min_safe_point })
        });
        self.serve(request, local, remote!(update_service_gc_safe_point)).await
    }

    async fn set_external_timestamp(
        &self,
        request: Request<pdpb::SetExternalTimestampRequest>,
    ) -> Result<Response<pdpb::SetExternalTimestampResponse>, Status> {
        if let Some(theirs) = self.is_foreign(&request.get_ref().header) {
            let header = responses::wrong_cluster(&self.driver, theirs);
            return Ok(Response::new(pdpb::SetExternalTimestampResponse { header }));
        }
        let local = local!(|it, q: pdpb::SetExternalTimestampRequest| {
            it.driver.set_external_ts(q.timestamp).await?;
            Ok(pdpb::SetExternalTimestampResponse { header: responses::header(&it.driver) })
        });
        self.serve(request, local, remote!(set_external_timestamp)).await
    }

    async fn get_external_timestamp(
        &self,
        request: Request<pdpb::GetExternalTimestampRequest>,
    ) -> Result<Response<pdpb::GetExternalTimestampResponse>, Status> {
        own_cluster!(self, request, GetExternalTimestampResponse);
        let local = local!(|it, _q: pdpb::GetExternalTimestampRequest| {
            let (header, timestamp) = (responses::header(&it.driver), it.driver.external_ts()?);
            Ok(pdpb::GetExternalTimestampResponse { header, timestamp })
        });
        self.serve(request, local, remote!(get_external_timestamp)).await
    }

    async fn split_regions(
        &self,
        request: Request<pdpb::SplitRegionsRequest>,
    ) -> Result<Response<pdpb::SplitRegionsResponse>, Status> {
        own_cluster!(self, request, SplitRegionsResponse);
        let done = split(&self.driver, request.into_inner().split_keys).await?;
        Ok(Response::new(pdpb::SplitRegionsResponse {
            header: responses::header(&self.driver),
            finished_percentage: done.percentage,
            regions_id: done.range_ids,
        }))
    }

    async fn split_and_scatter_regions(
        &self,
        request: Request<pdpb::SplitAndScatterRegionsRequest>,
    ) -> Result<Response<pdpb::SplitAndScatterRegionsResponse>, Status> {
        own_cluster!(self, request, SplitAndScatterRegionsResponse);
        let pdpb::SplitAndScatterRegionsRequest { split_keys, group, .. } = request.into_inner();
        let done = split(&self.driver, split_keys).await?;
        if !done.range_ids.is_empty() {
            let regions_id = done.range_ids.clone();
            let scatter = pdpb::ScatterRegionRequest { group, regions_id, ..Default::default() };
            self.scatter_region(Request::new(scatter)).await?;
        }
        Ok(Response::new(pdpb::SplitAndScatterRegionsResponse {
            header: responses::header(&self.driver),
            split_finished_percentage: done.percentage,
            scatter_finished_percentage: 100,
            regions_id: done.range_ids,
        }))
    }
}

/// Sends one response per request, in order.
fn tso_stream(
    service: PdService,
    requests: Streaming<pdpb::TsoRequest>,
    was_forwarded: bool,
) -> impl Stream<Item = Result<pdpb::TsoResponse, Status>> + Send + 'static {
    requests.then(move |request| {
        let service = service.clone();
        async move {
            let request = request?;
            let driver = &service.driver;
            if let Some(theirs) = service.is_foreign(&request.header) {
                let header = responses::wrong_cluster(driver, theirs);
                return Ok(pdpb::TsoResponse { header, ..Default::default() });
            }
            let last = driver.serve_tso(request.count, was_forwarded).await?;
            let (header, timestamp) = (responses::header(driver), Some(last.into()));
            Ok(pdpb::TsoResponse { header, count: request.count, timestamp })
        }
    })
}
