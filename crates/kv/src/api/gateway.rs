//! `tikvpb.Tikv` as a node's gRPC port mounts it: the generated server, plus what that server cannot do.
//!
//! * A request with the header `tikv-forwarded-host` is forwarded to that store. Clients set the header when they
//!   cannot reach a store themselves. That store checks the rights, so it is told the user.
//! * `BatchCommands` messages are decoded and encoded here, so that a stream keeps no buffer of its largest message.
//! * A unary response of more than a few kilobytes is encoded here too, so that it counts against the response budget.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use cribwork_auth::{Caller, ON_BEHALF_HEADER};
use cribwork_proto::addressee::{CLUSTER_METADATA, FORWARDED_HOST};
use cribwork_proto::tikvpb::tikv_server::TikvServer;
use cribwork_rpc::connection_limiter::ConnectionPermit;
use cribwork_rpc::dialect::Dialect;
use cribwork_rpc::{AddressBook, PeerClients};
use cribwork_transport::Connector;
use cribwork_types::limits::MESSAGE_BYTES_MAX;
use cribwork_types::{BoxFuture, ClusterId, Runtime, mutant};
use http::header::{CONTENT_TYPE, USER_AGENT};
use http::{HeaderValue, Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::server::NamedService;
use tower::{Service, ServiceExt};

use crate::api::extensions::{Prepared, Via};
use crate::api::inbound::BatchMessages;
use crate::api::outgoing::ResponseBody;
use crate::api::service::KvService;

/// The HTTP path of the `BatchCommands` stream.
pub const BATCH_PATH: &str = "/tikvpb.Tikv/BatchCommands";

/// Forwards requests to other stores of the cluster, and to no other address.
pub struct Forwarder {
    addresses: Arc<AddressBook>,
    /// Not shared with the node's own RPCs: a client that reads slowly uses up a connection's flow-control window.
    peers: PeerClients,
}

impl Forwarder {
    /// A forwarder that reaches the stores in `addresses` through `connector`.
    pub fn new(
        addresses: Arc<AddressBook>,
        connector: Arc<dyn Connector>,
        runtime: Arc<dyn Runtime>,
    ) -> Self {
        Self { addresses, peers: PeerClients::new(connector, runtime) }
    }

    /// Passes `request` to the store of `cluster` at `host`. The caller has removed the header that names it, so the
    /// request makes one hop at most.
    ///
    /// # Errors
    /// If no store has that address, or it cannot be reached.
    #[doc(hidden)]
    pub async fn forward(
        &self,
        cluster: ClusterId,
        host: &HeaderValue,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let mut stores = self.addresses.members().into_iter();
        let Some(address) = stores.find(|store| *host == store.address).map(|store| store.address)
        else {
            let why =
                format!("{FORWARDED_HOST} names {host:?}, which is not a store of this cluster");
            return Err(Status::invalid_argument(why));
        };
        // Another cluster may listen at the store's address, and TiKV's clients need not name theirs.
        if !mutant!("forwarded-to-stranger") {
            request.headers_mut().entry(CLUSTER_METADATA).or_insert(cluster.get().into());
        }
        if let Some(caller) = request.extensions_mut().remove::<Caller>() {
            let unnamed = |_| Status::internal("cannot name the user of a forwarded call");
            let user = HeaderValue::try_from(caller.header()).map_err(unnamed)?;
            request.headers_mut().insert(ON_BEHALF_HEADER, user);
        }
        let unreachable = |error: &dyn std::error::Error| {
            self.peers.forget(&address);
            Status::unavailable(format!("cannot forward to {address}: {error}"))
        };
        let channel = self.peers.channel(&address).await.map_err(|error| unreachable(&error))?;
        channel.oneshot(request).await.map_err(|error| unreachable(&error))
    }
}

/// The tower service that serves `tikvpb.Tikv` on a node's gRPC port. Cheap to clone.
#[derive(Clone)]
pub struct Gateway {
    kv: KvService,
    unary: TikvServer<KvService>,
    forwarder: Arc<Forwarder>,
}

impl Gateway {
    /// Serves requests with `kv`, and passes those for other stores to `forwarder`.
    pub fn new(kv: KvService, forwarder: Forwarder) -> Self {
        let unary = TikvServer::new(kv.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .accept_compressed(CompressionEncoding::Gzip);
        Self { kv, unary, forwarder: Arc::new(forwarder) }
    }

    fn batch_commands(&self, request: Request<Body>, via: Via) -> Response<Body> {
        let header =
            |name: &str| request.headers().get(name).map_or(&[][..], HeaderValue::as_bytes);
        let (dialect, gzip) =
            (Dialect::of(header(USER_AGENT.as_str())), header("grpc-encoding") == b"gzip");
        let wants_reports = header(USER_AGENT.as_str()).starts_with(b"cribwork-client/");
        let (head, body) = request.into_parts();
        let scheduler = &self.kv.scheduler;
        let input = BatchMessages::new(body, scheduler.batch_bytes_max, gzip)
            .reporting(wants_reports.then(|| scheduler.runtime.clone()));
        let responses = self.kv.spawn_stream(input, dialect, &head.extensions, via.disconnect());
        let mut response = Response::new(Body::new(ResponseBody::stream(responses)));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        response
    }
}

impl NamedService for Gateway {
    const NAME: &'static str = <TikvServer<KvService> as NamedService>::NAME;
}

impl Service<Request<Body>> for Gateway {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(host) = request.headers_mut().remove(FORWARDED_HOST).filter(|it| !it.is_empty())
        {
            let (forwarder, cluster) = (self.forwarder.clone(), self.kv.scheduler.cluster);
            return Box::pin(async move {
                Ok(forwarder
                    .forward(cluster, &host, request)
                    .await
                    .unwrap_or_else(Status::into_http))
            });
        }
        let via = Via(request.extensions_mut().remove::<Arc<ConnectionPermit>>());
        if request.uri().path() == BATCH_PATH {
            return Box::pin(std::future::ready(Ok(self.batch_commands(request, via))));
        }
        request.extensions_mut().insert(via);
        let served = self.unary.call(request);
        Box::pin(async move {
            let mut response = served.await?;
            let prepared = response.extensions_mut().remove::<Prepared>();
            if let Some(message) = prepared.and_then(|prepared| prepared.take()) {
                *response.body_mut() = Body::new(ResponseBody::unary(message));
            }
            Ok(response)
        })
    }
}
