//! Paces concurrent tasks to a common number of bytes per second.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use cribwork_types::Runtime;
use parking_lot::Mutex;

/// Unused time that may be made up for later. It bounds the burst after a stall.
const CREDIT_MAX: Duration = Duration::from_millis(500);
/// Requests are sized so that about this many fit into a second.
const REQUESTS_PER_SECOND: u64 = 10;

pub(crate) struct RateLimit {
    runtime: Arc<dyn Runtime>,
    bytes_per_second: Option<NonZeroU64>,
    /// When the bytes counted so far are within the limit.
    due: Mutex<Duration>,
}

impl RateLimit {
    pub(crate) fn new(runtime: Arc<dyn Runtime>, bytes_per_second: Option<NonZeroU64>) -> Self {
        Self { due: Mutex::new(runtime.now()), runtime, bytes_per_second }
    }

    /// The size of a request that keeps the load even; `None` without a limit.
    pub(crate) fn request_bytes(&self) -> Option<u64> {
        self.bytes_per_second.map(|rate| rate.get().div_ceil(REQUESTS_PER_SECOND))
    }

    /// Counts `bytes`, and waits until they are within the limit.
    pub(crate) async fn consume(&self, bytes: u64) {
        let Some(rate) = self.bytes_per_second else { return };
        let (now, cost) = (self.runtime.now(), bytes as f64 / rate.get() as f64);
        let wait = {
            let mut due = self.due.lock();
            *due = (*due).max(now.saturating_sub(CREDIT_MAX)) + Duration::from_secs_f64(cost);
            due.saturating_sub(now)
        };
        if !wait.is_zero() {
            self.runtime.sleep(wait).await;
        }
    }
}
