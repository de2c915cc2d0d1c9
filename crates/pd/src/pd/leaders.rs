//! Asking the leader of a range, here or elsewhere, as a client would: once. Whoever asks tries again later.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cribwork_mvcc::LockInfo;
use cribwork_proto::kvrpcpb::{
    CheckTxnStatusRequest, CheckTxnStatusResponse, Context, ReadIndexRequest, ReadIndexResponse,
};
use cribwork_proto::pdpb::pd_server::Pd;
use cribwork_proto::pdpb::{GetRegionRequest, ScanRegionsRequest};
use cribwork_proto::tikvpb::tikv_client::TikvClient;
use cribwork_types::{KeyRange, Runtime, RuntimeExt, StoreId, Timestamp, key};
use tonic::Request;
use tonic::transport::Channel;

use crate::pd::PdService;
use crate::place::Place;
use cribwork_rpc::ServerError;

/// How long one call may take.
const CALL_LIMIT: Duration = Duration::from_secs(2);

/// What became of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Its coordinator may still be at work.
    Open,
    /// Committed there, or rolled back.
    Decided(Option<Timestamp>),
}

/// The way to the leaders of all ranges.
#[derive(Clone)]
pub struct Leaders {
    place: Place,
}

/// A range as placement knows it, and how to ask its leader.
pub struct Route {
    pub client: TikvClient<Channel>,
    pub context: Context,
    /// Encoded; empty for the last range.
    pub end: Bytes,
}

impl Leaders {
    pub fn new(place: Place) -> Self {
        Self { place }
    }

    /// A new timestamp: what the cluster takes for now.
    pub async fn now(&self) -> Result<Timestamp, ServerError> {
        self.place.tso(1).await
    }

    pub fn runtime(&self) -> &Arc<dyn Runtime> {
        &self.place.parts().runtime
    }

    /// The range that holds `bound` (encoded).
    pub async fn route(&self, bound: &Bytes) -> Result<Route, ServerError> {
        let request = GetRegionRequest { region_key: bound.clone(), ..GetRegionRequest::default() };
        let pd = PdService::new(self.place.clone());
        let found = pd.get_region(Request::new(request)).await?.into_inner();
        let missing = || ServerError::NotFound("a leader of the range".to_owned());
        let (region, peer) = (found.region.ok_or_else(missing)?, found.leader.ok_or_else(missing)?);
        let client = self.client(StoreId(peer.store_id)).await?;
        let context = Context {
            region_id: region.id,
            region_epoch: region.region_epoch,
            peer: Some(peer),
            ..Context::default()
        };
        Ok(Route { client, context, end: region.end_key })
    }

    /// Where ranges begin inside `span` (encoded), in order: as many as placement names at once.
    pub async fn bounds(&self, span: &KeyRange) -> Result<Vec<Bytes>, ServerError> {
        let request = ScanRegionsRequest {
            start_key: span.start.clone(),
            end_key: span.end.clone(),
            ..ScanRegionsRequest::default()
        };
        let pd = PdService::new(self.place.clone());
        let found = pd.scan_regions(Request::new(request)).await?.into_inner().regions;
        let starts = found.into_iter().filter_map(|it| it.region).map(|region| region.start_key);
        Ok(starts.filter(|start| *start > span.start).collect())
    }

    /// A client of the key-value service of `store`.
    pub async fn client(&self, store: StoreId) -> Result<TikvClient<Channel>, ServerError> {
        let parts = self.place.parts();
        let missing = || ServerError::NotFound(format!("the address of store {store}"));
        let address = parts.addresses.get(store).ok_or_else(missing)?.address;
        Ok(TikvClient::new(parts.peers.channel(&address).await?))
    }

    /// How far others have to have applied the range of `request`, as its leader on `store` says.
    pub async fn read_index(
        &self,
        store: StoreId,
        request: ReadIndexRequest,
    ) -> Result<ReadIndexResponse, ServerError> {
        Ok(self.client(store).await?.read_index(request).await?.into_inner())
    }

    /// Gives up `call` when it takes too long.
    pub async fn limited<T: Send>(
        &self,
        call: impl Future<Output = Result<T, ServerError>> + Send,
    ) -> Result<T, ServerError> {
        let answer = self.runtime().timeout(CALL_LIMIT, call).await;
        answer.unwrap_or(Err(ServerError::Timeout { what: "the leader of a range" }))
    }

    /// What became of the transaction that holds `lock`, as its primary says. One that was not heard of for its
    /// time to live is rolled back by the question.
    pub async fn fate(&self, lock: &LockInfo, now: Timestamp) -> Result<Fate, ServerError> {
        let end_ms = lock.lock_version.physical_ms().saturating_add(lock.ttl_ms);
        let mut request = CheckTxnStatusRequest {
            primary_key: lock.primary.clone(),
            lock_ts: lock.lock_version.get(),
            current_ts: now.get(),
            // The primary may be written last: it is too late for that once this lock has expired.
            rollback_if_not_exist: end_ms < now.physical_ms(),
            verify_is_primary: true,
            ..CheckTxnStatusRequest::default()
        };
        let ask = async {
            let mut route = self.route(&key::encode(&lock.primary).into()).await?;
            request.context = Some(route.context);
            Ok(route.client.kv_check_txn_status(request).await?.into_inner())
        };
        Ok(fate(&self.limited(ask).await?))
    }
}

/// What an answer says for certain.
fn fate(answer: &CheckTxnStatusResponse) -> Fate {
    // A lock that is there may be one of a transaction that is committed by its locks alone.
    let locked = answer.lock_ttl > 0 || answer.lock_info.is_some();
    if answer.region_error.is_some() || answer.error.is_some() || locked {
        return Fate::Open;
    }
    Fate::Decided((answer.commit_version > 0).then_some(Timestamp(answer.commit_version)))
}

#[cfg(test)]
mod tests {
    use cribwork_proto::kvrpcpb;

    use super::*;

    #[test]
    fn only_a_clear_answer_decides() {
        let answer = CheckTxnStatusResponse::default;
        assert_eq!(fate(&answer()), Fate::Decided(None));
        let committed = CheckTxnStatusResponse { commit_version: 7, ..answer() };
        assert_eq!(fate(&committed), Fate::Decided(Some(Timestamp(7))));
        let open = [
            CheckTxnStatusResponse { lock_ttl: 1, ..answer() },
            CheckTxnStatusResponse { lock_info: Some(kvrpcpb::LockInfo::default()), ..answer() },
            CheckTxnStatusResponse { error: Some(Box::default()), ..answer() },
            CheckTxnStatusResponse { region_error: Some(Box::default()), ..answer() },
        ];
        assert!(open.iter().all(|answer| fate(answer) == Fate::Open));
    }
}
