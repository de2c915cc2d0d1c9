//! Slots for the gRPC services that start only when the node becomes a member of a cluster.

use std::convert::Infallible;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use cribwork_etcd::{NamespacesApi, RelayApi};
use cribwork_feed::FeedService;
use cribwork_kv::KvService;
use cribwork_kv::gateway::{Forwarder, Gateway};
use cribwork_pd::{AdminService, CursorService, KeyspaceService, PdService};
use cribwork_proto::cribwork::admin::admin_server::AdminServer;
use cribwork_proto::cribwork::backups::backups_server::BackupsServer;
use cribwork_proto::cribwork::feed::changes_server::ChangesServer;
use cribwork_proto::cribwork::feed::cursors_server::CursorsServer;
use cribwork_proto::cribwork::feed::feed_server::FeedServer;
use cribwork_proto::cribwork::keyspaces::keyspaces_server::KeyspacesServer;
use cribwork_proto::cribwork::lineage::lineage_server::LineageServer;
use cribwork_proto::cribwork::namespaces::namespaces_server::NamespacesServer;
use cribwork_proto::cribwork::peer::peer_server::PeerServer;
use cribwork_proto::cribwork::txn::txn_server::TxnServer;
use cribwork_proto::etcd::cribwork::relay::relay_server::RelayServer;
use cribwork_proto::etcdserverpb::cluster_server::ClusterServer;
use cribwork_proto::etcdserverpb::kv_server::KvServer;
use cribwork_proto::keyspacepb::keyspace_server::KeyspaceServer;
use cribwork_proto::pdpb::pd_server::PdServer;
use cribwork_rpc::ServerError;
use cribwork_transport::PeerService;
use cribwork_types::limits::MESSAGE_BYTES_MAX;
use futures::future::ready;
use http::{Request, Response};
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

use crate::lineage::LineageService;

type GrpcFuture = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;
type Handler = dyn Fn(Request<Body>) -> GrpcFuture + Send + Sync;

/// A service that is mounted from the start but only filled in when the node becomes a member.
pub(crate) struct Gate<S, B = Refuse> {
    /// A trait object, for the same reason as in [`super::RunningSlot`].
    slot: Arc<OnceLock<Box<Handler>>>,
    before: B,
    service: PhantomData<fn(S)>,
}

impl<S, B: Clone> Clone for Gate<S, B> {
    fn clone(&self) -> Self {
        Self { slot: self.slot.clone(), before: self.before.clone(), service: PhantomData }
    }
}

impl<S> Default for Gate<S> {
    /// A closed gate that rejects all requests.
    fn default() -> Self {
        Self { slot: Arc::default(), before: Refuse, service: PhantomData }
    }
}

impl<S> Gate<S> {
    /// The same gate, except that `before` handles requests while it is closed.
    pub(crate) fn with_fallback<B>(self, before: B) -> Gate<S, B> {
        Gate { slot: self.slot, before, service: PhantomData }
    }

    /// Routes all further requests to `service`. Called once.
    pub(crate) fn open(&self, service: S)
    where
        S: Service<Request<Body>, Future = GrpcFuture> + Clone + Send + Sync + 'static,
    {
        if self.slot.set(Box::new(move |request| service.clone().call(request))).is_err() {
            tracing::error!("a service was started twice");
        }
    }
}

impl<S: NamedService, B> NamedService for Gate<S, B> {
    const NAME: &'static str = S::NAME;
}

impl<S, B> Service<Request<Body>> for Gate<S, B>
where
    B: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future = GrpcFuture>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = GrpcFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // Generated services are always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> GrpcFuture {
        match self.slot.get() {
            Some(handler) => handler(request),
            None => self.before.call(request),
        }
    }
}

/// Responds to every request that the node is not initialised.
#[derive(Clone, Copy)]
pub(crate) struct Refuse;

impl Service<Request<Body>> for Refuse {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = GrpcFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Request<Body>) -> GrpcFuture {
        Box::pin(ready(Ok(ServerError::Uninitialised.status().into_http())))
    }
}

/// The services that only a member provides. Clones share the gates.
#[derive(Clone, Default)]
pub(crate) struct Gates {
    pub(crate) peer: Gate<PeerServer<PeerService>>,
    pub(crate) lineage: Gate<LineageServer<LineageService>>,
    pub(crate) tikv: Gate<Gateway>,
    pub(crate) txn: Gate<TxnServer<KvService>>,
    pub(crate) pd: Gate<PdServer<PdService>>,
    pub(crate) pd_keyspace: Gate<KeyspaceServer<KeyspaceService>>,
    pub(crate) keyspaces: Gate<KeyspacesServer<KeyspaceService>>,
    pub(crate) etcd_kv: Gate<KvServer<PdService>>,
    pub(crate) etcd_cluster: Gate<ClusterServer<PdService>>,
    pub(crate) admin: Gate<AdminServer<AdminService>>,
    pub(crate) feed: Gate<FeedServer<FeedService>>,
    pub(crate) changes: Gate<ChangesServer<FeedService>>,
    pub(crate) backups: Gate<BackupsServer<CursorService>>,
    pub(crate) cursors: Gate<CursorsServer<CursorService>>,
    pub(crate) relay: Gate<RelayServer<RelayApi>>,
    pub(crate) namespaces: Gate<NamespacesServer<NamespacesApi>>,
}

impl Gates {
    /// Opens the gates of the change feed.
    pub(crate) fn open_feed(&self, feed: FeedService, cursors: CursorService) {
        self.feed.open(FeedServer::new(feed.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX));
        self.changes.open(ChangesServer::new(feed).max_decoding_message_size(MESSAGE_BYTES_MAX));
        self.backups.open(BackupsServer::new(cursors.clone()));
        self.cursors.open(CursorsServer::new(cursors));
    }

    /// Opens the gates of the client-facing services.
    pub(crate) fn open(
        &self,
        kv: KvService,
        forwarder: Forwarder,
        pd: PdService,
        admin: AdminService,
    ) {
        let max = MESSAGE_BYTES_MAX;
        self.tikv.open(Gateway::new(kv.clone(), forwarder));
        let txn = TxnServer::new(kv);
        self.txn.open(txn.max_decoding_message_size(max).max_encoding_message_size(max));
        self.pd_keyspace.open(KeyspaceServer::new(pd.keyspace_service()));
        self.keyspaces.open(KeyspacesServer::new(pd.keyspace_service()));
        self.etcd_kv.open(KvServer::new(pd.clone()));
        self.etcd_cluster.open(ClusterServer::new(pd.clone()));
        let pd = PdServer::new(pd);
        self.pd.open(pd.max_decoding_message_size(max).max_encoding_message_size(max));
        let admin = AdminServer::new(admin);
        self.admin.open(admin.max_decoding_message_size(max).max_encoding_message_size(max));
    }
}
