//! Admission control for all protocols of a node (docs/decisions/0106).
//!
//! ```text
//!  request --> within the limits on count and bytes? --> room in its lane's window? --> permit
//!                  | no                                      | no                         ^
//!                  v                                         v                            |
//!               refused <------- waited too long ------- fair queue ----------------------+
//! ```
//!
//! * `sender`: who a request is from.
//! * `window`, `queue`: how much runs at once, and what starts next.
//! * `responses`, `port`: the memory of responses.

mod metrics;
mod port;
mod queue;
mod responses;
mod sender;
#[cfg(test)]
mod tests;
mod window;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use cribwork_types::quirk::fires;
use cribwork_types::{Runtime, RuntimeExt, mutant};
use parking_lot::Mutex;
use tokio::sync::oneshot;

pub use self::port::{Charging, Destination, Sending, UNCHARGED_BYTES};
use self::queue::{FairQueue, FlowId, Ticket, Waiter};
pub use self::responses::{
    Charge, Disconnect, Held, Recipient, ResponseBudget, ResponseMetrics, SMALL_RESPONSE_BYTES,
    disconnect,
};
pub use self::sender::{Presence, Requester, Sender, SenderName, Usage};
use self::sender::{SenderState, Senders};
use self::window::{PERIOD, Share, Sizes, Window};
use crate::ServerError;

/// A request costs one unit, and one more for each this many bytes.
const COST_BYTES: usize = 16 << 10;
/// A request of this size has a flow apart from its sender's smaller ones.
const LARGE_BYTES: usize = 64 << 10;
/// This many requests that run as one command take one place in a window.
const BATCHED_PER_PLACE: usize = 8;
/// A longer password queues only while the node is far below its limits.
const PASSWORD_BYTES: usize = 1 << 10;
/// The longest wait in a lane with an adaptive window. etcd's calls end after 7 s.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The longest wait in a lane that runs one request at a time. client-go gives a read 30 s.
const EXCLUSIVE_WAIT_MAX: Duration = Duration::from_secs(10);
/// A request is stale after this wait, or after half of the time that it may wait.
const STALE_AFTER: Duration = Duration::from_secs(1);

/// A part of the node's [`Limits`] on requests and their bytes. The constants are the overload policy: each kind of
/// request is refused once the node has reached its part, so the one with the smallest part is refused first.
#[derive(Clone, Copy)]
struct Eighths(usize);

impl Eighths {
    /// Any request may start below the limits themselves.
    const WHOLE: Self = Self(8);
    /// Work that frees resources may exceed the limits, because a full node gets room only through it.
    const TO_END: Self = Self(10);
    /// Queues leave room for the requests that can start at once.
    const TO_QUEUE_FIRST: Self = Self(7);
    /// A flow that waits already leaves room for the first request of another.
    const TO_QUEUE_MORE: Self = Self(6);
    /// The commands of the coordinator's running calls must find room in the stores' queues.
    const TO_QUEUE_MORE_COORDINATED: Self = Self(4);
    /// Anyone can send a long password, so those must not take the memory of other requests.
    const TO_QUEUE_LONG_PASSWORD: Self = Self(2);
    /// The length of the password queue alone. Anyone can ask for a hash, so it is short whatever the others hold.
    const PASSWORD_QUEUE_FIRST: Self = Self(3);
    /// A host whose logins wait already leaves room in that queue for the first login of another.
    const PASSWORD_QUEUE_MORE: Self = Self(2);

    /// This part of `max`, rounded down.
    fn of(self, max: usize) -> usize {
        max.saturating_mul(self.0) / Self::WHOLE.0
    }

    /// True if `used` is less than this part of `max`, without rounding.
    fn has_room(self, used: usize, max: usize) -> bool {
        used.saturating_mul(Self::WHOLE.0) < max.saturating_mul(self.0)
    }
}

/// A kind of work. Work in one lane never queues behind another lane's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Writes of new data, and locks.
    Write,
    /// Reads of spans.
    Scan,
    /// Transactions that the node runs for a caller. Their commands pass the stores' lanes too.
    Coordinator,
    /// Password hashes, one at a time.
    Password,
    /// Reads that wait for response memory, one at a time.
    Response,
    /// Point reads, and work that was admitted before. It never queues.
    Point,
    /// Work that frees resources, such as commits and lease renewals. It never queues, and is refused last.
    Ending,
}

impl Lane {
    /// The lanes that have a queue, in their order, with their labels in metrics.
    const QUEUED: [(Self, &str); 5] = [
        (Self::Write, "write"),
        (Self::Scan, "scan"),
        (Self::Coordinator, "coordinator"),
        (Self::Password, "password"),
        (Self::Response, "response"),
    ];

    fn sizes(self) -> Sizes {
        match self {
            Self::Password | Self::Response => Sizes::EXCLUSIVE,
            Self::Scan => Sizes::COMPUTING,
            Self::Write | Self::Coordinator | Self::Point | Self::Ending => Sizes::WAITING,
        }
    }

    fn is_exclusive(self) -> bool {
        self.sizes() == Sizes::EXCLUSIVE
    }
}

/// Why a request was not admitted. It has had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The node holds too many requests, or too many bytes of them.
    Full,
    /// The request has waited for as long as it may.
    Delayed,
    /// Its caller has given up.
    Expired,
    /// Responses hold all their memory.
    ResponseMemory,
}

impl Refusal {
    /// All of them, with their labels in metrics.
    const ALL: [(Self, &str); 4] = [
        (Self::Full, "full"),
        (Self::Delayed, "delayed"),
        (Self::Expired, "expired"),
        (Self::ResponseMemory, "response_memory"),
    ];

    /// The reason, for the caller.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Full => "the node holds as many requests as its limits allow",
            Self::Delayed => "the node is overloaded, and the request has waited too long",
            Self::Expired => "the request's deadline has passed",
            Self::ResponseMemory => {
                "responses hold all the memory that limits.answer-memory-max allows"
            }
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.reason())
    }
}

impl From<Refusal> for ServerError {
    fn from(refusal: Refusal) -> Self {
        let what = match refusal {
            Refusal::ResponseMemory => "the node's memory for responses",
            _ => "the node's queue of requests",
        };
        ServerError::Busy { what }
    }
}

/// The limits of a node.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Requests that run or wait.
    pub requests_max: usize,
    /// Their bytes. Below this limit, one more request of any size is admitted.
    pub request_bytes_max: usize,
    /// The memory of one response.
    pub response_bytes_max: usize,
    /// The memory of all unsent responses.
    pub response_memory_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            requests_max: 16_384,
            request_bytes_max: 512 << 20,
            // The `split_size` of a small store, and a quarter more.
            response_bytes_max: 320 << 20,
            response_memory_max: 640 << 20,
        }
    }
}

struct LaneState {
    window: Window,
    queue: FairQueue<oneshot::Sender<Share>>,
}

/// Decides which requests of a node run, wait or are refused.
pub struct Admission {
    runtime: Arc<dyn Runtime>,
    requests_max: usize,
    bytes_max: AtomicUsize,
    /// The requests that run or wait, and their bytes.
    requests: AtomicUsize,
    bytes: AtomicUsize,
    lanes: [Mutex<LaneState>; Lane::QUEUED.len()],
    responses: Arc<ResponseBudget>,
    senders: Mutex<Senders>,
    own: SenderState,
    /// The calls of [`Permit::join_batch`].
    batched: AtomicUsize,
    refused: [AtomicU64; Refusal::ALL.len()],
}

impl Admission {
    /// Admission control with nothing running.
    pub fn new(limits: Limits, runtime: Arc<dyn Runtime>) -> Arc<Self> {
        Self::with_metrics(limits, runtime, ResponseMetrics::default())
    }

    /// As [`Self::new`], with a response budget that updates `metrics`.
    pub fn with_metrics(
        limits: Limits,
        runtime: Arc<dyn Runtime>,
        metrics: ResponseMetrics,
    ) -> Arc<Self> {
        let Limits { requests_max, request_bytes_max, response_bytes_max, response_memory_max } =
            limits;
        let lane = |(lane, _): (Lane, _)| {
            Mutex::new(LaneState { window: Window::new(lane.sizes()), queue: FairQueue::new() })
        };
        Arc::new(Self {
            responses: ResponseBudget::new(
                response_bytes_max,
                response_memory_max,
                runtime.clone(),
                metrics,
            ),
            runtime,
            requests_max,
            bytes_max: AtomicUsize::new(request_bytes_max),
            requests: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            lanes: Lane::QUEUED.map(lane),
            senders: Mutex::default(),
            own: SenderState::default(),
            batched: AtomicUsize::new(0),
            refused: Default::default(),
        })
    }

    /// Lowers [`Limits::request_bytes_max`] to `bytes`.
    pub fn limit_request_bytes(&self, bytes: usize) {
        self.bytes_max.fetch_min(bytes, Ordering::Relaxed);
    }

    /// The sender of this name.
    pub fn sender(&self, name: SenderName) -> Sender {
        self.senders.lock().get(name)
    }

    /// The caller that a port has attached to a request, or else the node itself.
    pub fn requester(&self, extensions: &http::Extensions) -> Requester {
        extensions.get().cloned().unwrap_or_default()
    }

    /// When the caller gives up whose call arrives now with `headers`.
    pub fn deadline_of(&self, headers: &http::HeaderMap) -> Option<Duration> {
        port::timeout_of(headers).map(|timeout| self.runtime.now() + timeout)
    }

    /// The node itself as a caller.
    pub fn own_requester(&self) -> Requester {
        Requester::default()
    }

    /// The budget for responses.
    pub fn responses(&self) -> &Arc<ResponseBudget> {
        &self.responses
    }

    /// Bytes of the requests that run or wait.
    pub fn request_bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// What each known sender has asked of the node.
    pub fn usage(&self) -> Vec<Usage> {
        self.senders.lock().usage().chain([self.own.usage()]).collect()
    }

    /// Waits until a request of `bytes` may start. Dropping the future gives up its place.
    ///
    /// # Errors
    /// A [`Refusal`], early enough to reach the caller before its deadline.
    pub async fn admit(
        self: &Arc<Self>,
        requester: &Requester,
        lane: Lane,
        bytes: usize,
    ) -> Result<Permit, Refusal> {
        self.state_of(&requester.sender).count(1, bytes);
        self.admit_uncounted(requester, lane, bytes).await
    }

    /// As [`Self::admit`], for a request that reserves more `bytes` than it has sent. It adds nothing but a refusal to
    /// the sender's usage, so call [`Sender::count`] with the request's real size.
    ///
    /// # Errors
    /// As [`Self::admit`].
    pub async fn admit_uncounted(
        self: &Arc<Self>,
        requester: &Requester,
        lane: Lane,
        bytes: usize,
    ) -> Result<Permit, Refusal> {
        let entered = match self.enter(requester, lane, bytes) {
            Ok(Entry::Admitted(permit)) => Ok(permit),
            Ok(Entry::Queued(place)) => Box::pin(place.wait(requester)).await,
            Err(refusal) => Err(refusal),
        };
        entered.map_err(|refusal| self.count_refusal(requester, refusal))
    }

    /// A permit for work that must go on whatever the load. It counts against the limits of other requests.
    pub fn admit_always(self: &Arc<Self>) -> Permit {
        self.permit(&Sender::default(), Lane::Ending, 0)
    }

    /// Waits for `bytes` of the response budget, or for the size of the largest response if that is less.
    ///
    /// # Errors
    /// As [`Self::admit`].
    pub async fn reserve_response(
        self: &Arc<Self>,
        requester: &Requester,
        bytes: usize,
    ) -> Result<Held, Refusal> {
        let _waiting = self.responses.begin_wait();
        let now = self.runtime.now();
        let end = now + patience(requester, Lane::Response, now);
        let reserve = async {
            let _turn = match self.enter(requester, Lane::Response, 0)? {
                Entry::Admitted(permit) => permit,
                Entry::Queued(place) => place.wait(requester).await?,
            };
            loop {
                if let Some(held) = self.responses.hold_or_wait(bytes).await {
                    return Ok(held);
                }
                let now = self.runtime.now();
                if now >= end || requester.has_given_up(now) {
                    return Err(Refusal::Delayed);
                }
            }
        };
        reserve.await.map_err(|_| self.count_refusal(requester, Refusal::ResponseMemory))
    }

    fn state_of<'s>(&'s self, sender: &'s Sender) -> &'s SenderState {
        sender.0.as_deref().unwrap_or(&self.own)
    }

    fn count_refusal(&self, requester: &Requester, refusal: Refusal) -> Refusal {
        self.state_of(&requester.sender).refused.fetch_add(1, Ordering::Relaxed);
        self.refused[refusal as usize].fetch_add(1, Ordering::Relaxed);
        refusal
    }

    /// Refuses a request unless the others take less than `part` of the limits. Its own size is ignored, or small
    /// requests would starve large ones.
    fn check_limits(&self, part: Eighths) -> Result<(), Refusal> {
        let is_below = |used: &AtomicUsize, max| part.has_room(used.load(Ordering::Relaxed), max);
        let has_room = is_below(&self.requests, self.requests_max)
            && is_below(&self.bytes, self.bytes_max.load(Ordering::Relaxed));
        has_room.then_some(()).ok_or(Refusal::Full)
    }

    fn permit(self: &Arc<Self>, sender: &Sender, lane: Lane, bytes: usize) -> Permit {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Permit { admission: self.clone(), sender: sender.clone(), lane, bytes, share: None }
    }

    fn enter(
        self: &Arc<Self>,
        requester: &Requester,
        lane: Lane,
        bytes: usize,
    ) -> Result<Entry, Refusal> {
        let is_overdrawn = lane != Lane::Ending && self.responses.is_overdrawn();
        if is_overdrawn {
            self.responses.disconnect_stalled();
        }
        self.check_limits(if lane == Lane::Ending { Eighths::TO_END } else { Eighths::WHOLE })?;
        let Some(state) = self.lanes.get(lane as usize) else {
            let admit = || Entry::Admitted(self.permit(&requester.sender, lane, bytes));
            return (!is_overdrawn).then(admit).ok_or(Refusal::ResponseMemory);
        };
        let sender = self.state_of(&requester.sender);
        let now = self.runtime.now();
        if requester.deadline.is_some_and(|deadline| now >= deadline) {
            return Err(Refusal::Expired);
        }
        let cost = 1 + bytes / COST_BYTES;
        let is_background = requester.is_background;
        let flow = FlowId { sender: sender.id, is_large: bytes >= LARGE_BYTES, is_background };
        let mut state = state.lock();
        self.start_waiters(&mut state, lane, now);
        let LaneState { window, queue } = &mut *state;
        let has_waiters = queue.has_waiters(flow);
        let has_room = window.has_room()
            || (!has_waiters
                && !is_background
                && window.has_spare_room_for(sender.running.load(Ordering::Relaxed)));
        let is_held = (is_overdrawn && !lane.is_exclusive())
            || (window.used() > 0 && fires("full-admission-window", 4));
        if has_room && !is_held {
            let mut permit = self.permit(&requester.sender, lane, bytes);
            permit.start(window.take(cost, now));
            return Ok(Entry::Admitted(permit));
        }
        let passwords =
            if has_waiters { Eighths::PASSWORD_QUEUE_MORE } else { Eighths::PASSWORD_QUEUE_FIRST };
        if lane == Lane::Password && queue.len() + 1 >= passwords.of(self.requests_max) {
            return Err(Refusal::Full);
        }
        self.check_limits(match lane {
            Lane::Password if bytes > PASSWORD_BYTES => Eighths::TO_QUEUE_LONG_PASSWORD,
            _ if !has_waiters => Eighths::TO_QUEUE_FIRST,
            Lane::Coordinator => Eighths::TO_QUEUE_MORE_COORDINATED,
            _ => Eighths::TO_QUEUE_MORE,
        })?;
        let patience = patience(requester, lane, now);
        let (payload, turn) = oneshot::channel();
        let stale_at = now + STALE_AFTER.min(patience / 2);
        let ticket = queue.push(flow, Waiter { cost, stale_at, payload });
        sender.waiting.fetch_add(1, Ordering::Relaxed);
        let permit = self.permit(&requester.sender, lane, bytes);
        Ok(Entry::Queued(Place { permit: Some(permit), ticket, turn, end: now + patience }))
    }

    /// Starts as many waiting requests as the window has room for.
    fn start_waiters(&self, state: &mut LaneState, lane: Lane, now: Duration) {
        state.window.advance(now);
        while state.queue.len() > 0
            && state.window.has_room()
            && (lane.is_exclusive() || !self.responses.is_overdrawn())
            && let Some(waiter) = state.queue.pop(now)
        {
            // A place leaves the queue before its receiver is dropped, so the send succeeds.
            _ = waiter.payload.send(state.window.take(waiter.cost, now));
        }
    }
}

/// How long a request may wait. A tenth of its caller's time is left for the refusal to arrive.
fn patience(requester: &Requester, lane: Lane, now: Duration) -> Duration {
    let longest = if lane.is_exclusive() { EXCLUSIVE_WAIT_MAX } else { WAIT_MAX };
    requester.deadline.map_or(longest, |it| longest.min(it.saturating_sub(now) / 10 * 9))
}

enum Entry {
    Admitted(Permit),
    Queued(Place),
}

/// A request in a queue.
struct Place {
    /// It counts the request's memory. `None` once the request has left the queue.
    permit: Option<Permit>,
    ticket: Ticket,
    turn: oneshot::Receiver<Share>,
    /// When the request is refused.
    end: Duration,
}

impl Place {
    async fn wait(mut self, requester: &Requester) -> Result<Permit, Refusal> {
        let Permit { admission, lane, .. } = self.permit.as_ref().ok_or(Refusal::Delayed)?;
        let admission = admission.clone();
        let lane = *lane;
        let runtime = &admission.runtime;
        let mut now = runtime.now();
        let share = loop {
            // A window may get room without a release, as its requests grow old.
            let pause = PERIOD.min(self.end.saturating_sub(now));
            let turn = runtime.timeout(pause, &mut self.turn).await;
            now = runtime.now();
            match turn {
                Ok(share) => break share.ok(),
                Err(_) if now >= self.end || requester.has_given_up(now) => break None,
                Err(_) if admission.responses.is_overdrawn() => {
                    admission.responses.disconnect_stalled();
                }
                Err(_) => {}
            }
            admission.start_waiters(&mut admission.lanes[lane as usize].lock(), lane, now);
        };
        let permit = self.leave(share).filter(|permit| permit.share.is_some());
        if requester.has_given_up(now) && !mutant!("expired-request-runs") {
            return Err(Refusal::Expired);
        }
        permit.ok_or(Refusal::Delayed)
    }

    /// Takes the request out of the queue. Its permit has the share that the window has given it, if there is one.
    fn leave(&mut self, share: Option<Share>) -> Option<Permit> {
        let mut permit = self.permit.take()?;
        let Permit { admission, sender, lane, .. } = &permit;
        admission.state_of(sender).waiting.fetch_sub(1, Ordering::Relaxed);
        let share = share.or_else(|| {
            let waiter = admission.lanes[*lane as usize].lock().queue.remove(self.ticket);
            waiter.is_none().then(|| self.turn.try_recv().ok()).flatten()
        });
        if let Some(share) = share {
            permit.start(share);
        }
        Some(permit)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.leave(None);
    }
}

/// Counts a request against the node's limits until it is dropped.
#[must_use]
pub struct Permit {
    admission: Arc<Admission>,
    sender: Sender,
    lane: Lane,
    bytes: usize,
    share: Option<Share>,
}

impl Permit {
    /// The request has succeeded, so its service time adapts the window.
    pub fn finish(mut self) {
        self.release(true);
    }

    /// Lets another request start, because this one waits for something other than the node.
    pub fn leave_window(&mut self) {
        self.release(false);
    }

    /// As [`Self::leave_window`], for a call of [`Lane::Coordinator`]. It stays if the node holds as many requests as
    /// that lane's queue may, because the commands of the calls that run must find room.
    pub fn wait_for_others(&mut self) {
        if self.admission.check_limits(Eighths::TO_QUEUE_MORE_COORDINATED).is_ok() {
            self.leave_window();
        }
    }

    /// The request waits to run with others as one command. Most such requests leave the window, because smaller
    /// batches would be hardly any faster, and would get less done. Call it once.
    pub fn join_batch(&mut self) {
        let number = self.admission.batched.fetch_add(1, Ordering::Relaxed);
        if !number.is_multiple_of(BATCHED_PER_PLACE) {
            self.leave_window();
        }
    }

    fn start(&mut self, share: Share) {
        self.admission.state_of(&self.sender).running.fetch_add(share.cost, Ordering::Relaxed);
        self.share = Some(share);
    }

    fn release(&mut self, has_succeeded: bool) {
        let Some(share) = self.share.take() else { return };
        let admission = &self.admission;
        let now = admission.runtime.now();
        admission.state_of(&self.sender).running.fetch_sub(share.cost, Ordering::Relaxed);
        let mut state = admission.lanes[self.lane as usize].lock();
        state.window.release(share);
        if has_succeeded {
            state.window.observe(share, now);
        }
        admission.start_waiters(&mut state, self.lane, now);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.release(false);
        self.admission.requests.fetch_sub(1, Ordering::Relaxed);
        self.admission.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
