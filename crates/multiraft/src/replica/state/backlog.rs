//! [`Backlog`]: what a leader has proposed since its deferred followers last got entries.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

/// A backlog of this many entries is flushed. A larger message would be hardly cheaper per entry.
pub(crate) const BACKLOG_ENTRIES_MAX: usize = 24;
/// The same limit in bytes.
pub(crate) const BACKLOG_BYTES_MAX: usize = 256 << 10;

/// The backlog of one leader. The counts only time the flushes, so they need not be exact.
#[derive(Default)]
pub(crate) struct Backlog {
    entries: AtomicUsize,
    bytes: AtomicUsize,
    flushes: AtomicU64,
    flushed: Notify,
    /// Until when a stream may hold back entries or a commit index, in milliseconds of the runtime clock. 0 if none has.
    deferred_until_ms: AtomicU64,
}

impl Backlog {
    /// Counts a proposed entry, and flushes the backlog if it is full.
    pub(crate) fn add(&self, bytes: usize) {
        let entries = self.entries.fetch_add(1, Ordering::Relaxed) + 1;
        let bytes = self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if entries >= BACKLOG_ENTRIES_MAX || bytes >= BACKLOG_BYTES_MAX {
            self.flush();
        }
    }

    /// Records that a deferred follower has been sent the backlog.
    pub(crate) fn clear(&self) {
        self.entries.store(0, Ordering::Relaxed);
        self.bytes.store(0, Ordering::Relaxed);
    }

    /// Makes the append streams send what they have deferred.
    pub(crate) fn flush(&self) {
        self.clear();
        self.flushes.fetch_add(1, Ordering::SeqCst);
        self.flushed.notify_waiters();
    }

    /// Records that a stream holds back entries or a commit index, at most until `until`.
    pub(crate) fn note_deferred(&self, until: Duration) {
        self.deferred_until_ms.fetch_max(until.as_millis() as u64, Ordering::Relaxed);
    }

    /// True if a stream may still hold back entries or a commit index.
    pub(crate) fn is_deferring(&self, now_ms: u64) -> bool {
        let until_ms = self.deferred_until_ms.load(Ordering::Relaxed);
        until_ms != 0 && now_ms <= until_ms
    }

    /// The number of flushes so far.
    pub(crate) fn flushes(&self) -> u64 {
        self.flushes.load(Ordering::SeqCst)
    }

    /// Completes once there have been more than `seen` flushes.
    pub(crate) async fn flushed_after(&self, seen: u64) {
        loop {
            let next = self.flushed.notified();
            if self.flushes() > seen {
                return;
            }
            next.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_backlog_is_flushed_at_either_limit() {
        let backlog = Backlog::default();
        (1..BACKLOG_ENTRIES_MAX).for_each(|_| backlog.add(10));
        assert!(backlog.flushed_after(0).now_or_never().is_none());
        backlog.add(10);
        assert!(backlog.flushed_after(0).now_or_never().is_some());
        backlog.add(BACKLOG_BYTES_MAX - 1);
        assert_eq!(backlog.flushes(), 1, "a flush resets both counts");
        backlog.add(1);
        assert_eq!(backlog.flushes(), 2);
    }
}
