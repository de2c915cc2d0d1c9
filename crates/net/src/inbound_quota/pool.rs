//! The memory that the incomplete messages of one kind share, and the queue for it.
//!
//! A message *reserves* its whole length, so that it can always finish. One that does not fit still needs memory for
//! what its sender may send unasked. That part is *unreserved*, and has a limit of its own. A message that is
//! larger than the limit on reservations gets one when no other message has one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use cribwork_rpc::stream_windows::RENEWED_BYTES_MAX;
use cribwork_types::{BoxFuture, Runtime};
use parking_lot::Mutex;
use tonic::Status;

/// What one connection may reserve, unless it is for a single message. It is about a connection's window, so more would
/// not arrive sooner, and a slow link would keep it from others.
pub(super) const CONNECTION_BYTES_MAX: usize = 8 << 20;
/// How often the senders are checked while a message waits. Stalls count in checks, not in time, so that a pause of the
/// node counts against nobody.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A sender makes progress when it has sent this fraction of what it may send.
const PROGRESS_DIVISOR: usize = 256;
/// Checks without progress after which a connection loses its places to other connections.
const CONNECTION_IDLE_CHECKS_MAX: u32 = 5;
/// The same for one message. On a slow link, it can wait long behind the other streams of its connection.
const MESSAGE_IDLE_CHECKS_MAX: u32 = 120;
const EVICTED: &str =
    "too many unfinished messages: this one has stalled, or its connection has the most";

/// A message's connection, and its number in the order of arrival.
type Key = (usize, u64);

pub(super) struct Pool {
    runtime: Arc<dyn Runtime>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    reserved_max: usize,
    unreserved_max: usize,
    held: Held,
    waiting: usize,
    last_number: u64,
    check_due: Duration,
    connections: BTreeMap<usize, Connection>,
}

#[derive(Clone, Copy, Default)]
struct Held {
    reserved: usize,
    unreserved: usize,
}

#[derive(Default)]
struct Connection {
    held: Held,
    progress: Progress,
    messages: BTreeMap<u64, Message>,
}

struct Message {
    length: usize,
    stage: Stage,
    held: Held,
    progress: Progress,
    reader: Option<Waker>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Waiting,
    Arriving,
    /// It has arrived, but still takes memory.
    Complete,
}

#[derive(Default)]
struct Progress {
    bytes: usize,
    idle_checks: u32,
}

impl Progress {
    /// Checks a sender that may send `expected` bytes. Returns the number of checks since its last progress.
    fn check(&mut self, expected: usize) -> u32 {
        match self.bytes >= expected.div_ceil(PROGRESS_DIVISOR) {
            true => *self = Self::default(),
            false => self.idle_checks += 1,
        }
        self.idle_checks
    }
}

impl Held {
    fn bytes(self) -> usize {
        self.reserved + self.unreserved
    }
}

impl Connection {
    fn may_reserve(&self, length: usize) -> bool {
        self.held.reserved == 0 || self.held.reserved + length <= CONNECTION_BYTES_MAX
    }

    fn first_waiting(&self) -> Option<(&u64, &Message)> {
        self.messages.iter().find(|(_, message)| message.stage == Stage::Waiting)
    }
}

impl State {
    fn may_reserve(&self, length: usize) -> bool {
        self.held.reserved == 0 || self.held.reserved + length <= self.reserved_max
    }

    /// True if a message of another connection than `connection` waits.
    fn others_wait(&self, connection: usize) -> bool {
        self.connections.iter().any(|(id, it)| *id != connection && it.first_waiting().is_some())
    }

    fn reserve(&mut self, key: Key, length: usize) {
        self.set(key, Stage::Arriving, Held { reserved: length, unreserved: 0 });
        self.wake(key);
    }

    /// Moves a message to `stage`, in which it has `held`.
    fn set(&mut self, key: Key, stage: Stage, held: Held) {
        let Some(connection) = self.connections.get_mut(&key.0) else { return };
        let Some(message) = connection.messages.get_mut(&key.1) else { return };
        for sum in [&mut self.held, &mut connection.held] {
            sum.reserved = sum.reserved + held.reserved - message.held.reserved;
            sum.unreserved = sum.unreserved + held.unreserved - message.held.unreserved;
        }
        self.waiting += usize::from(stage == Stage::Waiting);
        self.waiting -= usize::from(message.stage == Stage::Waiting);
        (message.stage, message.held) = (stage, held);
    }

    fn message(&mut self, key: Key) -> Option<&mut Message> {
        self.connections.get_mut(&key.0)?.messages.get_mut(&key.1)
    }

    fn wake(&mut self, key: Key) {
        if let Some(reader) = self.message(key).and_then(|message| message.reader.take()) {
            reader.wake();
        }
    }

    fn add(&mut self, id: usize, length: usize, window: usize) -> Key {
        self.last_number += 1;
        let key = (id, self.last_number);
        let has_room = self.waiting == 0 && self.may_reserve(length);
        let (held, progress) = (Held::default(), Progress::default());
        let message = Message { length, stage: Stage::Arriving, held, progress, reader: None };
        let connection = self.connections.entry(id).or_default();
        connection.messages.insert(key.1, message);
        if has_room && connection.may_reserve(length) {
            self.set(key, Stage::Arriving, Held { reserved: length, unreserved: 0 });
        } else if length <= window {
            self.set(key, Stage::Arriving, Held { reserved: 0, unreserved: length });
        } else {
            self.set(key, Stage::Waiting, Held { reserved: 0, unreserved: window });
            self.grant();
        }
        key
    }

    fn remove(&mut self, key: Key) {
        self.set(key, Stage::Complete, Held::default());
        let Some(connection) = self.connections.get_mut(&key.0) else { return };
        connection.messages.remove(&key.1);
        if connection.messages.is_empty() {
            self.connections.remove(&key.0);
        }
    }

    fn evict(&mut self, key: Key) {
        self.wake(key);
        self.remove(key);
    }

    /// Gives the free memory to waiting messages. The connection that has reserved the least goes first, and no message
    /// passes one that does not fit yet.
    fn grant(&mut self) {
        while self.waiting > 0 {
            let candidates = self.connections.iter().filter_map(|(id, connection)| {
                let (number, message) = connection.first_waiting()?;
                let candidate = (connection.held.reserved, *number, *id, message.length);
                connection.may_reserve(message.length).then_some(candidate)
            });
            let Some((_, number, id, length)) = candidates.min() else { return };
            if !self.may_reserve(length) {
                return;
            }
            self.reserve((id, number), length);
        }
    }

    /// Evicts the messages of stalled senders, because the connection `asker` needs memory.
    fn evict_stalled(&mut self, asker: usize, now: Duration) {
        if now < self.check_due {
            return;
        }
        self.check_due = now + CHECK_INTERVAL;
        let others_wait = self.others_wait(asker);
        let mut stalled: Vec<Key> = Vec::new();
        for (id, connection) in &mut self.connections {
            let arriving = connection.messages.values().filter(|it| it.stage == Stage::Arriving);
            let expected: usize = arriving.map(|it| it.length).sum();
            let is_in_the_way = connection.progress.check(expected) >= CONNECTION_IDLE_CHECKS_MAX
                && (*id != asker || others_wait);
            for (number, message) in &mut connection.messages {
                let is_stalled = message.stage == Stage::Arriving
                    && message.progress.check(message.length) >= MESSAGE_IDLE_CHECKS_MAX;
                // The waiting messages of a stalled connection go too. Each would otherwise stall in its turn.
                if is_stalled || (is_in_the_way && message.stage != Stage::Complete) {
                    stalled.push((*id, *number));
                }
            }
        }
        stalled.sort_by_key(|key| key.1);
        for key in stalled {
            self.evict(key);
        }
        self.grant();
    }

    /// Lets a message that no narrow window holds back reserve beyond its connection's limit, if that delays no other
    /// connection. True if it has its reservation.
    fn reserve_spare(&mut self, key: Key) -> bool {
        let is_wide = |message: &&mut Message| message.held.unreserved > RENEWED_BYTES_MAX;
        let Some(length) = self.message(key).filter(is_wide).map(|it| it.length) else {
            return false;
        };
        let has_room = self.may_reserve(length) && !self.others_wait(key.0);
        if has_room {
            self.reserve(key, length);
        }
        has_room
    }

    /// While there are too many unreserved bytes, evicts the newest message of the connection that has the most, unless
    /// there is spare memory for it.
    fn evict_excess(&mut self, newest: Key) {
        while self.held.unreserved > self.unreserved_max {
            let candidates = self.connections.iter().filter_map(|(id, connection)| {
                let mut messages = connection.messages.iter();
                let (number, _) = messages
                    .rfind(|(_, it)| it.held.unreserved > 0 && it.stage != Stage::Complete)?;
                Some((connection.held.unreserved, *number, *id))
            });
            let victim = candidates.max().map_or(newest, |(_, number, id)| (id, number));
            if !self.reserve_spare(victim) {
                self.evict(victim);
            }
            if victim == newest {
                break;
            }
        }
        self.grant();
    }

    fn note_arrival(&mut self, key: Key, bytes: usize) -> Option<&mut Message> {
        let connection = self.connections.get_mut(&key.0)?;
        let message = connection.messages.get_mut(&key.1)?;
        connection.progress.bytes += bytes;
        message.progress.bytes += bytes;
        Some(message)
    }
}

impl Pool {
    pub(super) fn new(
        reserved_max: usize,
        unreserved_max: usize,
        runtime: Arc<dyn Runtime>,
    ) -> Arc<Self> {
        let state = Mutex::new(State { reserved_max, unreserved_max, ..State::default() });
        Arc::new(Self { runtime, state })
    }

    pub(super) fn bytes(&self) -> usize {
        self.state.lock().held.bytes()
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        change(&mut state)
    }

    /// Adds a message of `length` bytes, of which `connection` may send `window` unasked.
    pub(super) fn enter(
        self: &Arc<Self>,
        connection: usize,
        length: usize,
        window: usize,
    ) -> Place {
        let key = self.change(|state| {
            let key = state.add(connection, length, window);
            if state.held.unreserved > state.unreserved_max {
                state.evict_stalled(connection, self.runtime.now());
                state.evict_excess(key);
            }
            key
        });
        Place { pool: self.clone(), key, arrived: 0, check: None }
    }
}

/// One message's place in a pool. Dropping it releases the memory.
pub(super) struct Place {
    pool: Arc<Pool>,
    key: Key,
    /// Received bytes that the pool has not been told of.
    arrived: usize,
    /// Completes when the waiting message has the senders checked.
    check: Option<BoxFuture<()>>,
}

impl Place {
    pub(super) fn count(&mut self, bytes: usize) {
        self.arrived += bytes;
    }

    /// Ready when the whole message may arrive. The task is also woken if the message is evicted later.
    pub(super) fn poll_turn(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        let (pool, key, arrived) = (&self.pool, self.key, std::mem::take(&mut self.arrived));
        let stage = pool.state.lock().note_arrival(key, arrived).map(|message| {
            message.reader = Some(context.waker().clone());
            message.stage
        });
        match stage {
            None => return Poll::Ready(Err(Status::resource_exhausted(EVICTED))),
            Some(Stage::Arriving | Stage::Complete) => {
                self.check = None;
                return Poll::Ready(Ok(()));
            }
            Some(Stage::Waiting) => {}
        }
        let check = self.check.get_or_insert_with(|| pool.runtime.sleep(CHECK_INTERVAL));
        if check.as_mut().poll(context).is_ready() {
            self.check = None;
            pool.change(|state| state.evict_stalled(key.0, pool.runtime.now()));
            // The next poll starts the next timer.
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Records that the sender may send `window` bytes unasked, if the message still waits.
    pub(super) fn set_window(&self, window: usize) {
        let key = self.key;
        self.pool.change(|state| {
            if state.message(key).is_some_and(|message| message.stage == Stage::Waiting) {
                state.set(key, Stage::Waiting, Held { reserved: 0, unreserved: window });
                state.evict_excess(key);
            }
        });
    }

    /// Records that the message has arrived. It keeps its memory, and is not evicted.
    pub(super) fn complete(&mut self) {
        let key = self.key;
        self.pool.change(|state| {
            if let Some(held) = state.message(key).map(|message| message.held) {
                state.set(key, Stage::Complete, held);
                state.grant();
            }
        });
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let (key, arrived) = (self.key, self.arrived);
        self.pool.change(|state| {
            let Some(message) = state.note_arrival(key, arrived) else { return };
            let makes_room = message.held.reserved > 0 || message.stage == Stage::Waiting;
            state.remove(key);
            if makes_room {
                state.grant();
            }
        });
    }
}
