//! The route of `Maintenance/Snapshot`. The generated service cannot serve it, because its released method has no stream.

use std::convert::Infallible;

use cribwork_proto::etcd::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use cribwork_types::BoxFuture;
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use tonic::server::{Grpc, ServerStreamingService};
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use super::MESSAGE_BYTES_MAX;
use crate::client::{Client, SNAPSHOT};
use crate::errors::status;

struct Method(Client);

impl ServerStreamingService<SnapshotRequest> for Method {
    type Response = SnapshotResponse;
    type ResponseStream = BoxStream<'static, Result<SnapshotResponse, Status>>;
    type Future = BoxFuture<Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: Request<SnapshotRequest>) -> Self::Future {
        let client = self.0.on_behalf(&request);
        Box::pin(async move {
            let pieces = client.save().await.map_err(status)?;
            Ok(Response::new(client.while_led(pieces.map_err(status).boxed())))
        })
    }
}

/// Routes with this call alone. Its path takes precedence over a service that is added later.
pub(super) fn routes(client: Client) -> Routes {
    let serve = tower::service_fn(move |request| {
        let codec = ProstCodec::<SnapshotResponse, SnapshotRequest>::default();
        let mut grpc = Grpc::new(codec).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let method = Method(client.clone());
        async move { Ok::<_, Infallible>(grpc.server_streaming(method, request).await) }
    });
    Routes::default().into_axum_router().route_service(SNAPSHOT, serve).into()
}
