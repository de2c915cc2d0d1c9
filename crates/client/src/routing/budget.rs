//! The retry budget, which all callers of a client share. It keeps their retries from multiplying an overload.
//!
//! A retry after `server_is_busy` or a timeout takes a token. A retry that is served returns one, so that a backlog
//! drains quickly once the store has recovered. A first attempt that is served earns a tenth of a token, and so does
//! each millisecond.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

/// The tokens of a full budget.
pub(crate) const RETRY_TOKENS_MAX: u64 = 1000;
const TENTHS: u64 = 10;

#[derive(Debug, Default)]
pub(crate) struct RetryBudget {
    /// In tenths of a token. While it is zero, served requests only read it.
    spent: AtomicU64,
    /// Time has been credited up to this instant of the runtime's clock, in milliseconds.
    credited_ms: Mutex<u64>,
}

impl RetryBudget {
    /// Takes a token, if there is one.
    pub(super) fn try_take(&self, now: Duration) -> bool {
        let mut credited_ms = self.credited_ms.lock();
        let passed_ms = (now.as_millis() as u64).saturating_sub(*credited_ms);
        *credited_ms += passed_ms;
        self.credit(passed_ms);
        let has_token = self.spent.load(Ordering::Relaxed) + TENTHS <= RETRY_TOKENS_MAX * TENTHS;
        if has_token {
            self.spent.fetch_add(TENTHS, Ordering::Relaxed);
        }
        has_token
    }

    /// Records that a store has served a request.
    pub(super) fn on_served(&self, is_retry: bool) {
        self.credit(if is_retry { TENTHS } else { 1 });
    }

    fn credit(&self, tenths: u64) {
        let less = |spent: u64| (spent > 0).then_some(spent.saturating_sub(tenths));
        let _ = self.spent.try_update(Ordering::Relaxed, Ordering::Relaxed, less);
    }
}
