//! Limits the connections and open requests of a port.
//!
//! Each resource of a connection (streams, windows, headers) has its own bound, so limiting the number of connections
//! bounds the total. New connections are never rejected, because early clients could then lock out all others. Instead,
//! an existing connection is evicted:
//!
//! - Above [`ConnectionLimits::connections_max`], the idlest connection is closed. If many connections have made no
//!   request yet, it is one of those, so that they cannot evict a client that waits for its response.
//! - Above [`ConnectionLimits::open_requests_max`], the connection with the most open requests is closed. A request is
//!   open until its body has been received.
//!
//! A connection counts as a peer's from its first call of a service that only nodes use. Peers have their own budget,
//! and only another peer can evict one. On a port with TLS, a connection is *unconfirmed* until its first admitted call.
//! Those have a third budget, so a caller without credentials evicts no client.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cribwork_types::Runtime;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// A connection that has sent nothing this long after connecting is evicted first. Real clients send at once.
const FIRST_DATA_GRACE: Duration = Duration::from_secs(1);
/// One in this many connections is reserved for clients, however many peers there are. A new connection counts as a
/// client's until its first call, so peers need that reserve too.
const CLIENT_RESERVE_DIVISOR: usize = 4;
/// Unconfirmed connections may add the connection limit divided by this.
const UNCONFIRMED_DIVISOR: usize = 4;
/// Connections that have made no request are evicted first while more than one in this many is of that kind. Below
/// that, a new client has time for its first request.
const UNUSED_DIVISOR: usize = 4;

/// The limits of one port.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// Maximum number of connections, including those of peers.
    pub connections_max: usize,
    /// Maximum number of requests whose body is still being received. Applies to clients and to peers separately.
    pub open_requests_max: usize,
}

/// The connection counts of one port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConnectionUsage {
    /// Open connections, including unconfirmed ones.
    pub open: usize,
    /// [`ConnectionLimits::connections_max`].
    pub max: usize,
    /// Connections admitted so far.
    pub accepted: u64,
}

/// Tracks the connections of one port, and evicts some when a limit is exceeded.
pub struct ConnectionLimiter {
    limits: ConnectionLimits,
    runtime: Arc<dyn Runtime>,
    connections: Mutex<Connections>,
}

/// The admitted connections. An evicted connection is removed at once, before its socket closes. Otherwise the limit
/// would remain exceeded and all other connections would be evicted too.
#[derive(Default)]
struct Connections {
    last_id: u64,
    clients: Group,
    peers: Group,
    unconfirmed: Group,
}

/// Connections that share one budget.
#[derive(Default)]
struct Group {
    admitted: BTreeMap<u64, Slot>,
    open_requests: usize,
}

struct Slot {
    state: Arc<ConnectionState>,
    open_requests: usize,
    has_made_request: bool,
}

/// The permit of one admitted connection. Dropping it frees the connection's slot.
pub struct ConnectionPermit {
    id: u64,
    limiter: Arc<ConnectionLimiter>,
    state: Arc<ConnectionState>,
}

/// The shared state of a connection. It is separate from [`ConnectionPermit`], whose drop takes the lock under which
/// this is read.
struct ConnectionState {
    id: u64,
    /// Cancelled when the connection must close.
    closing: CancellationToken,
    /// True if the connection was evicted, as opposed to closed by the node's shutdown.
    evicted: AtomicBool,
    /// Whether it has sent anything.
    has_sent: AtomicBool,
    /// When it last sent data, in milliseconds of the runtime clock.
    last_active_ms: AtomicU64,
}

impl ConnectionState {
    fn close(&self, why: &str) {
        tracing::debug!(connection = self.id, "{why}: closing a connection");
        self.evicted.store(true, Ordering::Relaxed);
        self.closing.cancel();
    }
}

impl Connections {
    /// The group of connection `id`, or the clients' group if it has been removed.
    fn group_of(&mut self, id: u64) -> &mut Group {
        match self.peers.admitted.contains_key(&id) {
            true => &mut self.peers,
            false if self.unconfirmed.admitted.contains_key(&id) => &mut self.unconfirmed,
            false => &mut self.clients,
        }
    }

    /// Evicts a client if there are `max` connections.
    fn make_room(&mut self, max: usize, now_ms: u64) -> Option<Arc<ConnectionState>> {
        let count = self.clients.admitted.len() + self.peers.admitted.len();
        (count >= max).then(|| self.clients.evict_idlest(now_ms)).flatten()
    }
}

impl Group {
    /// Removes a connection that has never sent data, or else one of too many that have made no request, or else the
    /// one that has been idle longest.
    fn evict_idlest(&mut self, now_ms: u64) -> Option<Arc<ConnectionState>> {
        let grace_start_ms = now_ms.saturating_sub(FIRST_DATA_GRACE.as_millis() as u64);
        let unused = self.admitted.values().filter(|slot| !slot.has_made_request).count();
        let too_many_unused = unused > self.admitted.len() / UNUSED_DIVISOR;
        self.evict(|slot| {
            let last_active = slot.state.last_active_ms.load(Ordering::Relaxed);
            let never_sent =
                !slot.state.has_sent.load(Ordering::Relaxed) && last_active <= grace_start_ms;
            (!never_sent, too_many_unused && slot.has_made_request, last_active)
        })
    }

    /// Removes the connection with the lowest rank. The caller must close it.
    fn evict<K: Ord>(&mut self, rank: impl Fn(&Slot) -> K) -> Option<Arc<ConnectionState>> {
        let slot = self.admitted.values().min_by_key(|slot| rank(slot))?;
        let state = slot.state.clone();
        self.remove(state.id);
        Some(state)
    }

    fn remove(&mut self, id: u64) -> Option<Slot> {
        let slot = self.admitted.remove(&id)?;
        self.open_requests -= slot.open_requests;
        Some(slot)
    }
}

impl ConnectionLimiter {
    /// Creates a limiter without connections.
    pub fn new(limits: ConnectionLimits, runtime: Arc<dyn Runtime>) -> Arc<Self> {
        Arc::new(Self { limits, runtime, connections: Mutex::default() })
    }

    /// The current counts.
    pub fn usage(&self) -> ConnectionUsage {
        let all = self.connections.lock();
        let groups = [&all.clients, &all.peers, &all.unconfirmed];
        let open = groups.iter().map(|group| group.admitted.len()).sum();
        ConnectionUsage { open, max: self.limits.connections_max, accepted: all.last_id }
    }

    /// True if a connection other than a peer's is open.
    #[doc(hidden)]
    pub fn has_clients(&self) -> bool {
        !self.connections.lock().clients.admitted.is_empty()
    }

    fn now_ms(&self) -> u64 {
        self.runtime.now().as_millis() as u64
    }

    /// Admits a connection, evicting another one at the limit. Cancelling `stop` closes the connection too.
    pub fn admit(self: &Arc<Self>, stop: &CancellationToken) -> Arc<ConnectionPermit> {
        self.admit_as(stop, true)
    }

    /// As [`Self::admit`], for a connection that evicts only its own kind until [`ConnectionPermit::confirm`].
    pub fn admit_unconfirmed(self: &Arc<Self>, stop: &CancellationToken) -> Arc<ConnectionPermit> {
        self.admit_as(stop, false)
    }

    fn admit_as(
        self: &Arc<Self>,
        stop: &CancellationToken,
        confirmed: bool,
    ) -> Arc<ConnectionPermit> {
        let now_ms = self.now_ms();
        let mut connections = self.connections.lock();
        connections.last_id += 1;
        let id = connections.last_id;
        let state = Arc::new(ConnectionState {
            id,
            closing: stop.child_token(),
            evicted: AtomicBool::new(false),
            has_sent: AtomicBool::new(false),
            last_active_ms: AtomicU64::new(now_ms),
        });
        // Evict before inserting, so that the new connection is not the victim when all clients are busy.
        let max = self.limits.connections_max;
        let (victim, group) = match confirmed {
            true => (connections.make_room(max, now_ms), &mut connections.clients),
            false => {
                let group = &mut connections.unconfirmed;
                let is_full = group.admitted.len() >= max.div_ceil(UNCONFIRMED_DIVISOR);
                (is_full.then(|| group.evict_idlest(now_ms)).flatten(), group)
            }
        };
        let slot = Slot { state: state.clone(), open_requests: 0, has_made_request: false };
        group.admitted.insert(id, slot);
        drop(connections);
        if let Some(victim) = victim {
            victim.close("too many connections");
        }
        Arc::new(ConnectionPermit { id, limiter: self.clone(), state })
    }
}

impl ConnectionPermit {
    /// A token that is cancelled when the connection must close.
    pub fn closing(&self) -> &CancellationToken {
        &self.state.closing
    }

    /// Evicts this connection, and logs `why`.
    pub fn close(&self, why: &str) {
        self.state.close(why);
    }

    /// True if the connection was evicted. Nothing more that it sends is served.
    pub fn is_evicted(&self) -> bool {
        self.state.evicted.load(Ordering::Relaxed)
    }

    /// Records that the connection has sent data.
    pub fn record_activity(&self) {
        self.state.has_sent.store(true, Ordering::Relaxed);
        self.state.last_active_ms.store(self.limiter.now_ms(), Ordering::Relaxed);
    }

    /// Moves an unconfirmed connection to the clients' budget.
    pub fn confirm(&self) {
        let mut connections = self.limiter.connections.lock();
        let Some(slot) = connections.unconfirmed.remove(self.id) else { return };
        let victim =
            connections.make_room(self.limiter.limits.connections_max, self.limiter.now_ms());
        connections.clients.open_requests += slot.open_requests;
        connections.clients.admitted.insert(self.id, slot);
        drop(connections);
        if let Some(victim) = victim {
            victim.close("too many connections");
        }
    }

    /// Moves the connection to the peers' budget.
    pub fn mark_as_peer(&self) {
        let mut connections = self.limiter.connections.lock();
        let Some(slot) = connections.clients.remove(self.id) else { return };
        let max = self.limiter.limits.connections_max;
        let mut victim = None;
        if connections.peers.admitted.len() >= max - max.div_ceil(CLIENT_RESERVE_DIVISOR) {
            victim = connections.peers.evict_idlest(self.limiter.now_ms());
        }
        connections.peers.open_requests += slot.open_requests;
        connections.peers.admitted.insert(self.id, slot);
        drop(connections);
        if let Some(victim) = victim {
            victim.close("too many peer connections");
        }
    }

    /// Counts a request whose body is still being received. Returns `None` if the connection is evicted, which this
    /// request itself may cause.
    pub fn open_request(self: &Arc<Self>) -> Option<OpenRequest> {
        let mut connections = self.limiter.connections.lock();
        let group = connections.group_of(self.id);
        let slot = group.admitted.get_mut(&self.id)?;
        slot.open_requests += 1;
        slot.has_made_request = true;
        group.open_requests += 1;
        let mut victim = None;
        if group.open_requests > self.limiter.limits.open_requests_max {
            victim = group.evict(|slot| Reverse(slot.open_requests));
        }
        let is_admitted = group.admitted.contains_key(&self.id);
        drop(connections);
        if let Some(victim) = victim {
            victim.close("too many open requests");
        }
        is_admitted.then(|| OpenRequest(self.clone()))
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.limiter.connections.lock().group_of(self.id).remove(self.id);
    }
}

/// Counts as an open request of its connection until dropped.
pub struct OpenRequest(Arc<ConnectionPermit>);

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let mut connections = self.0.limiter.connections.lock();
        let group = connections.group_of(self.0.id);
        if let Some(slot) = group.admitted.get_mut(&self.0.id) {
            slot.open_requests -= 1;
            group.open_requests -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Handle;

    use super::*;
    use cribwork_runtime::TokioRuntime;

    fn limiter(connections_max: usize, open_requests_max: usize) -> Arc<ConnectionLimiter> {
        let runtime = Arc::new(TokioRuntime::new(Handle::current()));
        ConnectionLimiter::new(ConnectionLimits { connections_max, open_requests_max }, runtime)
    }

    fn active_at(permit: &ConnectionPermit, ms: u64) {
        permit.state.has_sent.store(true, Ordering::Relaxed);
        permit.state.last_active_ms.store(ms, Ordering::Relaxed);
    }

    #[tokio::test(start_paused = true)]
    async fn the_connection_limit_evicts_the_idlest_connection() {
        let (limiter, stop) = (limiter(3, 9), CancellationToken::new());
        tokio::time::advance(FIRST_DATA_GRACE).await;
        let [a, b, c] = [(); 3].map(|()| limiter.admit(&stop));
        active_at(&a, 700);
        active_at(&b, 600);
        active_at(&c, 650);
        let d = limiter.admit(&stop);
        let closed =
            |permits: [&ConnectionPermit; 4]| permits.map(|permit| permit.closing().is_cancelled());
        assert_eq!(closed([&a, &b, &c, &d]), [false, true, false, false]);
        assert_eq!(limiter.connections.lock().clients.admitted.len(), 3, "even before it closes");
        drop(b);

        // A connection that has never sent data is evicted first, after the grace period.
        tokio::time::advance(FIRST_DATA_GRACE * 2).await;
        active_at(&a, 1);
        let e = limiter.admit(&stop);
        assert_eq!(closed([&a, &c, &d, &e]), [false, false, true, false]);
        stop.cancel();
        assert!(e.closing().is_cancelled(), "shutdown closes all connections");
    }

    #[tokio::test]
    async fn connections_without_requests_do_not_evict_a_waiting_client() {
        let (limiter, stop) = (limiter(8, 9), CancellationToken::new());
        let connect = |ms| {
            let permit = limiter.admit(&stop);
            active_at(&permit, ms);
            permit
        };
        let waiting = connect(1);
        drop(waiting.open_request());
        let crowd: Vec<_> = (2..50).map(connect).collect();
        assert!(!waiting.is_evicted());
        assert_eq!(crowd.iter().filter(|permit| !permit.is_evicted()).count(), 7);

        // Among clients that make requests, the idlest is evicted, and not the one that has just connected.
        for permit in &crowd[..47] {
            drop(permit.open_request());
        }
        let _next = connect(50);
        assert!(waiting.is_evicted() && !crowd[47].is_evicted());
    }

    #[tokio::test]
    async fn the_request_limit_evicts_the_connection_with_the_most_requests() {
        let (limiter, stop) = (limiter(9, 5), CancellationToken::new());
        let [modest, greedy] = [(); 2].map(|()| limiter.admit(&stop));
        let one = modest.open_request();
        let many: Vec<_> = (0..4).map(|_| greedy.open_request()).collect();
        assert!(many.iter().all(Option::is_some) && !greedy.closing().is_cancelled());
        let another = modest.open_request();
        assert!(greedy.closing().is_cancelled() && !modest.closing().is_cancelled());
        // Further requests of the evicted connection evict no other connection.
        let more: Vec<_> = (0..9).map(|_| greedy.open_request()).collect();
        assert!(more.iter().all(Option::is_none), "none of them is admitted");
        let third = modest.open_request();
        assert!(!modest.closing().is_cancelled());
        assert_eq!(limiter.connections.lock().clients.open_requests, 3);
        drop((one, many, another, more, third));
        assert_eq!(limiter.connections.lock().clients.open_requests, 0);
    }

    #[tokio::test]
    async fn unconfirmed_connections_evict_only_each_other() {
        let (limiter, stop) = (limiter(8, 9), CancellationToken::new());
        let clients: Vec<_> = (0..8).map(|_| limiter.admit(&stop)).collect();
        let strangers: Vec<_> = (0..20).map(|_| limiter.admit_unconfirmed(&stop)).collect();
        let open = |all: &[Arc<ConnectionPermit>]| all.iter().filter(|it| !it.is_evicted()).count();
        assert_eq!((open(&clients), open(&strangers)), (8, 2));
        strangers[19].confirm();
        assert_eq!((open(&clients), open(&strangers)), (7, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn clients_never_evict_a_peer() {
        let (limiter, stop) = (limiter(4, 5), CancellationToken::new());
        let peer = limiter.admit(&stop);
        let early = peer.open_request();
        peer.mark_as_peer();
        let streams: Vec<_> = (0..4).map(|_| peer.open_request().unwrap()).collect();
        tokio::time::advance(FIRST_DATA_GRACE * 2).await;
        // The peer is the idlest connection, and holds the most requests.
        let clients: Vec<_> = (0..20).map(|_| limiter.admit(&stop)).collect();
        let admitted = || clients.iter().filter(|client| !client.is_evicted());
        assert_eq!(admitted().count(), 3);
        let requests: Vec<_> =
            admitted().flat_map(|it| [it, it]).map(ConnectionPermit::open_request).collect();
        assert_eq!(admitted().count(), 2, "six requests are one too many");
        assert!(!peer.is_evicted());
        drop((early, streams, requests));
        assert_eq!(limiter.connections.lock().peers.open_requests, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn peers_evict_busy_clients_but_leave_them_a_quarter() {
        let (limiter, stop) = (limiter(8, 9), CancellationToken::new());
        let clients: Vec<_> = (0..8).map(|_| limiter.admit(&stop)).collect();
        clients.iter().for_each(|client| active_at(client, u64::MAX));
        let peers = [(); 6].map(|()| {
            let peer = limiter.admit(&stop);
            peer.mark_as_peer();
            peer
        });
        assert!(peers.iter().all(|peer| !peer.is_evicted()));
        assert_eq!(clients.iter().filter(|client| !client.is_evicted()).count(), 2);
        let seventh = limiter.admit(&stop);
        seventh.mark_as_peer();
        assert!(peers[0].is_evicted() && !seventh.is_evicted());
    }
}
