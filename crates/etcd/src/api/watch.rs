//! The `Watch` service.

use cribwork_proto::etcd::etcdserverpb::WatchRequest;
use cribwork_proto::etcd::etcdserverpb::watch_server::Watch;
use futures::StreamExt;
use tonic::{Request, Response, Status, Streaming};

use super::EtcdApi;
use crate::watch::{Requests, Responses, open};

#[tonic::async_trait]
impl Watch for EtcdApi {
    type WatchStream = Responses;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Responses>, Status> {
        let client = self.client.on_behalf(&request).without_deadline();
        let requests: Requests = request.into_inner().boxed();
        Ok(Response::new(client.while_led(open(client.clone(), requests))))
    }
}
