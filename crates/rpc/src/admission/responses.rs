//! The node's memory budget for responses, from the first row that is read until the last byte is sent.
//!
//! A read takes memory as it goes ([`Held`]). If the budget runs out, the read drops its rows, queues for the memory
//! that it may need, and starts again. A waiting read holds no memory, so reads cannot deadlock. Larger responses may use
//! less of the budget, which keeps room for point reads.
//!
//! A finished response is charged to its [`Recipient`] until the connection has written it. While memory is short, a
//! recipient that reads nothing for [`STALL_LIMIT`] is disconnected.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cribwork_types::{Runtime, RuntimeExt};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::Notify;

use crate::connection_limiter::ConnectionPermit;

/// Responses up to this size may use the whole budget, and need not be counted while they are read.
pub const SMALL_RESPONSE_BYTES: usize = 16 << 10;
/// Responses over this size queue behind reads that are already waiting.
const LARGE_BYTES: usize = 1 << 20;
/// How long a client may leave its responses unread while other reads need the memory.
const STALL_LIMIT: Duration = Duration::from_secs(5);
/// How often recipients are checked for that.
const CHECK_PERIOD: Duration = Duration::from_millis(250);

/// The metrics of a budget. Clones update the same values.
#[derive(Clone, Debug, Default)]
pub struct ResponseMetrics {
    /// The memory in use.
    pub bytes: Gauge,
    /// Reads that have waited for memory.
    pub waits: Counter,
    /// Connections that were closed because their clients did not read.
    pub stalled_clients: Counter,
}

/// Memory for the responses of one node.
pub struct ResponseBudget {
    response_bytes_max: usize,
    memory_max: usize,
    runtime: Arc<dyn Runtime>,
    metrics: ResponseMetrics,
    /// Reads that wait for memory.
    waiting: AtomicUsize,
    freed: Notify,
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
    pub(super) fn new(
        response_bytes_max: usize,
        memory_max: usize,
        runtime: Arc<dyn Runtime>,
        metrics: ResponseMetrics,
    ) -> Arc<Self> {
        let (waiting, freed, recipients) = Default::default();
        Arc::new(Self {
            response_bytes_max,
            memory_max,
            runtime,
            metrics,
            waiting,
            freed,
            recipients,
        })
    }

    /// Its metrics.
    pub fn metrics(&self) -> &ResponseMetrics {
        &self.metrics
    }

    /// The size of the largest response.
    pub fn response_bytes_max(&self) -> usize {
        self.response_bytes_max
    }

    /// Bytes in use.
    pub fn used(&self) -> usize {
        self.metrics.bytes.get().max(0) as usize
    }

    fn take(&self, bytes: usize) {
        self.metrics.bytes.inc_by(bytes as i64);
    }

    fn release(&self, bytes: usize) {
        self.metrics.bytes.dec_by(bytes as i64);
        if self.waiting.load(Ordering::Relaxed) > 0 {
            self.freed.notify_one();
        }
    }

    /// How much of the budget may be in use once a response has grown to `size`.
    fn ceiling(&self, size: usize) -> usize {
        let all = self.memory_max;
        match size {
            size if size <= SMALL_RESPONSE_BYTES => all,
            size if size <= LARGE_BYTES => all - all / 16,
            _ => all - all / 8,
        }
    }

    /// True if a response may grow by `more` bytes, to `size`, without waiting.
    pub fn admits(&self, size: usize, more: usize) -> bool {
        let overtakes = size > LARGE_BYTES && self.waiting.load(Ordering::Relaxed) > 0;
        !overtakes && self.used() + more <= self.ceiling(size)
    }

    /// True while responses hold far more than the budget. Only those that are charged unconditionally can cause that,
    /// such as watch events and the values that pessimistic locks return.
    pub(super) fn is_overdrawn(&self) -> bool {
        self.used() > self.memory_max.saturating_add(self.memory_max / 4)
    }

    /// Takes `bytes`, whether or not the budget has them.
    pub fn hold(self: &Arc<Self>, bytes: usize) -> Held {
        self.take(bytes);
        Held { budget: self.clone(), bytes }
    }

    /// Counts a read as waiting for memory, so that other large reads do not overtake it.
    pub(super) fn begin_wait(&self) -> Waiting<'_> {
        self.metrics.waits.inc();
        self.waiting.fetch_add(1, Ordering::Relaxed);
        Waiting(&self.waiting)
    }

    /// Takes `bytes` if the budget has them. Otherwise waits briefly for a release. Only one read may call it at a time.
    pub(super) async fn hold_or_wait(self: &Arc<Self>, bytes: usize) -> Option<Held> {
        let bytes = bytes.min(self.response_bytes_max);
        if self.used() + bytes <= self.ceiling(bytes) {
            return Some(self.hold(bytes));
        }
        self.disconnect_stalled();
        _ = self.runtime.timeout(CHECK_PERIOD, self.freed.notified()).await;
        None
    }

    /// Registers the receiver of one response or stream. `disconnect` closes its connection.
    pub fn recipient(self: &Arc<Self>, disconnect: Disconnect) -> Arc<Recipient> {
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

    pub(super) fn disconnect_stalled(&self) {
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
pub(super) struct Waiting<'b>(&'b AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The memory of a response that is being built, until this is dropped.
pub struct Held {
    budget: Arc<ResponseBudget>,
    bytes: usize,
}

impl Held {
    /// Bytes that are held.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Holds `bytes` from now on, whether or not the budget has them.
    pub fn resize(&mut self, bytes: usize) {
        match std::mem::replace(&mut self.bytes, bytes) {
            before if before > bytes => self.budget.release(before - bytes),
            before => self.budget.take(bytes - before),
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// Closes a client's connection.
pub type Disconnect = Box<dyn Fn() + Send + Sync>;

/// Closes `connection`, if there is one.
pub fn disconnect(connection: Option<Arc<ConnectionPermit>>) -> Disconnect {
    Box::new(move || {
        if let Some(connection) = &connection {
            connection.close("the client does not read its responses");
        }
    })
}

/// The receiver of one response or stream.
pub struct Recipient {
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
    pub fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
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
pub struct Charge {
    recipient: Arc<Recipient>,
    bytes: usize,
}

impl Charge {
    /// Bytes that are charged.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Charges `bytes` more.
    pub fn grow(&mut self, bytes: usize) {
        if bytes > 0 {
            self.recipient.budget.take(bytes);
            self.recipient.held.fetch_add(bytes, Ordering::Relaxed);
            self.bytes += bytes;
        }
    }

    /// Moves `bytes` to a separate charge. If this charge holds less, the difference is charged in addition.
    pub fn split(&mut self, bytes: usize) -> Charge {
        self.grow(bytes.saturating_sub(self.bytes));
        self.bytes -= bytes;
        Charge { recipient: self.recipient.clone(), bytes }
    }

    /// Wraps `bytes`, so that they stay charged until the connection has written them.
    pub fn attach(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(ChargedBytes { bytes, _charge: self })
    }
}

struct ChargedBytes {
    bytes: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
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
