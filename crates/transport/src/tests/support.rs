//! Test fixtures: a recording handler, and nodes that listen on loopback.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cribwork_testkit::{TestRuntime, wait_until_within};
use cribwork_types::{BoxFuture, ClusterId, Runtime, RuntimeExt, StoreId};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Channel, Server};

use crate::{
    AddressResolver, Connector, Message, MessageHandler, PeerIdentity, TcpConnector, Transport,
    TransportError, TransportMetrics, TransportOptions, tune_server,
};

/// Timeout of every wait.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) const CLUSTER: ClusterId = ClusterId(77);

/// What a handler saw.
#[derive(Default)]
pub(crate) struct Log {
    pub(crate) messages: Vec<(StoreId, Message)>,
    pub(crate) connects: usize,
    pub(crate) accepts: usize,
    pub(crate) disconnects: usize,
    /// The peer of each measured round trip.
    pub(crate) round_trips: Vec<StoreId>,
}

pub(crate) struct Recorder(pub(crate) watch::Sender<Log>);

impl MessageHandler for Recorder {
    fn on_message(&self, from: StoreId, message: Message) {
        self.0.send_modify(|log| log.messages.push((from, message)));
    }

    fn on_connected(&self, _peer: StoreId) {
        self.0.send_modify(|log| log.connects += 1);
    }

    fn on_accepted(&self, _peer: StoreId) {
        self.0.send_modify(|log| log.accepts += 1);
    }

    fn on_disconnected(&self, _peer: StoreId) {
        self.0.send_modify(|log| log.disconnects += 1);
    }

    fn on_round_trip(&self, peer: StoreId, _took: Duration) {
        self.0.send_modify(|log| log.round_trips.push(peer));
    }
}

/// The addresses of all stores of a test.
#[derive(Default)]
pub(crate) struct AddressBook {
    addresses: Mutex<HashMap<StoreId, String>>,
    decommissioned: Mutex<Vec<StoreId>>,
}

impl AddressBook {
    pub(crate) fn set(&self, store: u64, address: SocketAddr) {
        self.addresses.lock().insert(StoreId(store), address.to_string());
    }

    pub(crate) fn decommission(&self, store: u64) {
        self.decommissioned.lock().push(StoreId(store));
    }

    pub(crate) fn remove(&self, store: u64) {
        self.addresses.lock().remove(&StoreId(store));
    }
}

impl AddressResolver for AddressBook {
    fn address(&self, store: StoreId) -> Option<String> {
        self.addresses.lock().get(&store).cloned()
    }

    fn is_removed(&self, store: StoreId) -> bool {
        self.decommissioned.lock().contains(&store)
    }
}

/// TCP that waits for a permit before each connection.
pub(crate) struct Gate(pub(crate) Arc<Semaphore>);

impl Connector for Gate {
    fn connect(&self, address: &str) -> BoxFuture<Result<Channel, TransportError>> {
        let (gate, address) = (Arc::clone(&self.0), address.to_owned());
        Box::pin(async move {
            gate.acquire().await.unwrap().forget();
            TcpConnector.connect(&address).await
        })
    }
}

/// One store, listening or not.
pub(crate) struct Node {
    pub(crate) transport: Transport,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) runtime: Arc<TestRuntime>,
    pub(crate) metrics: TransportMetrics,
    pub(crate) registry: Registry,
}

impl Node {
    pub(crate) fn new(store: u64, book: &Arc<AddressBook>) -> Self {
        let options = TransportOptions::default();
        Self::with(store, CLUSTER, book, Arc::new(TcpConnector), options)
    }

    pub(crate) fn with(
        store: u64,
        cluster: ClusterId,
        book: &Arc<AddressBook>,
        connector: Arc<dyn Connector>,
        options: TransportOptions,
    ) -> Self {
        let recorder = Arc::new(Recorder(watch::Sender::default()));
        let runtime = TestRuntime::new();
        let mut registry = Registry::default();
        let metrics = TransportMetrics::new(&mut registry);
        let transport = Transport::start(
            PeerIdentity { cluster, store: StoreId(store) },
            Arc::clone(book) as Arc<dyn AddressResolver>,
            Arc::clone(&recorder) as Arc<dyn MessageHandler>,
            connector,
            Arc::clone(&runtime) as Arc<dyn Runtime>,
            options,
            metrics.clone(),
        );
        Self { transport, recorder, runtime, metrics, registry }
    }

    /// A listening node, registered in the address book.
    pub(crate) async fn listening(store: u64, book: &Arc<AddressBook>) -> Self {
        let node = Self::new(store, book);
        book.set(store, node.listen("127.0.0.1:0".parse().unwrap()).await);
        node
    }

    /// Serves until the tokio runtime of the caller ends.
    pub(crate) async fn listen(&self, address: SocketAddr) -> SocketAddr {
        // The previous process on this address may take a moment to release it.
        let mut listener = None;
        let mut bind = || {
            listener = std::net::TcpListener::bind(address).ok();
            listener.is_some()
        };
        self.poll_until("the address is free", &mut bind).await;
        let listener = listener.unwrap();
        listener.set_nonblocking(true).unwrap();
        let listener = TcpListener::from_std(listener).unwrap();
        let address = listener.local_addr().unwrap();
        let router = tune_server(Server::builder()).add_service(self.transport.service());
        tokio::spawn(router.serve_with_incoming(TcpListenerStream::new(listener)));
        address
    }

    /// Waits until the handler has seen enough.
    pub(crate) async fn until(
        &self,
        what: &str,
        enough: impl FnMut(&Log) -> bool + Send,
    ) -> watch::Ref<'_, Log> {
        let mut log = self.recorder.0.subscribe();
        let seen = self.runtime.timeout(TIMEOUT, log.wait_for(enough)).await;
        assert!(seen.is_ok(), "timed out waiting until {what}");
        drop(seen);
        self.recorder.0.borrow()
    }

    /// Polls a condition that has no notification.
    pub(crate) async fn poll_until(&self, what: &str, condition: impl FnMut() -> bool + Send) {
        wait_until_within(TIMEOUT, what, condition).await;
    }
}

pub(crate) fn message(range: u64, call: u64, bytes: usize) -> Message {
    Message {
        range: range.into(),
        from: 1.into(),
        to: 2.into(),
        kind: 3,
        call,
        payload: vec![7; bytes].into(),
    }
}
