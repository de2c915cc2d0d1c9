//! [`Budget`]: a count of bytes that many tasks hold, and its limit.
//!
//! A charge always succeeds. Callers check the limit first, and decide whether to wait, refuse or slow down. So a
//! budget that is not spent admits work of any size.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Mutex, Notify};

/// Clones share the count.
#[derive(Clone)]
pub(crate) struct Budget(Arc<Shared>);

#[derive(Default)]
struct Shared {
    bytes: AtomicUsize,
    bytes_max: AtomicUsize,
    /// The tasks in [`Budget::wait_for_room`].
    waiting: AtomicUsize,
    /// Orders those tasks. Its holder waits for `freed`.
    turn: Mutex<()>,
    freed: Notify,
}

/// A budget without a limit.
impl Default for Budget {
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

impl Budget {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self(Arc::new(Shared { bytes_max: AtomicUsize::new(bytes_max), ..Shared::default() }))
    }

    pub(crate) fn set_limit(&self, bytes_max: usize) {
        self.0.bytes_max.store(bytes_max, Ordering::Relaxed);
        self.0.freed.notify_one();
    }

    pub(crate) fn limit(&self) -> usize {
        self.0.bytes_max.load(Ordering::Relaxed)
    }

    pub(crate) fn used(&self) -> usize {
        self.0.bytes.load(Ordering::Relaxed)
    }

    /// An unused budget is never spent, whatever its limit.
    pub(crate) fn is_spent(&self) -> bool {
        self.used() >= self.limit().max(1)
    }

    /// True if the budget is not spent, and no task waits for room.
    pub(crate) fn has_room(&self) -> bool {
        !self.is_spent() && self.0.waiting.load(Ordering::Relaxed) == 0
    }

    pub(crate) fn charge(&self, bytes: usize) -> Charge {
        self.0.bytes.fetch_add(bytes, Ordering::Relaxed);
        Charge { budget: self.clone(), bytes: AtomicUsize::new(bytes) }
    }

    /// Waits, in the order of arrival, until the budget is not spent. The caller must hold no charge.
    pub(crate) async fn wait_for_room(&self) {
        let shared = &*self.0;
        if self.has_room() {
            return;
        }
        shared.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = Waiting(&shared.waiting);
        let _turn = shared.turn.lock().await;
        while self.is_spent() {
            shared.freed.notified().await;
        }
    }
}

/// Ends the count of a waiting task, also if that task is cancelled.
struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// One holder's part of a budget. Dropping it releases the bytes.
pub(crate) struct Charge {
    budget: Budget,
    bytes: AtomicUsize,
}

impl Charge {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.budget.0.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Replaces its bytes. No task may wait for room in this budget.
    pub(crate) fn set(&self, bytes: usize) {
        let before = self.bytes.swap(bytes, Ordering::Relaxed);
        self.budget.0.bytes.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let before = self.budget.0.bytes.fetch_sub(self.bytes(), Ordering::Relaxed);
        if before >= self.budget.limit() {
            self.budget.0.freed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn a_task_that_frees_room_does_not_overtake_one_that_waits() {
        let budget = Budget::new(10);
        let charge = budget.charge(4);
        assert!(poll!(pin!(budget.wait_for_room())).is_ready());
        charge.add(6);
        let (mut first, mut second) = (pin!(budget.wait_for_room()), pin!(budget.wait_for_room()));
        assert!(poll!(&mut first).is_pending());
        drop(charge);
        assert_eq!(budget.used(), 0);
        assert!(poll!(&mut second).is_pending());
        assert!(poll!(&mut first).is_ready());
        assert!(poll!(&mut second).is_ready());
    }
}
