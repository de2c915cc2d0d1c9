//! The `KV` service.

use cribwork_namespace::{Failure, Reply, Request as Call};
use cribwork_proto::etcd::etcdserverpb::kv_server::Kv;
use cribwork_proto::etcd::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use tonic::{Request, Response, Status};

use super::EtcdApi;
use crate::client::Client;
use crate::errors::{status, unexpected};

/// Declares a method of [`Client`] that runs one kind of request, and gives its reply a header.
macro_rules! typed_call {
    ($method:ident, $variant:ident, $request:ty, $response:ident) => {
        pub(super) async fn $method(
            &self,
            request: $request,
        ) -> Result<Response<$response>, Failure> {
            let (answer, memory) = self.call_counted(Call::$variant(request)).await?;
            match answer.reply {
                Some(Reply::$variant(reply)) => {
                    Ok(memory.respond($response { header: self.header(answer.revision), ..reply }))
                }
                _ => Err(unexpected()),
            }
        }
    };
}

impl Client {
    typed_call!(range, Range, RangeRequest, RangeResponse);
    typed_call!(put, Put, PutRequest, PutResponse);
    typed_call!(delete, Delete, DeleteRangeRequest, DeleteRangeResponse);
    typed_call!(txn, Txn, TxnRequest, TxnResponse);
}

pub(super) fn respond<T>(result: Result<T, Failure>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(status)
}

#[tonic::async_trait]
impl Kv for EtcdApi {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        self.client.on_behalf(&request).range(request.into_inner()).await.map_err(status)
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        self.client.on_behalf(&request).put(request.into_inner()).await.map_err(status)
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        self.client.on_behalf(&request).delete(request.into_inner()).await.map_err(status)
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        self.client.on_behalf(&request).txn(request.into_inner()).await.map_err(status)
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        let client = self.client.on_behalf(&request);
        let CompactionRequest { revision, physical } = request.into_inner();
        let answer = client.call(Call::Compact(revision)).await.map_err(status)?;
        if physical {
            client.wait_for_purge(revision).await.map_err(status)?;
        }
        Ok(Response::new(CompactionResponse { header: client.header(answer.revision) }))
    }
}
