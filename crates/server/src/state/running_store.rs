//! The components that exist only once the node is a member of a cluster.

use std::borrow::Borrow;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use cribwork_engine::{LogWriter, StoreIdentity};
use cribwork_etcd::EtcdService;
use cribwork_kv::KvService;
use cribwork_multiraft::{MultiRaft, Sender};
use cribwork_pd::PlacementDriver;
use cribwork_transport::{Class, Message, SendError, SendProgress, Transport};
use cribwork_types::{ClusterId, StoreId};
use cribwork_workers::consistency_check::ConsistencyChecker;
use cribwork_workers::heartbeat::HeartbeatSender;
use cribwork_workers::local_ranges::LocalRanges;

use crate::lineage::Ledger;

/// The components of a store that is a member of a cluster.
pub(crate) struct RunningStore {
    pub(crate) identity: StoreIdentity,
    pub(crate) multi: MultiRaft,
    pub(crate) kv: KvService,
    pub(crate) etcd: EtcdService,
    pub(crate) pd: PlacementDriver,
    pub(crate) ranges: Arc<LocalRanges>,
    pub(crate) heartbeat: Arc<HeartbeatSender>,
    pub(crate) checker: Arc<ConsistencyChecker>,
    pub(crate) writer: LogWriter,
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) transport: Transport,
    pub(crate) sender: Arc<DetachableSender>,
}

impl RunningStore {
    pub(crate) fn cluster(&self) -> ClusterId {
        self.identity.cluster
    }

    pub(crate) fn store(&self) -> StoreId {
        self.identity.store
    }

    /// Closes the streams to and from other stores. Raft groups cannot send afterwards.
    pub(crate) fn disconnect(&self) {
        self.transport.shutdown();
        self.sender.0.store(None);
    }
}

/// The running store, once the node is a member.
///
/// It is held as a trait object to shorten the build. For each future that refers to the node, rustc would otherwise
/// prove again that every type inside the store is `Sync`.
#[derive(Default)]
pub(crate) struct RunningSlot(OnceLock<Box<dyn Borrow<RunningStore> + Send + Sync>>);

impl RunningSlot {
    pub(crate) fn get(&self) -> Option<&RunningStore> {
        self.0.get().map(|running| (**running).borrow())
    }

    /// Returns false if the slot was already filled.
    pub(super) fn fill(&self, running: RunningStore) -> bool {
        self.0.set(Box::new(running)).is_ok()
    }
}

/// Sends Raft messages through the transport until it is detached. The transport holds the Raft groups, to deliver to
/// them, so detaching is what breaks the reference cycle.
pub(crate) struct DetachableSender(ArcSwapOption<Transport>);

impl DetachableSender {
    pub(crate) fn new(transport: Transport) -> Arc<Self> {
        Arc::new(Self(ArcSwapOption::from_pointee(transport)))
    }
}

impl Sender for DetachableSender {
    fn send(&self, to: StoreId, class: Class, message: Message) -> Result<(), SendError> {
        match &*self.0.load() {
            Some(transport) => transport.send(to, class, message),
            None => Err(SendError::Shutdown),
        }
    }

    fn progress(&self, to: StoreId) -> Option<SendProgress> {
        self.0.load().as_ref()?.progress(to)
    }

    fn is_former_peer(&self, store: StoreId) -> bool {
        self.0.load().as_ref().is_some_and(|transport| transport.is_former_peer(store))
    }
}
