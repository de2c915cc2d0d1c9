//! A cluster of one real node, without sockets, files or threads, so that a test can pause the clock.

use std::collections::HashMap;
use std::future::{pending, ready};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cribwork_client::{AdminClient, Client, ClientOptions, Dial, GrpcConnector};
use cribwork_engine::MemoryEngine;
use cribwork_server::{
    Accepted, Accepting, Config, Listener, Network, Node, NodeOptions, RunningNode,
};
use cribwork_testkit::{TestRuntime, TestRuntimeOptions, wait_for};
use cribwork_transport::{Connector, TransportError};
use cribwork_types::BoxFuture;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tonic::transport::{Channel, Endpoint, Uri};

use super::slow_link::Link;

const ADDRESS: &str = "127.0.0.1:20160";

/// Starts and initialises a node with one range, and connects to it.
pub(super) async fn start() -> (RunningNode, Client) {
    start_behind(None).await
}

/// As [`start`]. The client's connections pass through `link`, if there is one.
pub(super) async fn start_behind(link: Option<Arc<Link>>) -> (RunningNode, Client) {
    start_on(MemoryEngine::new(), runtime(), link).await
}

/// A runtime for nodes.
pub(super) fn runtime() -> Arc<TestRuntime> {
    let uptime = Duration::from_secs(1);
    TestRuntime::with_options(TestRuntimeOptions { uptime, ..Default::default() })
}

/// As [`start_behind`]. If `engine` holds a store, the node continues its cluster.
pub(super) async fn start_on(
    engine: Arc<MemoryEngine>,
    runtime: Arc<TestRuntime>,
    link: Option<Arc<Link>>,
) -> (RunningNode, Client) {
    start_in(Arc::default(), engine, runtime, link).await
}

/// As [`start_on`]. The node also gets the clients of a stopped one that had the same `pipes`.
pub(super) async fn start_in(
    pipes: Arc<Pipes>,
    engine: Arc<MemoryEngine>,
    runtime: Arc<TestRuntime>,
    link: Option<Arc<Link>>,
) -> (RunningNode, Client) {
    pipes.listeners.lock().clear();
    let options = NodeOptions {
        config: Config { listen: ADDRESS.into(), join: vec![ADDRESS.into()], ..Config::default() },
        runtime: runtime.clone(),
        network: pipes.clone(),
        engine: Some(engine),
        on_fatal: Some(Arc::new(|error| panic!("{error}"))),
    };
    let node = Box::pin(Node::start(options)).await.unwrap();
    let options = ClientOptions::new([ADDRESS]);
    let grpc =
        GrpcConnector::new(runtime.clone(), options.connect_timeout, options.attempt_timeout);
    let grpc = Arc::new(grpc.with_dial(Arc::new(Pipes { link, ..Pipes::clone(&pipes) })));
    let admin = AdminClient::with_connector(options.clone(), grpc.clone(), runtime.clone());
    if let Err(error) = admin.init(1).await {
        assert!(error.to_string().contains("already"), "{error}");
    }
    let client = Client::connect_with(options, grpc, runtime).await.unwrap();
    wait_for("the change feed", async || client.feed_status(&[]).await.ok()).await;
    (node, client)
}

/// Connections in memory, to the listener of each port.
#[derive(Clone, Default)]
pub(super) struct Pipes {
    listeners: Arc<Mutex<HashMap<u16, mpsc::Sender<DuplexStream>>>>,
    link: Option<Arc<Link>>,
}

impl Dial for Pipes {
    fn dial(&self, endpoint: Endpoint) -> BoxFuture<Result<Channel, tonic::transport::Error>> {
        let Self { listeners, link } = self.clone();
        let connect = tower::service_fn(move |uri: Uri| {
            let (near, far) =
                link.as_ref().map_or_else(|| tokio::io::duplex(1 << 16), Link::connect);
            let listeners = listeners.clone();
            async move {
                // A node that continues a cluster connects to itself before it listens.
                let port = uri.port_u16().unwrap();
                let listener = move || ready(listeners.lock().get(&port).cloned());
                let sent = wait_for("a listener", listener).await.try_send(far);
                sent.map(|()| TokioIo::new(near)).map_err(io::Error::other)
            }
        });
        Box::pin(async move { endpoint.connect_with_connector(connect).await })
    }
}

impl Connector for Pipes {
    fn connect(&self, address: &str) -> BoxFuture<Result<Channel, TransportError>> {
        let channel = self.dial(Endpoint::from_shared(format!("http://{address}")).unwrap());
        Box::pin(async { Ok(channel.await.unwrap()) })
    }
}

impl Network for Pipes {
    fn listen(&self, address: &str) -> BoxFuture<io::Result<Box<dyn Listener>>> {
        let (backlog, connections) = mpsc::channel(64);
        let port = Port { address: address.parse().unwrap(), connections };
        self.listeners.lock().insert(port.address.port(), backlog);
        Box::pin(ready(Ok(Box::new(port) as Box<dyn Listener>)))
    }

    fn connector(&self) -> Arc<dyn Connector> {
        Arc::new(self.clone())
    }
}

struct Port {
    address: SocketAddr,
    connections: mpsc::Receiver<DuplexStream>,
}

impl Listener for Port {
    fn address(&self) -> SocketAddr {
        self.address
    }

    fn accept(&mut self) -> Accepting<'_> {
        Box::pin(async {
            let Some(io) = self.connections.recv().await else { return pending().await };
            Ok(Accepted { io: Box::new(io), peer: self.address })
        })
    }
}
