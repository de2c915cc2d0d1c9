//! Copies of a store, and the checks that keep them out of the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cribwork_config::NodeSettings;
use cribwork_engine::{
    Engine, LogWriter, LogWriterMetrics, LogWriterOptions, MemoryEngine, StoreIdentity,
};
use cribwork_multiraft::StoreView;
use cribwork_rpc::{AddressBook, HybridClock};
use cribwork_testkit::TestRuntime;
use cribwork_transport::{
    Admission, Denial, Message, MessageHandler, PeerIdentity, Transport, TransportMetrics,
    TransportOptions,
};
use cribwork_types::{Cf, ClusterId, KeyRange, StoreId, WriteBatch};
use prometheus_client::registry::Registry;
use tokio_util::sync::CancellationToken;

use super::harness::{TestNode, config};
use super::loopback::Loopback;
use crate::ClusterRecovery;
use crate::lineage::{Ledger, LedgerParts, check_before_start};

const CLUSTER: ClusterId = ClusterId(77);
const COPIED: StoreId = StoreId(1);
const WITNESS: StoreId = StoreId(2);

/// One run of a store.
struct Run {
    engine: Arc<MemoryEngine>,
    ledger: Arc<Ledger>,
    stop: CancellationToken,
}

impl Run {
    async fn start(store: StoreId, engine: Arc<MemoryEngine>) -> Self {
        let (runtime, stop) = (TestRuntime::new(), CancellationToken::new());
        let writer = LogWriter::start(
            engine.clone(),
            runtime.clone(),
            LogWriterOptions::default(),
            LogWriterMetrics::register(&mut Registry::default()),
            Arc::new(|error| panic!("{error}")),
        );
        let stale = stop.clone();
        let parts = LedgerParts {
            identity: StoreIdentity { cluster: CLUSTER, store, boot_count: 1 },
            engine: engine.clone(),
            writer,
            clock: Arc::new(HybridClock::new(runtime.clone())),
            runtime,
            addresses: Arc::default(),
            on_stale: Box::new(move |_| stale.cancel()),
        };
        Self { engine, ledger: Ledger::open(parts).await.unwrap(), stop }
    }

    async fn greet(&self, witness: &Run) -> Result<(), Denial> {
        witness.ledger.admit(COPIED, Some(self.ledger.greeting(WITNESS))).await
    }
}

struct NoGroups;

impl MessageHandler for NoGroups {
    fn on_message(&self, _: StoreId, _: Message) {}
}

fn copy_of(engine: &dyn Engine) -> Arc<MemoryEngine> {
    let (snapshot, copy, mut batch) = (engine.snapshot(), MemoryEngine::new(), WriteBatch::new());
    for cf in Cf::ALL {
        let mut cursor = snapshot.cursor(cf, &KeyRange::all());
        let mut found = cursor.seek_to_first().unwrap();
        while found {
            batch.put(cf, cursor.key().to_vec(), cursor.value().to_vec());
            found = cursor.next().unwrap();
        }
    }
    copy.write(&batch).unwrap();
    copy
}

/// A run of a copy that was taken from a stopped store, and a witness of the original's next run.
async fn stale_copy() -> (Run, Run) {
    let original = Run::start(COPIED, MemoryEngine::new()).await.engine;
    let (copy, witness) = (copy_of(&*original), Run::start(WITNESS, MemoryEngine::new()).await);
    Run::start(COPIED, original).await.greet(&witness).await.unwrap();
    (Run::start(COPIED, copy).await, witness)
}

#[tokio::test(start_paused = true)]
async fn a_handshake_refuses_and_stops_a_stale_copy() {
    let (copy, witness) = stale_copy().await;
    let denial = copy.greet(&witness).await.expect_err("a peer admitted a stale copy");
    copy.ledger.denied(WITNESS, denial.details);
    assert!(copy.stop.is_cancelled(), "a refused copy kept running");
}

#[tokio::test(start_paused = true)]
async fn a_restarted_peer_still_refuses_a_stale_copy() {
    let (copy, witness) = stale_copy().await;
    let witness = Run::start(WITNESS, witness.engine.crash()).await;
    assert!(copy.greet(&witness).await.is_err(), "a restarted peer admitted a stale copy");
}

#[tokio::test(start_paused = true)]
async fn a_copy_of_a_running_store_is_stale_two_seconds_later() {
    let original = Run::start(COPIED, MemoryEngine::new()).await;
    let copy = copy_of(&*original.engine);
    let transport = Transport::start(
        PeerIdentity { cluster: CLUSTER, store: COPIED },
        Arc::new(AddressBook::new()),
        Arc::new(NoGroups),
        Arc::new(Loopback::default()),
        TestRuntime::new(),
        TransportOptions::default(),
        TransportMetrics::new(&mut Registry::default()),
    );
    let running = original.ledger.clone().run(transport, original.stop.clone());
    tokio::time::timeout(Duration::from_secs(2), running).await.unwrap_err();
    let witness = Run::start(WITNESS, MemoryEngine::new()).await;
    original.greet(&witness).await.unwrap();
    let admitted = Run::start(COPIED, copy).await.greet(&witness).await;
    assert!(admitted.is_err(), "a peer admitted an old copy of a running store");
}

#[test]
fn a_current_copy_does_not_start_beside_its_original() {
    let dir = tempfile::tempdir().unwrap();
    let node = TestNode::paused(dir.path(), 1);
    let state = node.node().state();
    let config =
        NodeSettings { join: vec![node.node().advertised().to_owned()], ..NodeSettings::default() };
    let copy = copy_of(&*state.engine);
    let checked = node.wait(check_before_start(&*copy, &config, &state.peers, &*state.runtime));
    let refusal = checked.unwrap().expect("a store was allowed to run twice");
    assert!(refusal.to_string().contains("already running"), "{refusal}");
    node.shutdown();
}

#[test]
fn a_store_does_not_start_once_it_has_met_its_clusters_successor() {
    let dir = tempfile::tempdir().unwrap();
    let old = TestNode::paused(dir.path(), 1);
    let [lost, survivor] = [(); 2].map(|()| copy_of(&*old.node().state().engine));
    let (_, store) = old.node().identity().unwrap();
    let snapshot = survivor.snapshot();
    let views = [StoreView { store, snapshot: &*snapshot }];
    let recovery = ClusterRecovery::plan(&views, &*old.node().runtime()).unwrap();
    recovery.write(&BTreeMap::from([(store, survivor.clone() as Arc<dyn Engine>)])).unwrap();
    old.shutdown();

    let node = TestNode::start_over(&config(dir.path()), survivor);
    let state = node.node().state();
    // The second start reaches nobody.
    for join in [vec![node.node().advertised().to_owned()], Vec::new()] {
        let config = NodeSettings { join, ..NodeSettings::default() };
        let checked = node.wait(check_before_start(&*lost, &config, &state.peers, &*state.runtime));
        let refusal = checked.unwrap().expect("a store of a replaced cluster may start");
        assert!(refusal.to_string().contains("has replaced its cluster"), "{refusal}");
    }
    node.shutdown();
}
