//! The `Inspect` service: what the console and debug bundles show of this node.

use std::sync::{Arc, Weak};

use cribwork_auth::{Caller, Right};
use cribwork_pd::InternalKvClient;
use cribwork_proto::cribwork::inspect::inspect_server::Inspect;
use cribwork_proto::cribwork::inspect::{
    AbortTransactionRequest, AbortTransactionResponse, DiagnosticsRequest, DiagnosticsResponse,
    EventsRequest, EventsResponse, HeatMapRequest, HeatMapResponse, LoadRequest, LoadResponse,
    ReplicaRequest, ReplicaResponse, ReplicasRequest, ReplicasResponse, RotateKeyRequest,
    RotateKeyResponse, SeriesRequest, SeriesResponse, SummaryRequest, SummaryResponse,
    TransactionsRequest, TransactionsResponse,
};
use cribwork_rpc::ServerError;
use cribwork_types::{RangeId, RuntimeExt, Timestamp};
use prometheus_client::encoding::text::encode;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use crate::inspect::abort::HeldLocks;
use crate::inspect::{events, figures, load, logs, open_transactions, replicas};
use crate::monitor::{encryption, settings};
use crate::state::NodeState;

/// Maximum number of calls that occupy a blocking thread. Reads that miss the block cache need those threads too.
const BLOCKING_CALLS_MAX: usize = 2;

type Reply<T> = Result<Response<T>, Status>;

/// Implements the `Inspect` service. It has no gate, so that a node that cannot join still gives its diagnostics.
pub(crate) struct InspectService {
    node: Weak<NodeState>,
    permits: Arc<Semaphore>,
}

impl InspectService {
    pub(crate) fn new(node: Weak<NodeState>) -> Self {
        Self { node, permits: Arc::new(Semaphore::new(BLOCKING_CALLS_MAX)) }
    }

    fn node(&self) -> Result<Arc<NodeState>, ServerError> {
        self.node.upgrade().ok_or(ServerError::Shutdown)
    }

    /// Builds a response that is large or may wait for the disk, without stalling a thread that serves requests.
    async fn blocking<T: Send + 'static>(
        &self,
        build: impl FnOnce(&NodeState) -> Result<T, ServerError> + Send + 'static,
    ) -> Reply<T> {
        let permit = self.permits.clone().acquire_owned().await;
        let node = self.node()?;
        let runtime = node.runtime.clone();
        let built = runtime.blocking(move || {
            let _permit = permit;
            build(&node)
        });
        Ok(Response::new(built.await?))
    }
}

#[tonic::async_trait]
impl Inspect for InspectService {
    async fn replica(&self, request: Request<ReplicaRequest>) -> Reply<ReplicaResponse> {
        let range = RangeId(request.into_inner().range);
        self.blocking(move |node| replicas::inspect(node, range)).await
    }

    async fn replicas(&self, request: Request<ReplicasRequest>) -> Reply<ReplicasResponse> {
        let request = request.into_inner();
        self.blocking(move |node| Ok(replicas::list(node.running()?, request))).await
    }

    async fn events(&self, request: Request<EventsRequest>) -> Reply<EventsResponse> {
        let node = self.node()?;
        if request.get_ref().kind == events::SECURITY
            && let Some(caller) = request.extensions().get::<Caller>()
        {
            let call = "/cribwork.inspect.Inspect/Events";
            caller.check(call, |it| it.check_cluster(Right::Admin)).map_err(ServerError::from)?;
        }
        Ok(Response::new(events::list(&node, request.get_ref())?))
    }

    async fn series(&self, request: Request<SeriesRequest>) -> Reply<SeriesResponse> {
        let (node, request) = (self.node()?, request.into_inner());
        let store = node.running()?.store().get();
        let SeriesRequest { day, since_ms, namespace } = request;
        let history = node.inspect.history_of(&namespace);
        let series = history.map(|it| it.lock().series(day, since_ms)).unwrap_or_default();
        Ok(Response::new(SeriesResponse { store, namespace, ..series }))
    }

    async fn summary(&self, _: Request<SummaryRequest>) -> Reply<SummaryResponse> {
        let node = self.node()?;
        Ok(Response::new(figures::summary(&node)))
    }

    async fn heat_map(&self, request: Request<HeatMapRequest>) -> Reply<HeatMapResponse> {
        let since_ms = request.into_inner().since_ms;
        self.blocking(move |node| Ok(node.running()?.pd.heat_map(since_ms))).await
    }

    async fn transactions(
        &self,
        request: Request<TransactionsRequest>,
    ) -> Reply<TransactionsResponse> {
        let node = self.node()?;
        let mut response = figures::transactions(&node, node.running()?);
        if request.get_ref().with_open {
            let open = self.blocking(|node| open_transactions::list(node, node.running()?));
            response.open = Some(open.await?.into_inner());
        }
        Ok(Response::new(response))
    }

    async fn load(&self, request: Request<LoadRequest>) -> Reply<LoadResponse> {
        let (node, caller) = (self.node()?, request.extensions().get::<Caller>());
        Ok(Response::new(load::report(&node, node.running()?, caller)))
    }

    async fn abort_transaction(
        &self,
        request: Request<AbortTransactionRequest>,
    ) -> Reply<AbortTransactionResponse> {
        let start_ts = Timestamp(request.into_inner().start_ts);
        let client = InternalKvClient::new(self.node()?.running()?.pd.clone());
        let locks = self.blocking(move |node| HeldLocks::find(node, start_ts)).await?.into_inner();
        Ok(Response::new(locks.abort(&client).await?))
    }

    async fn rotate_key(&self, _: Request<RotateKeyRequest>) -> Reply<RotateKeyResponse> {
        self.blocking(|node| {
            let store = node.running()?.store().get();
            let Some(keys) = node.engine.encryption().filter(|_| node.config.encryption.is_on())
            else {
                return Ok(RotateKeyResponse { store, encryption: None });
            };
            keys.retire_keys(node.runtime.wall_ms())?;
            Ok(RotateKeyResponse { store, encryption: encryption(node) })
        })
        .await
    }

    async fn diagnostics(&self, _: Request<DiagnosticsRequest>) -> Reply<DiagnosticsResponse> {
        let (node, mut metrics) = (self.node()?, String::new());
        if encode(&mut metrics, &node.registry.lock()).is_err() {
            return Err(Status::internal("cannot encode the metrics"));
        }
        Ok(Response::new(DiagnosticsResponse {
            store: node.running().map_or(0, |running| running.store().get()),
            metrics,
            settings: settings(&node),
            log_lines: logs::recent_log_lines(),
        }))
    }
}
