//! Who a request is from, and how much each sender has asked of the node.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// Most senders whose usage a node keeps.
const SENDERS_MAX: usize = 4096;

/// What a node shares its capacity between.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SenderName {
    /// The node's own process.
    #[default]
    Node,
    /// An authenticated user, over all its connections.
    User(String),
    /// A connection without a user, by its remote address.
    Connection(String),
    /// A connection from another node, by its remote address. It has its own share, like a client's.
    Peer(String),
    /// A host whose clients log in.
    Host(IpAddr),
}

impl fmt::Display for SenderName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node => out.write_str("this node"),
            Self::User(name) => write!(out, "user {name}"),
            Self::Connection(address) => out.write_str(address),
            Self::Peer(address) => write!(out, "the node at {address}"),
            Self::Host(address) => write!(out, "logins from {address}"),
        }
    }
}

/// What one sender has asked of the node. The counters only grow while the node knows the sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The sender.
    pub name: SenderName,
    /// Its requests, including the refused ones.
    pub requests: u64,
    /// The bytes of those requests and of their responses.
    pub bytes: u64,
    /// Its requests that were refused.
    pub refused: u64,
    /// Its requests that wait for admission now.
    pub waiting: usize,
}

#[derive(Default)]
pub(super) struct SenderState {
    pub(super) id: u64,
    name: SenderName,
    requests: AtomicU64,
    bytes: AtomicU64,
    pub(super) refused: AtomicU64,
    pub(super) waiting: AtomicUsize,
    /// The cost of its requests that count against a window.
    pub(super) running: AtomicUsize,
}

impl SenderState {
    pub(super) fn count(&self, requests: u64, bytes: usize) {
        self.requests.fetch_add(requests, Ordering::Relaxed);
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn usage(&self) -> Usage {
        Usage {
            name: self.name.clone(),
            requests: self.requests.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
            refused: self.refused.load(Ordering::Relaxed),
            waiting: self.waiting.load(Ordering::Relaxed),
        }
    }
}

/// A handle to one sender. The default is the node itself. Cheap to clone.
#[derive(Clone, Default)]
pub struct Sender(pub(super) Option<Arc<SenderState>>);

impl Sender {
    /// Its name.
    pub fn name(&self) -> &SenderName {
        static NODE: SenderName = SenderName::Node;
        self.0.as_ref().map_or(&NODE, |state| &state.name)
    }

    /// Counts a client's work that admission has not counted, such as inline reads and responses.
    pub fn count(&self, requests: u64, bytes: usize) {
        if let Some(state) = &self.0 {
            state.count(requests, bytes);
        }
    }
}

/// The senders that a node knows.
#[derive(Default)]
pub(super) struct Senders {
    known: BTreeMap<SenderName, Arc<SenderState>>,
    last_id: u64,
}

impl Senders {
    /// The sender of this name. If too many are in use, the node does not keep the new one's usage.
    pub(super) fn get(&mut self, name: SenderName) -> Sender {
        if name == SenderName::Node {
            return Sender::default();
        }
        if let Some(known) = self.known.get(&name) {
            return Sender(Some(known.clone()));
        }
        self.last_id += 1;
        // Only now and then, because all of them may be in use.
        if self.known.len() >= SENDERS_MAX && self.last_id.is_multiple_of(64) {
            self.known.retain(|_, state| Arc::strong_count(state) > 1);
        }
        let state = SenderState { id: self.last_id, name: name.clone(), ..SenderState::default() };
        let state = Arc::new(state);
        if self.known.len() < SENDERS_MAX {
            self.known.insert(name, state.clone());
        }
        Sender(Some(state))
    }

    pub(super) fn usage(&self) -> impl Iterator<Item = Usage> {
        self.known.values().map(|state| state.usage())
    }
}

/// The caller of one request. The default is the node itself.
#[derive(Clone, Default)]
pub struct Requester {
    /// Whose share the request uses.
    pub sender: Sender,
    /// When the caller gives up, by the runtime's clock.
    pub deadline: Option<Duration>,
    /// The request yields to those that are not background work.
    pub is_background: bool,
    has_left: Option<Arc<AtomicBool>>,
}

impl Requester {
    /// A caller without a deadline.
    pub fn new(sender: Sender) -> Self {
        Self { sender, ..Self::default() }
    }

    /// Makes the caller give up at `deadline`, unless it does so earlier.
    pub fn give_up_at(&mut self, deadline: Duration) {
        self.deadline = Some(self.deadline.map_or(deadline, |known| known.min(deadline)));
    }

    /// For requests whose future outlives their caller: the caller has left once the result is dropped.
    pub fn track_presence(&mut self) -> Presence {
        Presence(self.has_left.insert(Arc::default()).clone())
    }

    /// True if nobody waits for the response at `now`.
    pub fn has_given_up(&self, now: Duration) -> bool {
        self.deadline.is_some_and(|deadline| now >= deadline)
            || self.has_left.as_ref().is_some_and(|it| it.load(Ordering::Relaxed))
    }
}

/// Shows that a caller still waits. See [`Requester::track_presence`].
pub struct Presence(Arc<AtomicBool>);

impl Drop for Presence {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_senders_that_are_not_in_use_make_room() {
        let mut senders = Senders::default();
        let alice = || SenderName::User("alice".into());
        let in_use = senders.get(alice());
        in_use.count(3, 0);
        for port in 0..3 * SENDERS_MAX {
            senders.get(SenderName::Connection(port.to_string()));
            assert!(senders.known.len() <= SENDERS_MAX);
        }
        senders.get(alice()).count(1, 0);
        assert_eq!(senders.usage().find(|it| it.name == alice()).unwrap().requests, 4);
        let last = SenderName::Connection((3 * SENDERS_MAX - 100).to_string());
        assert!(senders.known.contains_key(&last));
    }
}
