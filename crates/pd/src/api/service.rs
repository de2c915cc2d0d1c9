//! The `PD` service: routes each call to the placement leader and checks the cluster id.

use cribwork_placement::IdKind;
use cribwork_proto::pdpb::pd_client::PdClient;
use cribwork_proto::pdpb::{self, pd_server::Pd};
use cribwork_types::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use super::splits::split;
use super::{answers, gc};
use crate::place::{Place, forwarded, is_forwarded};
use cribwork_rpc::ServerError;
use cribwork_rpc::dialect::Dialect;

/// Serves `pdpb.PD` on any node.
#[derive(Clone)]
pub struct PdService {
    pub(super) place: Place,
}

impl PdService {
    /// Creates the service on top of the node's placement driver.
    pub fn new(place: Place) -> Self {
        Self { place }
    }

    /// Serves `request` locally if this node is the placement leader, and forwards it otherwise.
    async fn answer<Q, R>(
        &self,
        request: Request<Q>,
        local: impl Fn(Self, Q) -> BoxFuture<Result<R, ServerError>> + Send + Sync,
        remote: impl Fn(PdClient<Channel>, Request<Q>) -> Call<R> + Send + Sync + Copy + 'static,
    ) -> Result<Response<R>, Status>
    where
        Q: Clone + Send + Sync + 'static,
        R: Send + 'static,
    {
        let passed_on = is_forwarded(&request);
        let query = request.into_inner();
        let ask = |address: String| -> BoxFuture<Result<R, ServerError>> {
            let (place, query) = (self.place.clone(), query.clone());
            Box::pin(async move {
                let client = place.parts().peers.pd_client(&address).await?;
                Ok(remote(client, forwarded(query)).await?.into_inner())
            })
        };
        let answer = {
            let here = || local(self.clone(), query.clone());
            self.place.route(passed_on, here, ask).await?
        };
        Ok(Response::new(answer))
    }

    /// Serves one message of a `QueryRegion` stream.
    async fn query_once(
        &self,
        query: pdpb::QueryRegionRequest,
        passed_on: bool,
    ) -> Result<pdpb::QueryRegionResponse, Status> {
        // Fail with a status: after an error header, the client would still index the response's empty lists.
        if let Some(theirs) = self.is_foreign(&query.header) {
            return Err(Status::failed_precondition(answers::cluster_mismatch(
                &self.place,
                theirs,
            )));
        }
        let request = if passed_on { forwarded(query) } else { Request::new(query) };
        let local = |it: Self, query| -> BoxFuture<_> {
            Box::pin(async move { answers::query(&it.place, &query) })
        };
        let remote = |mut client: PdClient<Channel>,
                      request: Request<pdpb::QueryRegionRequest>|
         -> Call<_> {
            Box::pin(async move {
                let mut answers =
                    client.query_region(request.map(tokio_stream::once)).await?.into_inner();
                let ended = || Status::unavailable("the placement leader ended the stream");
                answers.message().await?.map(Response::new).ok_or_else(ended)
            })
        };
        Ok(self.answer(request, local, remote).await?.into_inner())
    }

    /// The cluster id in the header, if it is that of another cluster.
    fn is_foreign(&self, header: &Option<pdpb::RequestHeader>) -> Option<u64> {
        let theirs = header.as_ref().map_or(0, |header| header.cluster_id);
        (theirs != 0 && theirs != self.place.cluster().get()).then_some(theirs)
    }
}

type Call<R> = BoxFuture<Result<Response<R>, Status>>;

/// Responds to a request for another cluster with an error in the header, as PD does.
macro_rules! own_cluster {
    ($self:ident, $request:ident, $response:ident) => {
        if let Some(theirs) = $self.is_foreign(&$request.get_ref().header) {
            let header = answers::wrong_cluster(&$self.place, theirs);
            return Ok(Response::new(pdpb::$response { header, ..Default::default() }));
        }
    };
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
        if Dialect::of_call(request.metadata()).is_tikv() && answers::is_cut_off(&self.place) {
            return Err(ServerError::NotPlacementLeader { leader: None }.status());
        }
        Ok(Response::new(answers::members(&self.place)))
    }

    async fn tso(
        &self,
        request: Request<Streaming<pdpb::TsoRequest>>,
    ) -> Result<Response<Self::TsoStream>, Status> {
        let passed_on = is_forwarded(&request);
        let stream = tso_stream(self.clone(), request.into_inner(), passed_on);
        Ok(Response::new(stream.boxed()))
    }

    async fn get_min_ts(
        &self,
        request: Request<pdpb::GetMinTsRequest>,
    ) -> Result<Response<pdpb::GetMinTsResponse>, Status> {
        own_cluster!(self, request, GetMinTsResponse);
        let ts = self.place.serve_tso(1, is_forwarded(&request)).await?;
        let (header, timestamp) = (answers::header(&self.place), Some(ts.into()));
        Ok(Response::new(pdpb::GetMinTsResponse { header, timestamp }))
    }

    async fn is_bootstrapped(
        &self,
        request: Request<pdpb::IsBootstrappedRequest>,
    ) -> Result<Response<pdpb::IsBootstrappedResponse>, Status> {
        own_cluster!(self, request, IsBootstrappedResponse);
        let header = answers::header(&self.place);
        Ok(Response::new(pdpb::IsBootstrappedResponse { header, bootstrapped: true }))
    }

    async fn alloc_id(
        &self,
        request: Request<pdpb::AllocIdRequest>,
    ) -> Result<Response<pdpb::AllocIdResponse>, Status> {
        own_cluster!(self, request, AllocIdResponse);
        let id = self.place.serve_alloc_ids(IdKind::Range, 1, is_forwarded(&request)).await?;
        Ok(Response::new(pdpb::AllocIdResponse { header: answers::header(&self.place), id }))
    }

    async fn get_store(
        &self,
        request: Request<pdpb::GetStoreRequest>,
    ) -> Result<Response<pdpb::GetStoreResponse>, Status> {
        own_cluster!(self, request, GetStoreResponse);
        let local =
            local!(|it, q: pdpb::GetStoreRequest| answers::get_store(&it.place, q.store_id));
        self.answer(request, local, remote!(get_store)).await
    }

    async fn get_all_stores(
        &self,
        request: Request<pdpb::GetAllStoresRequest>,
    ) -> Result<Response<pdpb::GetAllStoresResponse>, Status> {
        own_cluster!(self, request, GetAllStoresResponse);
        let local = local!(|it, asked: pdpb::GetAllStoresRequest| {
            answers::all_stores(&it.place, asked.exclude_tombstone_stores)
        });
        self.answer(request, local, remote!(get_all_stores)).await
    }

    async fn get_region(
        &self,
        request: Request<pdpb::GetRegionRequest>,
    ) -> Result<Response<pdpb::GetRegionResponse>, Status> {
        own_cluster!(self, request, GetRegionResponse);
        let local = local!(|it, q: pdpb::GetRegionRequest| {
            Ok(answers::one(&it.place, Some(it.place.range_of(&q.region_key)?)))
        });
        self.answer(request, local, remote!(get_region)).await
    }

    async fn get_prev_region(
        &self,
        request: Request<pdpb::GetRegionRequest>,
    ) -> Result<Response<pdpb::GetRegionResponse>, Status> {
        own_cluster!(self, request, GetRegionResponse);
        let local = local!(|it, q: pdpb::GetRegionRequest| {
            Ok(answers::one(&it.place, it.place.range_before(&q.region_key)?))
        });
        self.answer(request, local, remote!(get_prev_region)).await
    }

    async fn get_region_by_id(
        &self,
        request: Request<pdpb::GetRegionByIdRequest>,
    ) -> Result<Response<pdpb::GetRegionResponse>, Status> {
        own_cluster!(self, request, GetRegionResponse);
        let local =
            local!(|it, q: pdpb::GetRegionByIdRequest| answers::by_id(&it.place, q.region_id));
        self.answer(request, local, remote!(get_region_by_id)).await
    }

    async fn query_region(
        &self,
        request: Request<Streaming<pdpb::QueryRegionRequest>>,
    ) -> Result<Response<Self::QueryRegionStream>, Status> {
        let (service, passed_on) = (self.clone(), is_forwarded(&request));
        let answers = request.into_inner().then(move |query| {
            let service = service.clone();
            async move { service.query_once(query?, passed_on).await }
        });
        Ok(Response::new(answers.boxed()))
    }

    async fn scan_regions(
        &self,
        request: Request<pdpb::ScanRegionsRequest>,
    ) -> Result<Response<pdpb::ScanRegionsResponse>, Status> {
        own_cluster!(self, request, ScanRegionsResponse);
        let local = local!(|it, q: pdpb::ScanRegionsRequest| answers::scan(&it.place, &q));
        self.answer(request, local, remote!(scan_regions)).await
    }

    async fn batch_scan_regions(
        &self,
        request: Request<pdpb::BatchScanRegionsRequest>,
    ) -> Result<Response<pdpb::BatchScanRegionsResponse>, Status> {
        own_cluster!(self, request, BatchScanRegionsResponse);
        let local =
            local!(|it, q: pdpb::BatchScanRegionsRequest| answers::batch_scan(&it.place, &q));
        self.answer(request, local, remote!(batch_scan_regions)).await
    }

    async fn scatter_region(
        &self,
        request: Request<pdpb::ScatterRegionRequest>,
    ) -> Result<Response<pdpb::ScatterRegionResponse>, Status> {
        own_cluster!(self, request, ScatterRegionResponse);
        let local =
            local!(|it, q: pdpb::ScatterRegionRequest| answers::scatter_region(&it.place, &q));
        self.answer(request, local, remote!(scatter_region)).await
    }

    async fn get_operator(
        &self,
        request: Request<pdpb::GetOperatorRequest>,
    ) -> Result<Response<pdpb::GetOperatorResponse>, Status> {
        own_cluster!(self, request, GetOperatorResponse);
        let local =
            local!(|it, q: pdpb::GetOperatorRequest| answers::get_operator(&it.place, q.region_id));
        self.answer(request, local, remote!(get_operator)).await
    }

    async fn get_cluster_config(
        &self,
        request: Request<pdpb::GetClusterConfigRequest>,
    ) -> Result<Response<pdpb::GetClusterConfigResponse>, Status> {
        own_cluster!(self, request, GetClusterConfigResponse);
        let local =
            local!(|it, _q: pdpb::GetClusterConfigRequest| answers::cluster_config(&it.place));
        self.answer(request, local, remote!(get_cluster_config)).await
    }

    async fn get_gc_safe_point(
        &self,
        request: Request<pdpb::GetGcSafePointRequest>,
    ) -> Result<Response<pdpb::GetGcSafePointResponse>, Status> {
        own_cluster!(self, request, GetGcSafePointResponse);
        let local = local!(|it, _q: pdpb::GetGcSafePointRequest| {
            let (header, safe_point) = (answers::header(&it.place), it.place.safe_point()?);
            Ok(pdpb::GetGcSafePointResponse { header, safe_point })
        });
        self.answer(request, local, remote!(get_gc_safe_point)).await
    }

    async fn get_gc_state(
        &self,
        request: Request<pdpb::GetGcStateRequest>,
    ) -> Result<Response<pdpb::GetGcStateResponse>, Status> {
        own_cluster!(self, request, GetGcStateResponse);
        let local = local!(|it, q: pdpb::GetGcStateRequest| {
            it.place.note_gc_poll()?;
            let mut state = it.place.gc_state()?;
            // There are no keyspaces, so the cluster's state applies to every scope.
            state.keyspace_scope = q.keyspace_scope;
            if q.exclude_gc_barriers {
                state.gc_barriers.clear();
            }
            Ok(pdpb::GetGcStateResponse {
                header: answers::header(&it.place),
                gc_state: Some(state),
            })
        });
        self.answer(request, local, remote!(get_gc_state)).await
    }

    async fn get_all_keyspaces_gc_states(
        &self,
        request: Request<pdpb::GetAllKeyspacesGcStatesRequest>,
    ) -> Result<Response<pdpb::GetAllKeyspacesGcStatesResponse>, Status> {
        own_cluster!(self, request, GetAllKeyspacesGcStatesResponse);
        let local = local!(|it, q: pdpb::GetAllKeyspacesGcStatesRequest| {
            gc::all_states(&it.place, q.exclude_gc_barriers)
        });
        self.answer(request, local, remote!(get_all_keyspaces_gc_states)).await
    }

    async fn advance_txn_safe_point(
        &self,
        request: Request<pdpb::AdvanceTxnSafePointRequest>,
    ) -> Result<Response<pdpb::AdvanceTxnSafePointResponse>, Status> {
        own_cluster!(self, request, AdvanceTxnSafePointResponse);
        let local = local!(|it, q: pdpb::AdvanceTxnSafePointRequest| {
            gc::advance_txn_safe_point(&it.place, q.target).await
        });
        self.answer(request, local, remote!(advance_txn_safe_point)).await
    }

    async fn advance_gc_safe_point(
        &self,
        request: Request<pdpb::AdvanceGcSafePointRequest>,
    ) -> Result<Response<pdpb::AdvanceGcSafePointResponse>, Status> {
        own_cluster!(self, request, AdvanceGcSafePointResponse);
        let local = local!(|it, q: pdpb::AdvanceGcSafePointRequest| {
            gc::advance_gc_safe_point(&it.place, q.target)
        });
        self.answer(request, local, remote!(advance_gc_safe_point)).await
    }

    async fn set_gc_barrier(
        &self,
        request: Request<pdpb::SetGcBarrierRequest>,
    ) -> Result<Response<pdpb::SetGcBarrierResponse>, Status> {
        own_cluster!(self, request, SetGcBarrierResponse);
        let local = local!(|it, q: pdpb::SetGcBarrierRequest| {
            gc::set_barrier(&it.place, q.barrier_id, q.barrier_ts, q.ttl_seconds).await
        });
        self.answer(request, local, remote!(set_gc_barrier)).await
    }

    async fn delete_gc_barrier(
        &self,
        request: Request<pdpb::DeleteGcBarrierRequest>,
    ) -> Result<Response<pdpb::DeleteGcBarrierResponse>, Status> {
        own_cluster!(self, request, DeleteGcBarrierResponse);
        let local = local!(|it, q: pdpb::DeleteGcBarrierRequest| {
            gc::delete_barrier(&it.place, q.barrier_id).await
        });
        self.answer(request, local, remote!(delete_gc_barrier)).await
    }

    async fn set_global_gc_barrier(
        &self,
        request: Request<pdpb::SetGlobalGcBarrierRequest>,
    ) -> Result<Response<pdpb::SetGcBarrierResponse>, Status> {
        own_cluster!(self, request, SetGcBarrierResponse);
        let local = local!(|it, q: pdpb::SetGlobalGcBarrierRequest| {
            gc::set_barrier(&it.place, q.barrier_id, q.barrier_ts, q.ttl_seconds).await
        });
        self.answer(request, local, remote!(set_global_gc_barrier)).await
    }

    async fn delete_global_gc_barrier(
        &self,
        request: Request<pdpb::DeleteGlobalGcBarrierRequest>,
    ) -> Result<Response<pdpb::DeleteGcBarrierResponse>, Status> {
        own_cluster!(self, request, DeleteGcBarrierResponse);
        let local = local!(|it, q: pdpb::DeleteGlobalGcBarrierRequest| {
            gc::delete_barrier(&it.place, q.barrier_id).await
        });
        self.answer(request, local, remote!(delete_global_gc_barrier)).await
    }

    async fn update_gc_safe_point(
        &self,
        request: Request<pdpb::UpdateGcSafePointRequest>,
    ) -> Result<Response<pdpb::UpdateGcSafePointResponse>, Status> {
        own_cluster!(self, request, UpdateGcSafePointResponse);
        let local = local!(|it, q: pdpb::UpdateGcSafePointRequest| {
            let new_safe_point = it.place.advance_for_client(q.safe_point).await?;
            let header = answers::header(&it.place);
            Ok(pdpb::UpdateGcSafePointResponse { header, new_safe_point })
        });
        self.answer(request, local, remote!(update_gc_safe_point)).await
    }

    async fn update_service_gc_safe_point(
        &self,
        request: Request<pdpb::UpdateServiceGcSafePointRequest>,
    ) -> Result<Response<pdpb::UpdateServiceGcSafePointResponse>, Status> {
        own_cluster!(self, request, UpdateServiceGcSafePointResponse);
        let local = local!(|it, q: pdpb::UpdateServiceGcSafePointRequest| {
            let (service_id, ttl) = (q.service_id, q.ttl);
            let point = it.place.service_safe_point(service_id.clone(), ttl, q.safe_point);
            let (min_safe_point, header) = (point.await?, answers::header(&it.place));
            Ok(pdpb::UpdateServiceGcSafePointResponse { header, service_id, ttl, min_safe_point })
        });
        self.answer(request, local, remote!(update_service_gc_safe_point)).await
    }

    async fn set_external_timestamp(
        &self,
        request: Request<pdpb::SetExternalTimestampRequest>,
    ) -> Result<Response<pdpb::SetExternalTimestampResponse>, Status> {
        if let Some(theirs) = self.is_foreign(&request.get_ref().header) {
            let header = answers::wrong_cluster(&self.place, theirs);
            return Ok(Response::new(pdpb::SetExternalTimestampResponse { header }));
        }
        let local = local!(|it, q: pdpb::SetExternalTimestampRequest| {
            it.place.set_external_ts(q.timestamp).await?;
            Ok(pdpb::SetExternalTimestampResponse { header: answers::header(&it.place) })
        });
        self.answer(request, local, remote!(set_external_timestamp)).await
    }

    async fn get_external_timestamp(
        &self,
        request: Request<pdpb::GetExternalTimestampRequest>,
    ) -> Result<Response<pdpb::GetExternalTimestampResponse>, Status> {
        own_cluster!(self, request, GetExternalTimestampResponse);
        let local = local!(|it, _q: pdpb::GetExternalTimestampRequest| {
            let (header, timestamp) = (answers::header(&it.place), it.place.external_ts()?);
            Ok(pdpb::GetExternalTimestampResponse { header, timestamp })
        });
        self.answer(request, local, remote!(get_external_timestamp)).await
    }

    async fn split_regions(
        &self,
        request: Request<pdpb::SplitRegionsRequest>,
    ) -> Result<Response<pdpb::SplitRegionsResponse>, Status> {
        own_cluster!(self, request, SplitRegionsResponse);
        let done = split(&self.place, request.into_inner().split_keys).await?;
        Ok(Response::new(pdpb::SplitRegionsResponse {
            header: answers::header(&self.place),
            finished_percentage: done.percentage,
            regions_id: done.begun,
        }))
    }

    async fn split_and_scatter_regions(
        &self,
        request: Request<pdpb::SplitAndScatterRegionsRequest>,
    ) -> Result<Response<pdpb::SplitAndScatterRegionsResponse>, Status> {
        own_cluster!(self, request, SplitAndScatterRegionsResponse);
        let pdpb::SplitAndScatterRegionsRequest { split_keys, group, .. } = request.into_inner();
        let done = split(&self.place, split_keys).await?;
        if !done.begun.is_empty() {
            let regions_id = done.begun.clone();
            let scatter = pdpb::ScatterRegionRequest { group, regions_id, ..Default::default() };
            self.scatter_region(Request::new(scatter)).await?;
        }
        Ok(Response::new(pdpb::SplitAndScatterRegionsResponse {
            header: answers::header(&self.place),
            split_finished_percentage: done.percentage,
            scatter_finished_percentage: 100,
            regions_id: done.begun,
        }))
    }
}

/// Sends one response per request, in order.
fn tso_stream(
    service: PdService,
    requests: Streaming<pdpb::TsoRequest>,
    passed_on: bool,
) -> impl Stream<Item = Result<pdpb::TsoResponse, Status>> + Send + 'static {
    requests.then(move |request| {
        let service = service.clone();
        async move {
            let request = request?;
            let place = &service.place;
            if let Some(theirs) = service.is_foreign(&request.header) {
                let header = answers::wrong_cluster(place, theirs);
                return Ok(pdpb::TsoResponse { header, ..Default::default() });
            }
            let last = place.serve_tso(request.count, passed_on).await?;
            let (header, timestamp) = (answers::header(place), Some(last.into()));
            Ok(pdpb::TsoResponse { header, count: request.count, timestamp })
        }
    })
}
