//! The node's memory budget for responses, from the first row that is read until the last byte is sent.
//!
//! The size of a response is unknown until it is read. So a read first takes memory as it goes ([`Allowance`]). If the
//! budget runs out, the read drops its rows, queues for enough memory for the largest possible response, and starts
//! again. A waiting read holds no memory, so reads cannot deadlock. Larger responses may use less of the budget, which
//! keeps room for point reads.
//!
//! A finished response is charged to its [`Recipient`] until the connection has written it. While memory is short, a
//! recipient that reads nothing for [`STALL_LIMIT`] is disconnected.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cribwork_rpc::dialect::Dialect;
use cribwork_types::limits::MESSAGE_BYTES_MAX;
use cribwork_types::{Runtime, RuntimeExt};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::metrics::KvMetrics;
use crate::parts::MessageLimits;
use crate::request::failure::{Failure, busy, response_too_large};
use crate::request::response::memory;

/// Responses up to this size may use the whole budget, and are not counted while they are read.
const SMALL_BYTES: usize = 16 << 10;
/// Responses over this size queue behind reads that are already waiting.
const LARGE_BYTES: usize = 1 << 20;
/// Longest wait for memory. client-go gives a read 30 s.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// How long a client may leave its responses unread while other reads need the memory.
const STALL_LIMIT: Duration = Duration::from_secs(5);
/// How often recipients are checked for that.
const CHECK_PERIOD: Duration = Duration::from_millis(250);
/// Bytes of a message that are reserved for fields other than rows.
pub(crate) const HEADROOM_BYTES: usize = 64 << 10;

/// Memory for the responses of one node.
pub(crate) struct ResponseBudget {
    limits: MessageLimits,
    busy_backoff_ms: u64,
    runtime: Arc<dyn Runtime>,
    /// Its gauge `answer_bytes` is the memory in use.
    metrics: KvMetrics,
    /// Reads that wait for memory.
    waiting: AtomicUsize,
    /// Held by the first waiting read. The lock is fair.
    queue: tokio::sync::Mutex<()>,
    freed: Notify,
    /// Held by the long read that takes the next step.
    turn: tokio::sync::Mutex<()>,
    recipients: Mutex<Recipients>,
}

#[derive(Default)]
struct Recipients {
    next_id: u64,
    watched: BTreeMap<u64, Watch>,
    checked_at: Option<Duration>,
}

struct Watch {
    recipient: Weak<Recipient>,
    /// The recipient's count of releases, and when it was first seen holding unread responses at that count.
    stalled: Option<(u64, Duration)>,
}

impl ResponseBudget {
    pub(crate) fn new(
        limits: MessageLimits,
        busy_backoff_ms: u64,
        runtime: Arc<dyn Runtime>,
        metrics: KvMetrics,
    ) -> Arc<Self> {
        Arc::new(Self {
            limits,
            busy_backoff_ms,
            runtime,
            metrics,
            waiting: AtomicUsize::new(0),
            queue: tokio::sync::Mutex::default(),
            freed: Notify::new(),
            turn: tokio::sync::Mutex::default(),
            recipients: Mutex::default(),
        })
    }

    /// The size of the largest response.
    pub(crate) fn response_bytes_max(&self) -> usize {
        self.limits.answer_bytes_max
    }

    /// Bytes in use.
    pub(crate) fn used(&self) -> usize {
        self.metrics.answer_bytes.get().max(0) as usize
    }

    fn take(&self, bytes: usize) {
        self.metrics.answer_bytes.inc_by(bytes as i64);
    }

    fn release(&self, bytes: usize) {
        self.metrics.answer_bytes.dec_by(bytes as i64);
        if self.waiting.load(Ordering::Relaxed) > 0 {
            self.freed.notify_one();
        }
    }

    /// How much of the budget may be in use once a response has grown to `size`.
    fn ceiling(&self, size: usize) -> usize {
        let all = self.limits.answer_memory_max;
        match size {
            size if size <= SMALL_BYTES => all,
            size if size <= LARGE_BYTES => all - all / 16,
            _ => all - all / 8,
        }
    }

    /// True if a response may grow by `more` bytes, to `size`, without waiting.
    pub(crate) fn admits(&self, size: usize, more: usize) -> bool {
        let overtakes = size > LARGE_BYTES && self.waiting.load(Ordering::Relaxed) > 0;
        !overtakes && self.used() + more <= self.ceiling(size)
    }

    /// Refuses any command while responses hold far more than the budget. Only the responses of writes can cause that,
    /// such as the values that pessimistic locks return, because they are charged unconditionally.
    pub(crate) fn check_overdraft(&self) -> Result<(), Failure> {
        let all = self.limits.answer_memory_max;
        if self.used() <= all.saturating_add(all / 4) {
            return Ok(());
        }
        self.disconnect_stalled();
        Err(self.exhausted())
    }

    fn exhausted(&self) -> Failure {
        let why = "responses hold all the memory that limits.answer-memory-max allows";
        busy(why, self.busy_backoff_ms)
    }

    /// An allowance that takes memory as the response grows.
    pub(crate) fn allowance(&self, dialect: Dialect) -> Allowance<'_> {
        Allowance { budget: self, dialect, weight: 0, rows: 0, held: 0, exhausted: false }
    }

    /// Queues for an allowance that holds memory for the largest possible response.
    ///
    /// # Errors
    /// `server_is_busy` after [`WAIT_MAX`].
    pub(crate) async fn reserve(&self, dialect: Dialect) -> Result<Allowance<'_>, Failure> {
        self.metrics.answer_waits.inc();
        let _waiting = Waiting::begin(&self.waiting);
        let bytes = self.limits.answer_bytes_max;
        let reserve = async {
            let _first = self.queue.lock().await;
            while self.used() + bytes > self.ceiling(bytes) {
                self.disconnect_stalled();
                let _ = self.runtime.timeout(CHECK_PERIOD, self.freed.notified()).await;
            }
            self.take(bytes);
            let mut allowance = self.allowance(dialect);
            allowance.held = bytes;
            allowance
        };
        self.runtime.timeout(WAIT_MAX, reserve).await.map_err(|_| self.exhausted())
    }

    /// Registers the receiver of one response or stream. `disconnect` closes its connection.
    pub(crate) fn recipient(self: &Arc<Self>, disconnect: Disconnect) -> Arc<Recipient> {
        let mut recipients = self.recipients.lock();
        recipients.next_id += 1;
        let id = recipients.next_id;
        let (held, releases) = (AtomicUsize::new(0), AtomicU64::new(0));
        let recipient =
            Arc::new(Recipient { id, budget: self.clone(), held, releases, disconnect });
        recipients
            .watched
            .insert(id, Watch { recipient: Arc::downgrade(&recipient), stalled: None });
        recipient
    }

    fn disconnect_stalled(&self) {
        let now = self.runtime.now();
        let mut recipients = self.recipients.lock();
        if recipients.checked_at.is_some_and(|at| now < at + CHECK_PERIOD) {
            return;
        }
        recipients.checked_at = Some(now);
        // Dropping a recipient takes the lock, so all stay alive until it is released.
        let mut seen = Vec::with_capacity(recipients.watched.len());
        for watch in recipients.watched.values_mut() {
            let Some(recipient) = watch.recipient.upgrade() else { continue };
            let releases = recipient.releases.load(Ordering::Relaxed);
            let since = watch.stalled.filter(|(then, _)| *then == releases).map_or(now, |it| it.1);
            let holds = recipient.held.load(Ordering::Relaxed) > 0;
            let is_due = holds && now >= since + STALL_LIMIT;
            watch.stalled = (holds && !is_due).then_some((releases, since));
            seen.push((recipient, is_due));
        }
        drop(recipients);
        for (recipient, _) in seen.iter().filter(|(_, is_due)| *is_due) {
            let bytes = recipient.held.load(Ordering::Relaxed);
            tracing::warn!(
                bytes,
                "closing the connection of a client that does not read its responses"
            );
            self.metrics.stalled_clients.inc();
            (recipient.disconnect)();
        }
    }
}

/// Counts one waiting read until it is dropped.
struct Waiting<'b>(&'b AtomicUsize);

impl<'b> Waiting<'b> {
    fn begin(count: &'b AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The memory of one response while it is read.
pub(crate) struct Allowance<'b> {
    budget: &'b ResponseBudget,
    dialect: Dialect,
    weight: usize,
    rows: usize,
    held: usize,
    exhausted: bool,
}

impl Allowance<'_> {
    /// Accounts for a part of the response.
    ///
    /// # Errors
    /// A refusal if the response is over its limit; `server_is_busy` if the budget is exhausted.
    pub(crate) fn take(&mut self, weight: usize, rows: usize) -> Result<(), Failure> {
        self.weight += weight;
        self.rows += rows;
        let size = memory(self.weight, self.rows);
        // `cribwork-client` decodes no larger message, and retries with a smaller request.
        if self.dialect == Dialect::Cribwork && self.weight > MESSAGE_BYTES_MAX - HEADROOM_BYTES {
            return Err(response_too_large(MESSAGE_BYTES_MAX, None));
        }
        let limit = self.budget.limits.answer_bytes_max;
        if size > limit {
            return Err(response_too_large(limit, Some("limits.answer-bytes-max")));
        }
        let more = size.saturating_sub(self.held);
        if more > 0 && !self.budget.admits(size, more) {
            self.exhausted = true;
            return Err(self.budget.exhausted());
        }
        if size > SMALL_BYTES {
            self.budget.take(more);
            self.held += more;
        }
        Ok(())
    }

    /// Lets other tasks run between two steps of a read. Long reads take turns, so that a point read of cached data
    /// waits for one step however many of them there are.
    pub(crate) async fn next_step(&self) {
        let _turn = self.budget.turn.lock().await;
        tokio::task::yield_now().await;
    }

    /// The read has dropped its rows and starts again. The memory stays held for it.
    pub(crate) fn restart(&mut self) {
        (self.weight, self.rows) = (0, 0);
    }

    /// True if the read failed because the budget had no room.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.exhausted
    }
}

impl Drop for Allowance<'_> {
    fn drop(&mut self) {
        if self.held > 0 {
            self.budget.release(self.held);
        }
    }
}

/// Closes a client's connection.
pub(crate) type Disconnect = Box<dyn Fn() + Send + Sync>;

/// The receiver of one response or stream.
pub(crate) struct Recipient {
    id: u64,
    budget: Arc<ResponseBudget>,
    /// Bytes that are charged to it.
    held: AtomicUsize,
    /// Number of charges that were released, as a measure of progress.
    releases: AtomicU64,
    disconnect: Disconnect,
}

impl Recipient {
    /// Charges memory that is already in use, so this neither waits nor fails.
    pub(crate) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        let mut charge = Charge { recipient: self.clone(), bytes: 0 };
        charge.grow(bytes);
        charge
    }
}

impl Drop for Recipient {
    fn drop(&mut self) {
        self.budget.recipients.lock().watched.remove(&self.id);
    }
}

/// Memory that is charged to a recipient until this is dropped.
pub(crate) struct Charge {
    recipient: Arc<Recipient>,
    bytes: usize,
}

impl Charge {
    /// Bytes that are charged.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Charges `bytes` more.
    pub(crate) fn grow(&mut self, bytes: usize) {
        if bytes > 0 {
            self.recipient.budget.take(bytes);
            self.recipient.held.fetch_add(bytes, Ordering::Relaxed);
            self.bytes += bytes;
        }
    }

    /// Moves `bytes` to a separate charge. If this charge holds less, the difference is charged in addition.
    pub(crate) fn split(&mut self, bytes: usize) -> Charge {
        self.grow(bytes.saturating_sub(self.bytes));
        self.bytes -= bytes;
        Charge { recipient: self.recipient.clone(), bytes }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.recipient.held.fetch_sub(self.bytes, Ordering::Relaxed);
            self.recipient.releases.fetch_add(1, Ordering::Relaxed);
            self.recipient.budget.release(self.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use prometheus_client::registry::Registry;
    use tokio::runtime::Handle;

    use super::*;
    use cribwork_runtime::TokioRuntime;

    const MIB: usize = 1 << 20;

    /// 64 MiB in total, and 32 MiB for one response.
    fn budget() -> Arc<ResponseBudget> {
        let limits = MessageLimits {
            answer_bytes_max: 32 * MIB,
            answer_memory_max: 64 * MIB,
            ..Default::default()
        };
        let runtime = Arc::new(TokioRuntime::new(Handle::current()));
        ResponseBudget::new(limits, 100, runtime, KvMetrics::register(&mut Registry::default()))
    }

    #[tokio::test]
    async fn a_response_over_its_limit_is_refused_and_names_the_setting() {
        let budget = budget();
        let refusal = |dialect, weight, rows| {
            let mut allowance = budget.allowance(dialect);
            let text = allowance.take(weight, rows).err().map(Failure::into_text);
            assert!(!allowance.is_exhausted());
            text
        };
        assert_eq!(refusal(Dialect::Tikv, 32 * MIB, 0), None);
        assert!(refusal(Dialect::Tikv, 32 * MIB, 1).unwrap().contains("limits.answer-bytes-max"));
        assert!(refusal(Dialect::Cribwork, 16 * MIB, 0).unwrap().contains("16777216"));
        assert_eq!(budget.used(), 0);
    }

    #[tokio::test]
    async fn large_responses_leave_room_for_small_ones() {
        let budget = budget();
        let _unsent = budget.recipient(Box::new(|| ())).charge(55 * MIB);
        let mut large = budget.allowance(Dialect::Tikv);
        assert!(large.take(2 * MIB, 0).is_err() && large.is_exhausted());
        let mut reservation = pin!(budget.reserve(Dialect::Tikv));
        assert!(futures::poll!(reservation.as_mut()).is_pending());
        assert!(budget.allowance(Dialect::Tikv).take(MIB, 0).is_ok());
    }

    #[tokio::test]
    async fn a_waiting_read_is_not_overtaken_and_gets_freed_memory() {
        let budget = budget();
        let unsent = budget.recipient(Box::new(|| ())).charge(30 * MIB);
        let mut reservation = pin!(budget.reserve(Dialect::Tikv));
        assert!(futures::poll!(reservation.as_mut()).is_pending());
        assert!(budget.allowance(Dialect::Tikv).take(2 * MIB, 0).is_err(), "although it would fit");
        drop(unsent);
        let mut allowance = reservation.await.unwrap();
        allowance.take(32 * MIB, 0).unwrap();
        assert_eq!(budget.used(), 32 * MIB);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_client_that_reads_nothing_is_disconnected() {
        let budget = budget();
        let closed = Arc::new(Mutex::new(Vec::new()));
        let client = |name: &'static str| {
            let closed = closed.clone();
            budget.recipient(Box::new(move || closed.lock().push(name)))
        };
        let (_idle, _unread) = (client("idle"), client("stalled").charge(20 * MIB));
        let mut read_slowly = client("slow").charge(20 * MIB);
        let mut reservation = pin!(budget.reserve(Dialect::Tikv));
        let outcome = loop {
            if let std::task::Poll::Ready(outcome) = futures::poll!(reservation.as_mut()) {
                break outcome;
            }
            drop(read_slowly.split(1));
            tokio::time::advance(Duration::from_secs(1)).await;
        };
        assert_eq!(*closed.lock(), ["stalled"]);
        // The test's connection never closes, so the wait times out.
        assert!(matches!(outcome, Err(Failure::Region(error)) if error.server_is_busy.is_some()));
    }

    #[tokio::test]
    async fn one_long_read_at_a_time_gets_its_next_step() {
        let budget = budget();
        let (one, other) = (budget.allowance(Dialect::Tikv), budget.allowance(Dialect::Tikv));
        let (mut first, mut second) = (pin!(one.next_step()), pin!(other.next_step()));
        assert!(futures::poll!(first.as_mut()).is_pending());
        for _ in 0..3 {
            assert!(futures::poll!(second.as_mut()).is_pending());
        }
        first.await;
        second.await;
    }
}
