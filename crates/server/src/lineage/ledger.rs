//! The marks of a running node and of its peers, and the greetings by which nodes exchange and check them.
//!
//! A greeting also carries the sender's wall clock. It precedes every Raft message of a stream, so a node has compared
//! its clock with those of a quorum before it can lead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cribwork_engine::{Engine, EngineError, LogWriter, StoreIdentity};
use cribwork_proto::cribwork::lineage::{Greeting, Mark, PeerMark, SavedMarks};
use cribwork_rpc::{AddressBook, HybridClock, ServerError};
use cribwork_transport::{Admission, Class, Denial, Message, MessageHandler, Transport};
use cribwork_types::mutant;
use cribwork_types::{BoxFuture, RangeId, ReplicaId, Runtime, StoreId, WriteBatch};
use parking_lot::Mutex;
use prost::Message as _;
use tokio_util::sync::CancellationToken;

use super::{history, records, refusal};

/// Time between two steps of a run. A copy of a running store that is less than about two steps old is not detected.
const STEP_PERIOD: Duration = Duration::from_millis(500);
/// The kind of a greeting among the messages of a stream, far above those of Raft groups.
const GREETING_KIND: u8 = 200;
/// Longest greeting: a full history, and a little more.
const GREETING_BYTES_MAX: usize = (history::RUNS_MAX + 2) * 40;

/// Dependencies of a [`Ledger`].
pub(crate) struct LedgerParts {
    pub(crate) identity: StoreIdentity,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) writer: LogWriter,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) clock: Arc<HybridClock>,
    pub(crate) addresses: Arc<AddressBook>,
    /// Stops the node, once its store turns out to be stale.
    pub(crate) on_stale: Box<dyn Fn(ServerError) + Send + Sync>,
}

struct State {
    /// The last durable mark of each run, oldest first. The current run is the last.
    history: Vec<Mark>,
    /// The latest mark of each store that has not been decommissioned.
    peers: BTreeMap<StoreId, Mark>,
    /// The same as of the last save.
    saved: BTreeMap<StoreId, Mark>,
    /// Peers whose build understands greetings.
    greeted: BTreeSet<StoreId>,
}

impl State {
    fn current(&self) -> Mark {
        self.history.last().copied().unwrap_or_default()
    }
}

/// The latest marks of this store and of its peers.
pub(crate) struct Ledger {
    parts: LedgerParts,
    state: Mutex<State>,
    /// Held during a save, so that an older state never overwrites a newer one.
    saving: tokio::sync::Mutex<()>,
    is_stale: AtomicBool,
    this: Weak<Ledger>,
}

impl Ledger {
    /// Loads the marks and durably begins a new run.
    pub(crate) async fn open(parts: LedgerParts) -> Result<Arc<Self>, ServerError> {
        let (mut history, saved) = records::load(&*parts.engine)?;
        history::begin_run(&mut history, parts.runtime.random_u64());
        let holds = saved.cluster_id == parts.identity.cluster.get() && !mutant!("marks-forgotten");
        let peers = saved.peers.into_iter().filter(|_| holds);
        let peers: BTreeMap<_, _> =
            peers.filter_map(|peer| Some((StoreId(peer.store), peer.mark?))).collect();
        let mut batch = WriteBatch::new();
        records::put_history(&mut batch, &history[..history.len() - 1]);
        let state = State { history, saved: peers.clone(), peers, greeted: BTreeSet::new() };
        records::put_marks(&mut batch, &saved_marks(&parts, state.current(), &state.peers));
        parts.writer.write_durable(batch).await?;
        Ok(Arc::new_cyclic(|this| Self {
            parts,
            state: Mutex::new(state),
            saving: tokio::sync::Mutex::default(),
            is_stale: AtomicBool::new(false),
            this: this.clone(),
        }))
    }

    /// The latest mark that this node has received from `store`.
    pub(crate) fn recall(&self, store: StoreId) -> Option<Mark> {
        self.state.lock().peers.get(&store).copied()
    }

    /// A handler that takes greetings out of the peers' streams and passes all else on to `groups`.
    pub(crate) fn intercept(
        self: &Arc<Self>,
        groups: Arc<dyn MessageHandler>,
    ) -> Arc<dyn MessageHandler> {
        Arc::new(Intercept { ledger: self.clone(), groups })
    }

    /// Counts the steps of this run, and sends each to the peers. Runs until `stop`.
    pub(crate) async fn run(self: Arc<Self>, transport: Transport, stop: CancellationToken) {
        let mut called = BTreeSet::new();
        let steps = async {
            self.call_new_stores(&transport, &mut called);
            // A failed write stops the node by itself.
            while self.step(&transport).await.is_ok() {
                self.call_new_stores(&transport, &mut called);
            }
        };
        stop.run_until_cancelled(steps).await;
    }

    /// Opens a stream to each store once, so that stores which share no range check each other too.
    fn call_new_stores(&self, transport: &Transport, called: &mut BTreeSet<StoreId>) {
        called.retain(|store| !self.parts.addresses.is_removed(*store));
        for store in self.parts.addresses.members() {
            if called.insert(store.id) {
                // This fails only for this store itself, after its removal, and during shutdown.
                drop(transport.connect(store.id));
            }
        }
    }

    async fn step(&self, transport: &Transport) -> Result<(), EngineError> {
        self.parts.runtime.sleep(STEP_PERIOD).await;
        let saving = self.saving.lock().await;
        let next = {
            let mut state = self.state.lock();
            let stays = |store: &StoreId| !self.parts.addresses.is_removed(*store);
            state.peers.retain(|store, _| stays(store));
            state.greeted.retain(stays);
            let current = state.current();
            Mark { step: current.step + u64::from(!mutant!("steps-uncounted")), ..current }
        };
        self.save(next).await?;
        drop(saving);
        let greeted = self.state.lock().greeted.clone();
        for peer in greeted {
            let (range, from, to) = (RangeId(u64::MAX), ReplicaId(0), ReplicaId(0));
            let payload = self.encode_greeting(peer, 1);
            let message = Message { range, from, to, kind: GREETING_KIND, call: 0, payload };
            // The next greeting replaces one that is lost.
            drop(transport.send(peer, Class::Control, message));
        }
        Ok(())
    }

    /// Makes `own` and the peers' marks durable. The caller holds `saving`.
    async fn save(&self, own: Mark) -> Result<(), EngineError> {
        let peers = self.state.lock().peers.clone();
        let mut batch = WriteBatch::new();
        records::put_marks(&mut batch, &saved_marks(&self.parts, own, &peers));
        self.parts.writer.write_durable(batch).await?;
        let mut state = self.state.lock();
        state.history.pop();
        state.history.push(own);
        state.saved = peers;
        Ok(())
    }

    /// A greeting with the last `runs` runs.
    fn encode_greeting(&self, peer: StoreId, runs: usize) -> Bytes {
        let state = self.state.lock();
        let greeting = Greeting {
            history: state.history[state.history.len().saturating_sub(runs)..].to_vec(),
            receiver: state.peers.get(&peer).copied(),
            wall_ms: self.parts.clock.own_ms(),
        };
        greeting.encode_to_vec().into()
    }

    /// Checks this store against what `witness` remembers of it, and stops the node if it is stale.
    fn check_own(&self, witness: StoreId, seen: Option<Mark>) {
        let Some(seen) = seen.filter(|_| !mutant!("handshake-unchecked")) else { return };
        let Err(gap) = history::check(&self.state.lock().history, seen) else { return };
        self.refuse_own(&gap.explain(witness));
    }

    /// Stops the node, and keeps its store from starting again in this cluster.
    pub(crate) fn refuse_own(&self, reason: &str) {
        if self.is_stale.swap(true, Ordering::AcqRel) {
            return;
        }
        let StoreIdentity { cluster, store, .. } = self.parts.identity;
        if let Err(error) = records::save_refusal(&*self.parts.engine, cluster, reason) {
            tracing::warn!(%error, "cannot record that this store is stale");
        }
        (self.parts.on_stale)(refusal(store, reason));
    }

    /// Checks both stores, then records and returns the caller's current mark.
    fn take_handshake(
        &self,
        peer: StoreId,
        greeting: Option<Bytes>,
    ) -> Result<Option<Mark>, Denial> {
        let deny = |reason: String| Denial { reason, details: Bytes::new() };
        let greeting = greeting.map(|bytes| decode(bytes).ok_or("the greeting is malformed"));
        let greeting = greeting.transpose().map_err(|why| deny(why.to_owned()))?;
        self.check_own(peer, greeting.as_ref().and_then(|(greeting, _)| greeting.receiver));
        if self.is_stale.load(Ordering::Acquire) {
            return Err(deny("the data directory of the called node is stale".to_owned()));
        }
        let mut state = self.state.lock();
        let Some((greeting, current)) = greeting else {
            state.greeted.remove(&peer);
            return Ok(None);
        };
        let seen = state.peers.get(&peer).filter(|_| !mutant!("handshake-unchecked"));
        if let Some(seen) = seen
            && let Err(gap) = history::check(&greeting.history, *seen)
        {
            let reason = gap.explain(self.parts.identity.store);
            return Err(Denial { reason, details: seen.encode_to_vec().into() });
        }
        if self.parts.addresses.is_removed(peer) {
            return Ok(None);
        }
        state.peers.insert(peer, current);
        state.greeted.insert(peer);
        self.parts.clock.observe_peer(peer, greeting.wall_ms);
        Ok(Some(current))
    }

    /// Completes when this node's record of the peer's run `current` is durable.
    async fn record_run(&self, peer: StoreId, current: Mark) -> Result<(), Denial> {
        let deny = |reason: String| Denial { reason, details: Bytes::new() };
        let is_saved =
            || self.state.lock().saved.get(&peer).is_some_and(|it| same_run(*it, current));
        if !is_saved() {
            let _saving = self.saving.lock().await;
            if !is_saved() {
                let own = self.state.lock().current();
                self.save(own).await.map_err(|error| deny(error.to_string()))?;
            }
        }
        match self.recall(peer).is_none_or(|latest| same_run(latest, current)) {
            true => Ok(()),
            false => Err(deny(format!("a later run of store {peer} has connected"))),
        }
    }

    /// Handles a greeting that arrived within an open stream.
    fn take_step(&self, peer: StoreId, payload: Bytes) {
        let Some((greeting, current)) = decode(payload) else { return };
        self.check_own(peer, greeting.receiver);
        let mut state = self.state.lock();
        if let Some(seen) = state.peers.get_mut(&peer).filter(|seen| same_run(**seen, current))
            && !self.parts.addresses.is_removed(peer)
        {
            seen.step = seen.step.max(current.step);
            self.parts.clock.observe_peer(peer, greeting.wall_ms);
        }
    }
}

impl Admission for Ledger {
    fn greeting(&self, peer: StoreId) -> Bytes {
        self.encode_greeting(peer, history::RUNS_MAX)
    }

    fn admit(&self, peer: StoreId, greeting: Option<Bytes>) -> BoxFuture<Result<(), Denial>> {
        let (taken, ledger) = (self.take_handshake(peer, greeting), self.this.upgrade());
        Box::pin(async move {
            match taken?.zip(ledger) {
                Some((current, ledger)) => ledger.record_run(peer, current).await,
                None => Ok(()),
            }
        })
    }

    fn denied(&self, peer: StoreId, details: Bytes) {
        self.check_own(peer, Mark::decode(details).ok());
    }
}

fn same_run(a: Mark, b: Mark) -> bool {
    (a.run, a.incarnation) == (b.run, b.incarnation)
}

/// A well-formed greeting, and the sender's current mark.
fn decode(bytes: Bytes) -> Option<(Greeting, Mark)> {
    let greeting = (bytes.len() <= GREETING_BYTES_MAX).then(|| Greeting::decode(bytes))?.ok()?;
    let current = *greeting.history.last()?;
    Some((greeting, current))
}

fn saved_marks(parts: &LedgerParts, own: Mark, peers: &BTreeMap<StoreId, Mark>) -> SavedMarks {
    let peers =
        peers.iter().map(|(store, mark)| PeerMark { store: store.get(), mark: Some(*mark) });
    SavedMarks { cluster_id: parts.identity.cluster.get(), own: Some(own), peers: peers.collect() }
}

struct Intercept {
    ledger: Arc<Ledger>,
    groups: Arc<dyn MessageHandler>,
}

impl MessageHandler for Intercept {
    fn on_message(&self, from: StoreId, message: Message) {
        if message.kind == GREETING_KIND {
            self.ledger.take_step(from, message.payload);
        } else if !self.ledger.is_stale.load(Ordering::Relaxed) {
            self.groups.on_message(from, message);
        }
    }

    fn on_connected(&self, peer: StoreId) {
        self.groups.on_connected(peer);
    }

    fn on_accepted(&self, peer: StoreId) {
        self.groups.on_accepted(peer);
    }

    fn on_disconnected(&self, peer: StoreId) {
        self.groups.on_disconnected(peer);
    }

    fn on_round_trip(&self, peer: StoreId, took: Duration) {
        self.groups.on_round_trip(peer, took);
    }
}
