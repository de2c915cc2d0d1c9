//! The internal KV client: sends a request to a range's leader, on this node or another.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::bounds::BoundsView;
use cribwork_proto::keyspace::ALL_KEYSPACES;
use cribwork_proto::kvrpcpb::{Context, ReadIndexRequest, ReadIndexResponse};
use cribwork_proto::pdpb::pd_server::Pd;
use cribwork_proto::pdpb::{GetRegionRequest, RequestHeader, ScanRegionsRequest};
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_rpc::ServerError;
use cribwork_types::{KeyRange, RangeDescriptor, RangeId, Runtime, RuntimeExt, StoreId, Timestamp};
use tonic::Request;
use tonic::transport::Channel;

use crate::api::{KeyspaceService, PdService};
use crate::leader::PlacementDriver;

/// Timeout of one call.
const CALL_LIMIT: Duration = Duration::from_secs(2);

/// A minimal key-value client for the node's own background work. It caches no routes.
#[derive(Clone)]
pub struct InternalKvClient {
    driver: PlacementDriver,
}

/// A connection to a range's leader, with the context that requests to it need.
pub struct Route {
    /// A client for the leader's store.
    pub client: TikvClient<Channel>,
    /// The range's id, epoch and leader.
    pub context: Context,
    /// The range's encoded end key; empty for the last range.
    pub end: Bytes,
}

/// A range according to the directory.
#[non_exhaustive]
pub struct Located {
    /// Its id.
    pub range: RangeId,
    /// Its true bounds.
    pub span: KeyRange,
    /// The store of its leader, if one is known.
    pub leader: Option<StoreId>,
}

impl InternalKvClient {
    /// Creates a client that looks up ranges through the given placement driver.
    pub fn new(driver: PlacementDriver) -> Self {
        Self { driver }
    }

    /// Gets a new timestamp from the timestamp oracle.
    pub async fn now(&self) -> Result<Timestamp, ServerError> {
        self.driver.tso(1).await
    }

    /// The cluster's keyspaces.
    #[doc(hidden)]
    pub fn keyspaces(&self) -> KeyspaceService {
        KeyspaceService::new(self.driver.clone())
    }

    /// The node's runtime.
    pub fn runtime(&self) -> &Arc<dyn Runtime> {
        &self.driver.parts().runtime
    }

    /// Finds the leader of the range that contains the encoded key `bound`. The route is that of a covering region, so
    /// a walk over transactional keys skips raw-only ranges.
    #[allow(clippy::disallowed_methods, reason = "this method is disallowed itself")]
    pub async fn route(&self, bound: &Bytes) -> Result<Route, ServerError> {
        let request = GetRegionRequest { region_key: bound.clone(), ..GetRegionRequest::default() };
        let pd = PdService::new(self.driver.clone());
        let found = pd.get_region(Request::new(request)).await?.into_inner();
        let missing = || ServerError::NotFound("the range's leader".to_owned());
        let (region, peer) = (found.region.ok_or_else(missing)?, found.leader.ok_or_else(missing)?);
        let client = self.client(StoreId(peer.store_id)).await?;
        let context = Context {
            region_id: region.id,
            region_epoch: region.region_epoch,
            peer: Some(peer),
            cluster_id: self.driver.cluster().get(),
            keyspace_id: ALL_KEYSPACES,
            ..Context::default()
        };
        Ok(Route { client, context, end: region.end_key })
    }

    /// Looks up the range that contains the stored key `key`, without connecting to it.
    pub async fn locate(&self, key: &Bytes) -> Result<Located, ServerError> {
        let found = self.find(key.clone(), false).await?;
        let (range, span) = (found.descriptor.id, found.descriptor.span.clone());
        Ok(Located { range, span, leader: found.leader.map(|leader| leader.store) })
    }

    /// The true descriptor and the leader of the range that contains the stored key `region_key`, or with `previous` of
    /// the range before that one.
    #[doc(hidden)]
    pub async fn find(
        &self,
        region_key: Bytes,
        previous: bool,
    ) -> Result<cribwork_router::Route, ServerError> {
        let sender_id = BoundsView::Exact.sender_id();
        let header = Some(RequestHeader { sender_id, ..RequestHeader::default() });
        let request = Request::new(GetRegionRequest { header, region_key, need_buckets: false });
        let pd = PdService::new(self.driver.clone());
        let found = if previous { pd.get_prev_region(request) } else { pd.get_region(request) };
        let found = found.await?.into_inner();
        let descriptor = found.region.and_then(|region| RangeDescriptor::try_from(region).ok());
        let descriptor = Arc::new(descriptor.ok_or(ServerError::DirectoryGap)?);
        let leader = found.leader.and_then(|peer| peer.try_into().ok());
        Ok(cribwork_router::Route { descriptor, leader })
    }

    /// The start keys of the ranges that begin inside the encoded `span`, in order, up to the limit of one scan.
    pub async fn bounds(&self, span: &KeyRange) -> Result<Vec<Bytes>, ServerError> {
        let request = ScanRegionsRequest {
            start_key: span.start.clone(),
            end_key: span.end.clone(),
            ..ScanRegionsRequest::default()
        };
        let pd = PdService::new(self.driver.clone());
        let found = pd.scan_regions(Request::new(request)).await?.into_inner().regions;
        let starts = found.into_iter().filter_map(|it| it.region).map(|region| region.start_key);
        Ok(starts.filter(|start| *start > span.start).collect())
    }

    /// A client of the key-value service of `store`.
    #[expect(clippy::disallowed_methods, reason = "this method is disallowed itself")]
    pub async fn client(&self, store: StoreId) -> Result<TikvClient<Channel>, ServerError> {
        let parts = self.driver.parts();
        let missing = || ServerError::NotFound(format!("the address of store {store}"));
        let address = parts.addresses.get(store).ok_or_else(missing)?.address;
        Ok(TikvClient::new(parts.peers.channel(&address).await?))
    }

    /// Sends a ReadIndex request to the range's leader on `store`.
    #[allow(clippy::disallowed_methods, reason = "this method is disallowed itself")]
    pub async fn read_index(
        &self,
        store: StoreId,
        request: ReadIndexRequest,
    ) -> Result<ReadIndexResponse, ServerError> {
        Ok(self.client(store).await?.read_index(request).await?.into_inner())
    }

    /// Runs `call` with a timeout of two seconds, plus the network's delay.
    pub async fn with_timeout<T: Send>(
        &self,
        call: impl Future<Output = Result<T, ServerError>> + Send,
    ) -> Result<T, ServerError> {
        let limit = self.driver.parts().multi.timeout_for(CALL_LIMIT, 3);
        let response = self.runtime().timeout(limit, call).await;
        response.unwrap_or(Err(ServerError::Timeout { what: "a request to a range's leader" }))
    }
}
