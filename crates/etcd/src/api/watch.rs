//! The `Watch` service.

use cribwork_proto::etcd::etcdserverpb::WatchRequest;
use cribwork_proto::etcd::etcdserverpb::watch_server::Watch;
use futures::StreamExt;
use tonic::{Request, Response, Status, Streaming};

use super::EtcdApi;
use crate::watch::{Requests, Responses, open};

/// With this metadata, a client asks that its stream end if there is no leader.
const REQUIRES_LEADER: (&str, &str) = ("hasleader", "true");

#[tonic::async_trait]
impl Watch for EtcdApi {
    type WatchStream = Responses;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Responses>, Status> {
        let (name, value) = REQUIRES_LEADER;
        let requires_leader = request.metadata().get(name).is_some_and(|it| it == value);
        let client = self.client.on_behalf(&request);
        let requests: Requests = request.into_inner().boxed();
        Ok(Response::new(open(client, requests, requires_leader)))
    }
}
