//! [`Backlog`]: what a leader has proposed since its deferred followers last got entries.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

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
    /// Until when a stream may hold back a commit index, in milliseconds of the runtime clock.
    commit_held_ms: AtomicU64,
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

    /// Records that a stream holds back a commit index, at most until `until_ms`.
    pub(crate) fn note_held_commit(&self, until_ms: u64) {
        self.commit_held_ms.fetch_max(until_ms, Ordering::Relaxed);
    }

    /// True if a stream may still hold back a commit index.
    pub(crate) fn holds_commit(&self, now_ms: u64) -> bool {
        now_ms <= self.commit_held_ms.load(Ordering::Relaxed)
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
