//! A network between stores of one process, which a test can delay, cut and filter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cribwork_transport::{Class, Message, MessageHandler, SendError, SendProgress};
use cribwork_types::{Runtime, StoreId};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::context::parts::Sender;
use crate::store::MultiRaft;

/// Most messages in flight from one store to another. Further ones are lost.
const IN_FLIGHT_MAX: usize = 1 << 20;
/// A link with a limited bandwidth reports a backlog if its queue lasts longer than this.
const BACKLOG: Duration = Duration::from_millis(400);

/// A sender and a receiver.
type Link = (StoreId, StoreId);
type Filter = Box<dyn FnMut(Link, Class, &Message) -> bool + Send>;

/// Delivers the messages of each link in order.
pub struct MemoryNetwork {
    runtime: Arc<dyn Runtime>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The messages in flight, each with the time at which it arrives.
    /// Those that wait for bandwidth have their own queue.
    queues: BTreeMap<(Link, bool), mpsc::Sender<(Duration, Message)>>,
    /// The attached stores, each with the number of its [`Port`].
    stores: BTreeMap<StoreId, (u64, Arc<dyn MessageHandler>)>,
    ports: u64,
    isolated: BTreeSet<StoreId>,
    decommissioned: BTreeSet<StoreId>,
    cut_links: BTreeSet<Link>,
    is_down: bool,
    drops: Option<Filter>,
    delay: Duration,
    /// Bytes of data and bulk that a link carries in a second, if that is limited.
    bandwidth: Option<u32>,
    /// When each such message of a link leaves its queue.
    departures: BTreeMap<Link, Vec<Duration>>,
    delivered: BTreeMap<Link, u64>,
    delivered_bytes: usize,
}

impl MemoryNetwork {
    /// A network without stores, whose tasks run on `runtime`.
    pub fn new(runtime: Arc<dyn Runtime>) -> Arc<Self> {
        Arc::new(Self { runtime, state: Mutex::default() })
    }

    /// Connects a store, and starts its Raft groups.
    pub fn attach(self: &Arc<Self>, store: StoreId, multi: &MultiRaft) {
        let mut state = self.state.lock();
        state.ports += 1;
        let number = state.ports;
        state.stores.insert(store, (number, multi.handler()));
        drop(state);
        multi.start(Arc::new(Port { network: self.clone(), store, number }));
    }

    /// Disconnects a store whose process has ended.
    pub fn detach(&self, store: StoreId) {
        let _handler = self.state.lock().stores.remove(&store);
    }

    /// Delays every later message by half of `round_trip`.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.state.lock().delay = round_trip / 2;
    }

    /// Limits the data and bulk of each link. Control messages then overtake them.
    #[doc(hidden)]
    pub fn set_bandwidth(&self, bytes_per_second: u32) {
        self.state.lock().bandwidth = Some(bytes_per_second);
    }

    /// Tells every store that its peers are `round_trip` away. Any further delay then looks like that of busy machines.
    #[doc(hidden)]
    pub fn report_round_trip(&self, round_trip: Duration) {
        let stores = self.state.lock().stores.clone();
        for (store, (_, handler)) in &stores {
            let peers = stores.keys().filter(|peer| *peer != store);
            peers.for_each(|peer| handler.on_round_trip(*peer, round_trip));
        }
    }

    /// Drops all messages from and to `store`.
    pub fn isolate(&self, store: StoreId) {
        self.state.lock().isolated.insert(store);
    }

    /// Tells the other stores that `store` has left the cluster. It does not learn that itself.
    #[doc(hidden)]
    pub fn decommission(&self, store: StoreId) {
        self.state.lock().decommissioned.insert(store);
    }

    /// Ends the isolation of `store`.
    pub fn heal(&self, store: StoreId) {
        self.state.lock().isolated.remove(&store);
    }

    /// Drops all messages between two stores.
    pub fn cut_link(&self, one: StoreId, other: StoreId) {
        self.state.lock().cut_links.extend([(one, other), (other, one)]);
    }

    /// Closes every connection, or opens them again. Unlike with the other faults, the stores are told.
    pub fn set_down(&self, is_down: bool) {
        self.state.lock().is_down = is_down;
        let stores = self.state.lock().stores.clone();
        for (store, (_, handler)) in &stores {
            for peer in stores.keys().filter(|peer| *peer != store) {
                match is_down {
                    true => handler.on_disconnected(*peer),
                    false => handler.on_connected(*peer),
                }
            }
        }
    }

    /// Drops each later message for which `drops` returns true, and replaces any earlier filter. To delay a message,
    /// the filter keeps a copy, and the test passes it to [`Self::deliver`]. The filter must not call the network.
    pub fn drop_if(&self, drops: impl FnMut(Link, Class, &Message) -> bool + Send + 'static) {
        self.state.lock().drops = Some(Box::new(drops));
    }

    /// Hands a message to its receiver, unless the link is cut.
    pub fn deliver(&self, (from, to): Link, message: Message) {
        let mut state = self.state.lock();
        let is_cut = state.is_down
            || [from, to].iter().any(|store| state.isolated.contains(store))
            || state.cut_links.contains(&(from, to));
        let Some((_, handler)) = state.stores.get(&to).filter(|_| !is_cut).cloned() else { return };
        *state.delivered.entry((from, to)).or_default() += 1;
        state.delivered_bytes += message.payload.len();
        drop(state);
        handler.on_message(from, message);
    }

    /// The number of messages delivered from `from` to `to`.
    pub fn delivered(&self, from: StoreId, to: StoreId) -> u64 {
        self.state.lock().delivered.get(&(from, to)).copied().unwrap_or_default()
    }

    /// The bytes of payload in all delivered messages.
    pub fn delivered_bytes(&self) -> usize {
        self.state.lock().delivered_bytes
    }

    fn start_link(self: &Arc<Self>, link: Link) -> mpsc::Sender<(Duration, Message)> {
        let (queue, mut messages) = mpsc::channel::<(Duration, Message)>(IN_FLIGHT_MAX);
        let network = self.clone();
        self.runtime.spawn(Box::pin(async move {
            while let Some((due, message)) = messages.recv().await {
                let left = due.saturating_sub(network.runtime.now());
                if !left.is_zero() {
                    network.runtime.sleep(left).await;
                }
                network.deliver(link, message);
            }
        }));
        queue
    }
}

struct Port {
    network: Arc<MemoryNetwork>,
    store: StoreId,
    /// openraft's own tasks outlive a killed node, and must not send messages as its successor.
    number: u64,
}

impl Sender for Port {
    fn send(&self, to: StoreId, class: Class, message: Message) -> Result<(), SendError> {
        let (mut state, link) = (self.network.state.lock(), (self.store, to));
        let is_attached = state.stores.get(&self.store).is_some_and(|it| it.0 == self.number);
        if is_attached && !state.drops.as_mut().is_some_and(|drops| drops(link, class, &message)) {
            let mut leaves = self.network.runtime.now();
            let bandwidth = state.bandwidth.filter(|_| class != Class::Control);
            if let Some(bandwidth) = bandwidth {
                let departures = state.departures.entry(link).or_default();
                leaves = leaves.max(departures.last().copied().unwrap_or_default())
                    + Duration::from_secs(message.payload.len() as u64) / bandwidth;
                departures.push(leaves);
            }
            let due = leaves + state.delay;
            let queue = state.queues.entry((link, bandwidth.is_some()));
            let _ = queue.or_insert_with(|| self.network.start_link(link)).try_send((due, message));
        }
        Ok(())
    }

    fn is_former_peer(&self, store: StoreId) -> bool {
        self.network.state.lock().decommissioned.contains(&store)
    }

    fn progress(&self, to: StoreId) -> Option<SendProgress> {
        let (state, now) = (self.network.state.lock(), self.network.runtime.now());
        let departures = state.departures.get(&(self.store, to))?;
        let left = departures.partition_point(|at| *at <= now);
        let progress = SendProgress::of_one_queue(departures.len() as u64, left as u64);
        Some(progress.with_backlog(departures.last().is_some_and(|at| *at > now + BACKLOG)))
    }
}
